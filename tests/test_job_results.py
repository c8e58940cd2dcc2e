"""How `make bench-jobs` judges its runs."""

import sys
from pathlib import Path

import pytest
from benches.jobs.catalogue import ANALYTICS
from benches.jobs.costs import cost_lines
from benches.jobs.results import OVER_BUDGET, WRONG_OUTPUT, Result, mean_lines
from benches.jobs.sampled_run import KILLED, TIMED_OUT, Launch, Outcome, run_sampled, timed
from benches.jobs.suites import rows_of

MIB = 1 << 20


def result(mode: str, peak_mib: int = 100, digest: str = "right", failure: str = "", job: str = "duckdb") -> Result:
    ordinary = Outcome(1.0, 200 * MIB, "right", "", "")
    return Result(job, mode, 50, 100 * MIB, [ordinary], [Outcome(2.0, peak_mib * MIB, digest, failure, "")])


@pytest.mark.parametrize(
    ("judged", "remarks", "is_missed"),
    [
        (result("loopback", peak_mib=174), [], False),
        (result("loopback", peak_mib=175), [OVER_BUDGET], True),
        (result("link", digest="", failure=TIMED_OUT), [TIMED_OUT], True),
        (result("swap-file", digest="", failure="killed"), ["killed"], False),
        (result("zswap", digest="other"), [WRONG_OUTPUT], True),
    ],
)
def test_row_is_flagged(judged: Result, remarks: list[str], is_missed: bool) -> None:
    assert (judged.remarks, judged.is_missed) == (remarks, is_missed)


@pytest.mark.parametrize(
    ("mode", "failures", "remarks"),
    [
        ("swap-file", [KILLED, ""], ["1 repeated after an OOM kill"]),
        ("swap-file", [KILLED, KILLED, KILLED, ""], [KILLED, "2 repeated after an OOM kill"]),
        ("swap-file", [TIMED_OUT, ""], [TIMED_OUT]),
        ("loopback", [KILLED, ""], [KILLED]),
    ],
)
def test_only_swap_is_repeated_after_a_kill(mode: str, failures: list[str], remarks: list[str]) -> None:
    judged, outcomes = result(mode), (Outcome(2.0, MIB, "right", failure, "") for failure in failures)
    judged.add_run(lambda: next(outcomes))
    assert (len(judged.runs), judged.remarks) == (2, remarks)


def test_mean_needs_every_job_to_finish() -> None:
    finished = [result("loopback", job=job) for job in ANALYTICS]
    assert [line.split()[-1] for line in mean_lines(finished)] == ["2.00"]
    assert mean_lines([*finished[1:], result("loopback", job=ANALYTICS[0], failure="killed")]) == []


def test_overhead_counts_lenders_and_omits_the_ordinary_run():
    def runs(cpu_s, lenders_cpu_s):
        return [Outcome(1.0, MIB, "right", "", "weft: 2,500 faults took 4,000 install calls", cpu_s, lenders_cpu_s)]

    results = [Result(job, "link", 50, MIB, runs(10, 0), runs(12, 1), baseline=runs(15, 5)) for job in ANALYTICS]
    *_, last, total = map(str.split, cost_lines(results))
    assert (last[3:8], last[-2:], total[-1]) == (["10.0", "12.0", "1.0", "2.5", "4.0"], ["0.80", "0.30"], "0.30")


def test_suite_compares_modes_only_with_a_floor_that_finished() -> None:
    results = [result(mode, job=job) for job in ("sort", "noise") for mode in ("ordinary", "loopback")]
    results += [result("zram", job="sort"), result("zram", job="noise", failure=KILLED)]
    rows = rows_of(results, "zram", {"sort": "≤ 0.33", "noise": ""})
    assert [(row.name, row.kept) for row in rows] == [("sort, 50%, loopback", False)]


@pytest.mark.parametrize("failed", [result("zram", digest="other"), result("loopback-swap", failure=KILLED)])
def test_suite_stops_at_a_defect(failed: Result) -> None:
    with pytest.raises(SystemExit, match=failed.remarks[0]):
        rows_of([failed], "zram", {})


@pytest.mark.process
def test_time_of_a_small_job_excludes_its_supervisor(tmp_path: Path) -> None:
    outcome = run_sampled(timed(["true"]), tmp_path, Launch(["env"]), timeout_s=60)
    assert (outcome.failure, outcome.messages) == ("", f"the job took {outcome.seconds:.3f} s\n")


@pytest.mark.process
def test_job_is_killed_at_its_timeout(tmp_path: Path) -> None:
    endless = [sys.executable, "-c", "import signal; signal.pause()"]
    assert run_sampled(endless, tmp_path, Launch(), timeout_s=0.1).failure == TIMED_OUT
