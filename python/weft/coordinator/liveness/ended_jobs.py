"""Remembers the jobs of `weft run` that ended while their remote memory was lost or unreachable. Not in the log.

A job usually dies of a lender's failure before the coordinator suspects that lender. So every ended job is kept for a
while, and counts as failed once a lender turns out to have been silent already when it ended. A supervisor may
restart the lender before it is suspected. Then the job has failed if its region still awaits deletion, which a live
lender confirms at once.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from typing import Final

from weft.api.overview import FailedJob
from weft.api.regions import JobUse
from weft.model.events import Event, NodeIncarnated, RegionRemoved
from weft.model.ids import NodeId
from weft.model.region import Region
from weft.runtime.interfaces import Clock

_KEPT_MS: Final = 10 * 60_000
_KEPT_MAX: Final = 256


@dataclass
class _Ended:
    job: JobUse
    holder: str
    region: Region
    at_ms: int
    monotonic_ms: int
    cause: str | None
    is_removed: bool = False
    restarted: set[NodeId] = field(default_factory=set)


class EndedJobs:
    """The regions that jobs have detached lately."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._ended: list[_Ended] = []

    def note(self, job: JobUse, holder: str, region: Region, unusable: Collection[NodeId]) -> None:
        """Note that a job has detached one of its regions."""
        lost = f"its memory was lost: {region.error}" if region.error else "its memory was lost"
        cause = lost if region.lost_extents else _unreachable(region, unusable)
        self._ended.append(_Ended(job, holder, region, self._clock.now_ms(), self._clock.monotonic_ms(), cause))
        if len(self._ended) > _KEPT_MAX:
            del self._ended[next((index for index, one in enumerate(self._ended) if one.cause is None), 0)]

    def see(self, event: Event) -> None:
        """Follow the log, for lenders that restart between the end of a job and the removal of its region."""
        if isinstance(event, RegionRemoved):
            for one in self._ended:
                one.is_removed |= one.region.region_id == event.region_id
        elif isinstance(event, NodeIncarnated):
            for one in self._ended:
                if one.cause is None and not one.is_removed:
                    one.restarted.add(event.node_id)
                    one.cause = _unreachable(one.region, one.restarted)

    def failed(self, silent: Collection[NodeId], silence_ms: Callable[[NodeId], int | None]) -> list[FailedJob]:
        """The failed jobs, newest first."""
        now_ms = self._clock.monotonic_ms()
        self._ended = [one for one in self._ended if now_ms - one.monotonic_ms <= _KEPT_MS]
        silent_since_ms = {node_id: now_ms - (silence_ms(node_id) or 0) for node_id in silent}
        jobs: dict[str, FailedJob] = {}
        for one in reversed(self._ended):
            if one.cause is None and silent:
                gone = {node_id for node_id, since_ms in silent_since_ms.items() if since_ms <= one.monotonic_ms}
                one.cause = _unreachable(one.region, gone)
            if one.cause is not None and (name := one.job.name) not in jobs:
                jobs[name] = FailedJob(
                    name=name, command=one.job.command, holder=one.holder, at_ms=one.at_ms, cause=one.cause
                )
        return list(jobs.values())


def _unreachable(region: Region, gone: Collection[NodeId]) -> str | None:
    for extent in region.layout.extents():
        if extent.replicas and all(replica.node_id in gone for replica in extent.replicas):
            return f"its memory on {' and '.join(replica.node_id for replica in extent.replicas)} was unreachable"
    return None
