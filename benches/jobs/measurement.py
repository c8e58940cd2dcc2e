"""Runs jobs round after round: without a limit, and then in each mode."""

import sys
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from benches.jobs.catalogue import FITTING_JOBS, JOBS, SMALL_JOBS, STATIC_JOBS, prepare
from benches.jobs.modes import DEFAULT_MODES, LIBRARY_MODES, MODES, WEFT_MODES, Setup
from benches.jobs.results import HEADING, Result
from benches.jobs.sampled_run import Launch, Outcome, run_sampled, timed
from benches.rounds import OUT, ROUNDS
from harness.interrupts import ended_by_signals
from harness.unavailable import if_available

_LOCAL_BYTES_MIN = 16 << 20
"""The least that `weft run` accepts."""
_CGROUP_BYTES_MIN = 192 << 20
"""`weft run` itself would take too much of a smaller cgroup."""
_AMPLE_BYTES = 2 << 30


@dataclass(frozen=True)
class Plan:
    """The options of `python -m benches.jobs`, with their defaults."""

    jobs: Sequence[str] = JOBS
    modes: Sequence[str] = DEFAULT_MODES
    local: Sequence[int] = (75, 50)
    rounds: int = min(ROUNDS, 3)
    scale: float = 1.0
    timeout: float = 300
    python: str = sys.executable
    weft: Sequence[str] = (sys.executable, "-m", "weft.cli")
    baseline: Sequence[str] = ()


def measure_all(plan: Plan) -> list[Result]:
    """Print the rows of each job that can run here, and return them."""
    print(HEADING, flush=True)
    OUT.mkdir(parents=True, exist_ok=True)
    results = []
    for job in dict.fromkeys(plan.jobs):
        with ended_by_signals(), tempfile.TemporaryDirectory(dir=OUT) as name, if_available(job):
            measured = _measure(job, Path(name).absolute(), plan)
            print(*(result.line() for result in measured), sep="\n", flush=True)
            results += measured
    return results


def _measure(job: str, folder: Path, plan: Plan) -> list[Result]:
    """The rows of one job, the ordinary run first. A mode that has failed gets no further rounds."""
    command = prepare(job, folder, plan.python, plan.scale)
    command = timed(command) if job in SMALL_JOBS else command

    def run_ordinary() -> Outcome:
        outcome = run_sampled(command, folder, Launch(), plan.timeout)
        if outcome.failure:
            raise SystemExit(f"{job} fails without any limit ({outcome.failure}): {outcome.messages}")
        return outcome

    ordinary = [run_ordinary()]
    peak_bytes = ordinary[0].peak_bytes
    results = [
        Result(job, mode, percent, max(_LOCAL_BYTES_MIN, (peak_bytes * percent // 100) & -4096), ordinary)
        for percent in plan.local
        for mode in plan.modes
        if job not in STATIC_JOBS or mode not in LIBRARY_MODES
    ]
    if job in FITTING_JOBS:
        results = [Result(job, mode, 100, _AMPLE_BYTES, ordinary) for mode in plan.modes if mode in LIBRARY_MODES]
    for number in range(plan.rounds):
        if number > 0:
            ordinary.append(run_ordinary())
        for result in results:
            if len(result.runs) == number and not result.failure:
                has_cgroup = job not in SMALL_JOBS and result.local_bytes >= _CGROUP_BYTES_MIN
                setup = Setup(folder, plan.weft, result.local_bytes, peak_bytes, has_cgroup)
                with if_available(f"{job}, {result.mode}"), MODES[result.mode](setup) as launch:
                    result.add_run(partial(run_sampled, command, folder, launch, plan.timeout))
                has_failed = any(run.failure for run in result.baseline)
                if plan.baseline and result.mode in WEFT_MODES and result.runs and not has_failed:
                    with MODES[result.mode](replace(setup, weft=plan.baseline, flags=())) as launch:
                        result.baseline.append(run_sampled(command, folder, launch, plan.timeout))
    return [Result(job, "ordinary", 100, peak_bytes, ordinary, ordinary), *(one for one in results if one.runs)]
