"""The runs of one job in one mode, their verdict, and the table that shows them."""

import statistics
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from benches.jobs.catalogue import ANALYTICS
from benches.jobs.modes import LIBRARY_MODES, WEFT_MODES, allowed_bytes
from benches.jobs.sampled_run import KILLED, Outcome
from benches.rounds import paired
from weft.model.constants import MIB

HEADING = f"{'job':<11}{'mode':<18}{'local':>6}{'MiB':>7}{'seconds':>9}{'ratio':>7}{'peak MiB':>10}"
WRONG_OUTPUT, OVER_BUDGET = "WRONG OUTPUT", "OVER BUDGET"
_TRIES_MAX = 3


@dataclass
class Result:
    """One row. `ordinary` has the job's runs without any limit, one for each round."""

    job: str
    mode: str
    percent: int
    local_bytes: int
    ordinary: list[Outcome]
    runs: list[Outcome] = field(default_factory=list)
    repeated: int = 0
    """The runs that were OOM-killed and then repeated. They are not in `runs`."""
    baseline: list[Outcome] = field(default_factory=list)
    """The runs of another build, which alternate with `runs`."""

    def add_run(self, run: Callable[[], Outcome]) -> None:
        """The kernel sometimes OOM-kills a job that waits for swap, so those modes get further tries."""
        for tries_left in reversed(range(1 if self.mode in WEFT_MODES else _TRIES_MAX)):
            outcome = run()
            if outcome.failure != KILLED or not tries_left:
                self.runs.append(outcome)
                return
            self.repeated += 1

    @property
    def failure(self) -> str:
        return next((run.failure for run in self.runs if run.failure), "")

    @property
    def peak_bytes(self) -> int:
        """The highest sample of any round."""
        return max(run.peak_bytes for run in self.runs)

    @property
    def seconds(self) -> list[float]:
        return [run.seconds for run in self.runs]

    @property
    def ratio(self) -> float | None:
        """The time as a multiple of the ordinary run's; None if a run did not finish."""
        return None if self.failure else paired(self.seconds, [run.seconds for run in self.ordinary])

    @property
    def remarks(self) -> list[str]:
        is_wrong = any(not run.failure and run.digest != self.ordinary[0].digest for run in self.runs)
        is_over = self.mode in LIBRARY_MODES and self.peak_bytes > allowed_bytes(self.local_bytes)
        repeated = f"{self.repeated} repeated after an OOM kill" if self.repeated else ""
        return [one for one in (self.failure, WRONG_OUTPUT * is_wrong, OVER_BUDGET * is_over, repeated) if one]

    @property
    def is_missed(self) -> bool:
        """A job that the kernel's swap cannot finish is a result, not a defect."""
        return bool(self.remarks) if self.mode in WEFT_MODES else WRONG_OUTPUT in self.remarks

    def line(self) -> str:
        seconds = statistics.median(self.seconds)
        ratio = "" if self.ratio is None else f"{self.ratio:.2f}"
        return (
            f"{self.job:<11}{self.mode:<18}{self.percent:>5}%{self.local_bytes // MIB:>7}{seconds:>9.1f}{ratio:>7}"
            f"{self.peak_bytes // MIB:>10}  {', '.join(self.remarks)}"
        ).rstrip()


def mean_lines(results: Sequence[Result]) -> list[str]:
    """The geometric mean of the ratios, for each mode and share in which all of `ANALYTICS` finished."""
    ratios = defaultdict[tuple[str, int], list[float]](list)
    for result in results:
        if result.job in ANALYTICS and result.mode != "ordinary" and result.ratio is not None:
            ratios[result.mode, result.percent].append(result.ratio)
    return [
        f"{'geo. mean':<11}{mode:<18}{percent:>5}%{statistics.geometric_mean(each):>23.2f}"
        for (mode, percent), each in ratios.items()
        if len(each) == len(ANALYTICS)
    ]
