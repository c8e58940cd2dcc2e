"""The third table of `make bench-jobs`: the faults and fetched pages of `weft run`, next to those of kernel swap."""

import statistics
from collections.abc import Sequence
from typing import NamedTuple

from benches.jobs.catalogue import HOT_SET_JOBS
from benches.jobs.costs import COUNTS, count
from benches.jobs.modes import LIBRARY_MODES
from benches.jobs.results import Result

HEADING = f"{'':<35}{'thousand faults':-^27}{'thousand pages':-^18}\n{'job':<11}{'mode':<18}{'local':>6}" + "".join(
    f"{name:>9}" for name in ("Weft", "swap", "ratio", "Weft", "swap")
)
_SWAP = "swap-file"
_RATIO_MAX = 2


class Comparison(NamedTuple):
    """Medians under `weft run` and with swap. Weft's faults include those on new pages; swap's are only major ones."""

    result: Result
    faults: tuple[float, float]
    pages: tuple[float, float]

    @property
    def ratio(self) -> float:
        return self.faults[0] / max(1, self.faults[1])

    @property
    def is_missed(self) -> bool:
        return self.result.job in HOT_SET_JOBS and self.ratio > _RATIO_MAX

    def line(self) -> str:
        faults, pages = ("".join(f"{one / 1000:>9.1f}" for one in pair) for pair in (self.faults, self.pages))
        name = f"{self.result.job:<11}{self.result.mode:<18}{self.result.percent:>5}%"
        return f"{name}{faults}{self.ratio:>9.2f}{pages}{'  MISSED' * self.is_missed}"


def compared_with_swap(results: Sequence[Result]) -> list[Comparison]:
    """For each job that has finished both under `weft run` and with swap."""
    finished = [result for result in results if not result.failure]
    swapped = {(result.job, result.percent): result for result in finished if result.mode == _SWAP}
    return [
        Comparison(
            result,
            (_counted(result, "faults"), statistics.median(run.major_faults for run in swap.runs)),
            (_counted(result, "restored"), statistics.median(run.swapped_in_pages for run in swap.runs)),
        )
        for result in finished
        if result.mode in LIBRARY_MODES and (swap := swapped.get((result.job, result.percent)))
    ]


def _counted(result: Result, name: str) -> float:
    return statistics.median(count(run, COUNTS[name]) for run in result.runs)
