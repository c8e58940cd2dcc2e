"""The second table of `make bench-jobs`: what paging cost, in CPU time and in the counts of `weft run`.

The CPU time of "job" is all that was spent on its own machine. Real lenders have their own CPUs.
"""

import re
import statistics
from collections import defaultdict
from collections.abc import Sequence

from benches.jobs.catalogue import ANALYTICS
from benches.jobs.results import Result
from benches.jobs.sampled_run import Outcome
from benches.rounds import paired

# The words that follow each count in the output of `weft run -v`.
COUNTS = {
    "faults": "faults took",
    "installs": "install calls",
    "new": "new pages",
    "restored": "evicted ones",
    "evicted": "pages were evicted",
}
_HEADING = (
    f"{'':<35}{'CPU seconds':-^27}{'thousands':-^45}{'of baseline':-^27}\n{'job':<11}{'mode':<18}{'local':>6}"
    + "".join(f"{name:>9}" for name in ("ordinary", "job", "lenders", *COUNTS, "time", "job CPU", "overhead"))
)


def cost_lines(results: Sequence[Result]) -> list[str]:
    """Medians. The overhead is the CPU time of the job and its lenders above that of the ordinary run."""
    paged = [result for result in results if result.mode != "ordinary" and not result.failure]
    groups = defaultdict[tuple[str, int], list[Result]](list)
    for result in paged:
        if result.job in ANALYTICS and _has_baseline(result):
            groups[result.mode, result.percent].append(result)
    totals = [
        f"{'all five':<11}{mode:<18}{percent:>5}%{_overhead_ratio(group):>99.2f}"
        for (mode, percent), group in groups.items()
        if len(group) == len(ANALYTICS)
    ]
    return [_HEADING, *map(_line, paged), *totals] if paged else []


def _line(result: Result) -> str:
    seconds = [_cpu_s(result.ordinary), _cpu_s(result.runs), [run.lenders_cpu_s for run in result.runs]]
    counts = [[count(run, words) / 1000 for run in result.runs] for words in COUNTS.values()]
    cells = [f"{statistics.median(column):>9.1f}" for column in seconds + counts]
    if _has_baseline(result):
        times = ([run.seconds for run in runs] for runs in (result.runs, result.baseline))
        ratios = paired(*times), paired(_cpu_s(result.runs), _cpu_s(result.baseline)), _overhead_ratio([result])
        cells += [f"{ratio:>9.2f}" for ratio in ratios]
    elif result.baseline:
        cells.append(f"  baseline: {result.baseline[-1].failure}")
    return f"{result.job:<11}{result.mode:<18}{result.percent:>5}%{''.join(cells)}"


def _has_baseline(result: Result) -> bool:
    return bool(result.baseline) and not result.baseline[-1].failure


def _cpu_s(runs: Sequence[Outcome]) -> list[float]:
    return [run.cpu_s for run in runs]


def count(run: Outcome, words: str) -> int:
    """0 if nothing was evicted."""
    found = re.search(rf"([\d,]+) {words}", run.messages)
    return int(found[1].replace(",", "")) if found else 0


def _overhead_ratio(results: Sequence[Result]) -> float:
    def overhead_s(result: Result, runs: Sequence[Outcome]) -> float:
        whole_s = statistics.median(run.cpu_s + run.lenders_cpu_s for run in runs)
        return whole_s - statistics.median(_cpu_s(result.ordinary))

    return sum(overhead_s(one, one.runs) for one in results) / sum(overhead_s(one, one.baseline) for one in results)
