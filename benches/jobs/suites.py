"""The suites `programs` and `compressed` of `make bench`: the small jobs in one mode, as a ratio to another mode."""

from collections.abc import Mapping, Sequence

from benches.jobs.catalogue import SMALL_JOBS, STATIC_JOBS
from benches.jobs.measurement import Plan, measure_all
from benches.jobs.page_times import show_page_times
from benches.jobs.results import WRONG_OUTPUT, Result
from benches.jobs.sampled_run import TIMED_OUT
from benches.rounds import Row, heading, shown
from harness.unavailable import if_available

_PERCENTS = (75, 50, 25)
_TIMEOUT_S = 120
_THIRD = "≤ 0.33"


def programs() -> list[Row]:
    """Both ways of `weft run`, compared with swap to a file."""
    with if_available("the time of one page"):
        show_page_times()
    bounds = {job: "≤ 1.50" for job in SMALL_JOBS if job != "noise"}
    return _compare(("loopback-swap", "loopback"), "swap-file", _PERCENTS, bounds)


def compressed() -> list[Row]:
    """`weft run` with the compressed tier, compared with the same without it, and with swap to zram."""
    jobs = [job for job in SMALL_JOBS if job not in STATIC_JOBS]
    bounds = dict.fromkeys(jobs, "") | {"objects": _THIRD, "hashes": _THIRD, "noise": "≤ 1.03"}
    return [
        *_compare(("loopback",), "loopback-no-tier", _PERCENTS, bounds),
        *_compare(("gigabit",), "gigabit-no-tier", (50,), {job: _THIRD for job in jobs if job != "noise"}),
        *_compare(("loopback",), "zram", (50,), dict.fromkeys(jobs, "≤ 1.20")),
    ]


def _compare(modes: Sequence[str], floor: str, percents: Sequence[int], bounds: Mapping[str, str]) -> list[Row]:
    print(flush=True)
    results = measure_all(Plan(jobs=list(bounds), modes=(floor, *modes), local=percents, timeout=_TIMEOUT_S))
    heading(f"small jobs (floor: {floor})")
    return shown(*rows_of(results, floor, bounds))


def rows_of(results: Sequence[Result], floor: str, bounds: Mapping[str, str]) -> list[Row]:
    """A row for each result whose floor has finished. A run that timed out counts with the time that it had."""
    for one in results:
        if WRONG_OUTPUT in one.remarks or (one.is_missed and one.failure not in ("", TIMED_OUT)):
            raise SystemExit(f"{one.job}, {one.mode}: {', '.join(one.remarks)}: {one.runs[-1].messages}")
    floors = {(one.job, one.percent): one for one in results if one.mode == floor and not one.failure}
    return [
        Row(f"{one.job}, {one.percent}%, {one.mode}", "s", bounds[one.job], other.seconds, one.seconds)
        for one in results
        if one.mode not in (floor, "ordinary") and (other := floors.get((one.job, one.percent)))
    ]
