"""What programs report for their attachments: page faults, and how much of the region is in their own memory.

A program reports every few seconds, and reports its fault counts once more when it detaches. For each open attachment
the last report is kept, with the rate since the one before it. The reports of closed attachments are added up. None of
this is in the log, so a restarted coordinator begins at zero.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from weft.api.regions import FaultCounts, FaultsBody, JobUse
from weft.coordinator.liveness.disk_jobs import DiskJobs
from weft.coordinator.liveness.ended_jobs import EndedJobs
from weft.ledger.core.state import Draft, State
from weft.model.events import AttachmentClosed, AttachmentOpened, ClusterDestroyed, Event
from weft.model.ids import AttachmentId, Generation
from weft.model.region import ExtentHeat, Region
from weft.runtime.interfaces import Clock

_SILENT_MS: Final = 30_000
"""After so long without a report, an attachment's fault rate counts as 0. Three reports may be lost before that."""


class _Reported(NamedTuple):
    """An attachment's last report, when it came, and the rate of remote faults since the report before it."""

    counts: FaultCounts | FaultsBody
    at_ms: int
    remote_faults_per_s: float = 0.0
    heat: Mapping[int, ExtentHeat] = MappingProxyType({})
    reads: Mapping[int, int] = MappingProxyType({})


class Faults:
    """The fault counts of all attachments, open and closed."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._open: dict[AttachmentId, _Reported] = {}
        self._closed = FaultCounts()
        self._given: dict[AttachmentId, Generation] = {}
        self.ended_jobs = EndedJobs(clock)
        self.disk_jobs = DiskJobs(clock, _SILENT_MS)

    def initialize(self, state: State) -> None:
        """Start with the open attachments of the replayed state."""
        for attachment_id in state.attachments.keys():  # noqa: SIM118 - a table of rows, and no mapping
            self._open[attachment_id] = _Reported(FaultCounts(), self._clock.monotonic_ms())

    def see(self, attachment_id: AttachmentId, counts: FaultCounts | FaultsBody) -> None:
        """Store an attachment's report. A report for an attachment that is not open is ignored."""
        before = self._open.get(attachment_id)
        if before is None:
            return
        now_ms = self._clock.monotonic_ms()
        grown = max(0, counts.remote_faults - before.counts.remote_faults)
        # Two reports in the same millisecond give no rate.
        rate = grown * 1_000 / (now_ms - before.at_ms) if now_ms > before.at_ms else before.remote_faults_per_s
        self._open[attachment_id] = _Reported(
            counts, now_ms, rate, _heat(before, counts, now_ms), _reads(before, counts)
        )

    def on_merged(self, _: Draft, events: list[Event]) -> None:
        """Keep one report for each open attachment."""
        for event in events:
            self.ended_jobs.see(event)
            if isinstance(event, AttachmentOpened):
                self._open[event.attachment_id] = _Reported(FaultCounts(), self._clock.monotonic_ms())
            elif isinstance(event, AttachmentClosed):
                self._given.pop(event.attachment_id, None)
                if last := self._open.pop(event.attachment_id, None):
                    self._closed = _added(self._closed, last.counts)
            elif isinstance(event, ClusterDestroyed):
                self._open.clear()
                self._given.clear()

    @property
    def remote_faults_per_s(self) -> float:
        """The rate of remote faults of all programs together."""
        now_ms = self._clock.monotonic_ms()
        return sum(one.remote_faults_per_s for one in self._open.values() if now_ms - one.at_ms <= _SILENT_MS)

    @property
    def rates(self) -> Mapping[AttachmentId, float]:
        """The remote faults a second of each open attachment that has any."""
        now_ms = self._clock.monotonic_ms()
        return {
            key: one.remote_faults_per_s
            for key, one in self._open.items()
            if one.remote_faults_per_s and now_ms - one.at_ms <= _SILENT_MS
        }

    def note_layout(self, attachment_id: AttachmentId, generation: int) -> None:
        """Note which layout an attachment was given when it was opened."""
        self._given[attachment_id] = Generation(generation)

    @property
    def layouts(self) -> Mapping[AttachmentId, Generation]:
        """The generation of the layout that each open attachment uses."""
        reported = {key: Generation(report.layout_generation) for key, report in self.reports.items()}
        return {key: max(given, reported.get(key, given)) for key, given in self._given.items()} | {
            key: generation for key, generation in reported.items() if key not in self._given
        }

    @property
    def reports(self) -> Mapping[AttachmentId, FaultsBody]:
        """The last report of each open attachment that made one."""
        return {key: one.counts for key, one in self._open.items() if isinstance(one.counts, FaultsBody)}

    def job_of(self, attachment_id: AttachmentId) -> JobUse | None:
        """The job that an open attachment has last reported."""
        report = self._open.get(attachment_id)
        job = report.counts.job if report is not None and isinstance(report.counts, FaultsBody) else None
        return job if isinstance(job, JobUse) else None

    @property
    def jobs(self) -> list[tuple[AttachmentId, JobUse]]:
        """The newest report of each job that still reports, and the attachment that it came with."""
        now_ms, newest = self._clock.monotonic_ms(), dict[str, tuple[int, AttachmentId, JobUse]]()
        for key, one in self._open.items():
            if (job := self.job_of(key)) is None or now_ms - one.at_ms > _SILENT_MS:
                continue
            if job.name not in newest or newest[job.name][0] < one.at_ms:
                newest[job.name] = (one.at_ms, key, job)
        return [(key, job) for _, key, job in newest.values()]

    @property
    def reading(self) -> list[AttachmentId]:
        """The attachments whose programs read extents over the network."""
        return [attachment_id for attachment_id, one in self._open.items() if one.heat]

    def heat(self, region: Region) -> dict[int, ExtentHeat]:
        """How often all programs together read each extent of a region, by index, and how long it takes them."""
        now_ms, heat = self._clock.monotonic_ms(), dict[int, ExtentHeat]()
        for attachment_id in region.attachment_ids:
            report = self._open.get(attachment_id)
            if report is None or now_ms - report.at_ms > _SILENT_MS:
                continue
            for index, one in report.heat.items():
                known = heat.get(index, ExtentHeat())
                rate = known.reads_per_s + one.reads_per_s
                spent_us = known.reads_per_s * known.read_us + one.reads_per_s * one.read_us
                heat[index] = ExtentHeat(rate, spent_us / rate if rate else one.read_us)
        return heat

    def reads(self, region: Region, index: int) -> int:
        """How often the programs that have a region attached have read an extent over the network."""
        reports = (self._open.get(attachment_id) for attachment_id in region.attachment_ids)
        return sum(report.reads.get(index, 0) for report in reports if report is not None)

    @property
    def total(self) -> FaultCounts:
        """Every fault that was reported to this process."""
        total = self._closed
        for one in self._open.values():
            total = _added(total, one.counts)
        return total


def _heat(before: _Reported, counts: FaultCounts | FaultsBody, now_ms: int) -> dict[int, ExtentHeat]:
    """The rate of reads of each extent since the report before."""
    if not isinstance(counts, FaultsBody) or now_ms <= before.at_ms:
        return {}
    seconds = (now_ms - before.at_ms) / 1_000
    return {one.index: ExtentHeat(one.reads / seconds, one.read_us) for one in counts.extents}


def _reads(before: _Reported, counts: FaultCounts | FaultsBody) -> Mapping[int, int]:
    """The reads of each extent since the attachment was opened."""
    if not isinstance(counts, FaultsBody) or not counts.extents:
        return before.reads
    return {**before.reads, **{one.index: before.reads.get(one.index, 0) + one.reads for one in counts.extents}}


def _added(total: FaultCounts, counts: FaultCounts) -> FaultCounts:
    names = FaultCounts.__struct_fields__
    return FaultCounts(*(getattr(total, name) + getattr(counts, name) for name in names))
