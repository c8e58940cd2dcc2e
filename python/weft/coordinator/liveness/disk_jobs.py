"""The last reports of the jobs of `weft run` that have pages only on their own disks. Not in the log."""

from typing import Final

import msgspec

from weft.api.overview import DiskJobBody, JobOverview
from weft.runtime.interfaces import Clock

DISK_JOBS_MAX: Final = 1_000
"""As many as the overview shows. Beyond it, the job that has been silent for longest is forgotten."""


class DiskJobs:
    """Keeps each job until its last report, or until it has been silent for `silent_ms`."""

    def __init__(self, clock: Clock, silent_ms: int) -> None:
        self._clock, self._silent_ms = clock, silent_ms
        self._reported: dict[str, tuple[int, JobOverview]] = {}
        """By name, with the time of the report, the oldest first."""

    def see(self, report: DiskJobBody) -> None:
        self._reported.pop(report.job.name, None)
        if report.is_last:
            return
        row = JobOverview(**msgspec.structs.asdict(report.job), holder=report.holder)
        self._reported[row.name] = (self._clock.monotonic_ms(), row)
        if len(self._reported) > DISK_JOBS_MAX:
            del self._reported[next(iter(self._reported))]

    @property
    def rows(self) -> list[JobOverview]:
        now_ms = self._clock.monotonic_ms()
        return [row for at_ms, row in self._reported.values() if now_ms - at_ms <= self._silent_ms]
