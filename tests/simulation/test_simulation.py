"""Simulated clusters with random faults, in the short form. The long form is `make sim SEEDS=200`."""

import functools
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.sim import Outcome, Simulation, SimulationFailedError, main
from weft.testing.lying_member import Lie

AGENTS = 8
STEPS = 240
# One seed for each kind of cluster; the others belong to the long form.
SHORT = (1, 2, 3, 8)
SEEDS = [*SHORT, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 13) if seed not in SHORT)]


@functools.cache
def run_seed(seed: int) -> Outcome:
    return Simulation(seed, agents=AGENTS, steps=STEPS).run()


@pytest.mark.parametrize("seed", SEEDS)
def test_cluster_recovers_from_random_faults(seed: int) -> None:
    outcome = run_seed(seed)
    assert outcome.counts["Beats"] > 50
    assert outcome.counts["RegionPlanned"] > 0
    assert outcome.counts["NodeIncarnated"] > 3


# With seed 3, programs reach no lender for nearly the whole time.
@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in (2, 5))])
def test_region_content_survives_random_faults(seed: int) -> None:
    outcome = Simulation(seed, agents=5, steps=STEPS, uses_regions=True).run()
    assert outcome.counts["Flushed"] > 10


@pytest.mark.parametrize("members", [4, pytest.param(7, marks=pytest.mark.long)])
def test_chain_survives_random_faults_and_lies(members: int) -> None:
    simulation = Simulation(3, agents=5, steps=STEPS, members=members)
    assert simulation.run().counts["TermOpened"] > 2
    assert simulation.cluster.chain.lies


def test_three_liars_of_four_are_noticed() -> None:
    simulation = Simulation(3, agents=5, steps=STEPS, members=4)
    simulation.cluster.chain.lies |= dict.fromkeys(range(3), Lie.INVENT_EVENT)
    with pytest.raises(SimulationFailedError, match="a forged event is in the log"):
        simulation.run()


def test_short_form_covers_important_events() -> None:
    outcomes = [run_seed(seed) for seed in SHORT]
    for what in (
        "TermOpened",
        "NodeIncarnated",
        "NodeLost",
        "RegionPlanned",
        "Granted",
        "ReplicaAdded",
        "ReplicaRemoved",
        "NodeDrained",
        "Placed",
        "Full",
        "Watched",
        "AvailabilityChanged",
        "Reconciled",
        "TermBegun",
    ):
        assert sum(outcome.counts[what] for outcome in outcomes) > 0, what


@pytest.mark.parametrize("seed", [pytest.param(5, marks=pytest.mark.long), 8])
def test_same_seed_gives_identical_trace(seed: int, tmp_path: Path) -> None:
    traces = []
    for hash_seed in ("1", "2"):
        trace = tmp_path / hash_seed
        # Another hash seed changes the order of string sets, which must not change the run.
        subprocess.run(
            [
                sys.executable, "-m", "tests.simulation.sim", "--seed", str(seed), "--agents", str(AGENTS),
                "--steps", str(STEPS), "--trace", str(trace),
            ],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            check=True,
            capture_output=True,
            timeout=60,
        )  # fmt: skip
        traces.append(trace.read_bytes())
    assert traces[0].count(b"\n") > 500
    assert traces[0] == traces[1]


def test_different_seeds_give_different_runs() -> None:
    first, second = (Simulation(seed, agents=3, steps=20).run() for seed in (1, 2))
    assert first.digest != second.digest


def test_failed_seed_prints_command_to_repeat_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def fail(simulation: Simulation) -> None:
        raise SimulationFailedError(simulation.seed, 3, "the sky fell", ["0.1 a line", "0.2 another"])

    monkeypatch.setattr(Simulation, "run", fail)
    assert main(["--seed", "17", "--agents", "4", "--steps", "9"]) == 1
    printed = capsys.readouterr().out
    assert "seed 17 FAILED at step 3: the sky fell" in printed
    assert "python -m tests.simulation.sim --seed 17 --agents 4 --steps 9" in printed
    assert "failed: 17" in printed


def test_parallel_jobs_print_same_results(capsys: pytest.CaptureFixture[str]) -> None:
    outputs = []
    for jobs in ("1", "2"):
        assert main(["--seeds", "2", "--agents", "3", "--steps", "20", "--jobs", jobs]) == 0
        lines = capsys.readouterr().out.splitlines()
        outputs.append([line.rpartition(",")[0] for line in lines])
        assert lines[-1].startswith("2 of 2 seeds held")
    assert len(outputs[0]) == 3
    assert outputs[0] == outputs[1]
