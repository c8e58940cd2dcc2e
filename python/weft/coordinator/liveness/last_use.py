"""When each region was last used. That is never in the log, and costs a read no request.

Every use needs an attachment, or a grant that expires after `LEASE_MS`, and the writer gives out both. So that a
restart or a failover forgets nothing, the lenders of a region get the time with their targets, and return it with their
first report to a new writer.

What if no lender knows a time, as after an upgrade? The region counts as used at that report. A last use is therefore
never too early by more than `UNNOTICED_MS`.
"""

from collections.abc import Callable, Iterable
from typing import Final

from weft.api.heartbeat import ExtentReport
from weft.coordinator.liveness.leases import LEASE_MS
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.state import Draft
from weft.model import events
from weft.model.ids import AttachmentId, NodeId, RegionId
from weft.model.region import Region
from weft.runtime.interfaces import Clock

_UNTOLD_MS_MAX: Final = 300_000
"""Lenders are told of a use only if their time is older than this."""
UNNOTICED_MS: Final = LEASE_MS + _UNTOLD_MS_MAX
_STEP_MS_MIN: Final = 10_000
"""A wall clock that gains this much on the monotonic one was set."""

_USES: Final = (
    events.ArrayCut,
    events.ArrayGrown,
    events.AttachmentOpened,
    events.AttributesChanged,
    events.RegionPlanned,
    events.RegionPublished,
    events.RegionSealed,
    events.RegionUnsealed,
)


class LastUse:
    """The times are those of the writers' clocks. `tell` must have the lenders of a region get their targets."""

    def __init__(self, writer: Writer, clock: Clock) -> None:
        self._writer, self._clock = writer, clock
        self.tell: Callable[[Region], None] = lambda _: None
        self._seen_at_ms: dict[RegionId, int] = {}
        """What this writer has seen itself."""
        self._told_at_ms: dict[RegionId, int] = {}
        self._attached: dict[AttachmentId, RegionId] = {}
        self._offset_ms = clock.now_ms() - clock.monotonic_ms()

    def begin_term(self) -> None:
        """Forget what another writer may have outdated."""
        self._seen_at_ms, self._told_at_ms = {}, {}
        regions = self._writer.state.regions.values()
        self._attached = {key: region.region_id for region in regions for key in region.attachment_ids}

    def follow_clock(self) -> int:
        """Return the time. If the clock was set forward, move all uses along, or everything would look unused."""
        now_ms = self._clock.now_ms()
        if abs(step_ms := now_ms - self._clock.monotonic_ms() - self._offset_ms) >= _STEP_MS_MIN:
            self._offset_ms += step_ms
            if step_ms > 0:
                self._seen_at_ms = {key: at_ms + step_ms for key, at_ms in self._seen_at_ms.items()}
                self._told_at_ms = {key: at_ms + step_ms for key, at_ms in self._told_at_ms.items()}
                for region in self._writer.state.regions.values():
                    self.tell(region)
        return now_ms

    def note(self, region: Region) -> None:
        """Note a use at this moment."""
        now_ms = self.follow_clock()
        self._seen_at_ms[region.region_id] = now_ms
        if now_ms - self._told_at_ms.get(region.region_id, 0) > _UNTOLD_MS_MAX:
            self._told_at_ms[region.region_id] = now_ms
            self.tell(region)

    def on_merged(self, draft: Draft, merged: list[events.Event]) -> None:
        """Note the uses that are events anyway."""
        for event in merged if self._writer.is_leader else ():
            if isinstance(event, events.AttachmentOpened):
                self._attached[event.attachment_id] = event.region_id
            if isinstance(event, _USES):
                self._note_if_there(draft.regions.get(event.region_id))
            elif isinstance(event, events.AttachmentClosed):
                self._note_if_there(draft.regions.get(self._attached.pop(event.attachment_id, RegionId(""))))
            elif isinstance(event, events.RegionRemoved):
                self._seen_at_ms.pop(event.region_id, None)
                self._told_at_ms.pop(event.region_id, None)
            elif isinstance(event, events.ClusterDestroyed):
                self.begin_term()

    def take_report(self, extents: Iterable[ExtentReport]) -> None:
        """Take in a node's complete report. Its reply has all times."""
        now_ms, regions, told_at_ms = self.follow_clock(), self._writer.state.regions, self._told_at_ms
        for extent in extents:
            if (region_id := RegionId(extent.region_id)) in regions and (
                extent.used_at_ms or region_id not in told_at_ms
            ):
                told_at_ms[region_id] = max(told_at_ms.get(region_id, 0), min(now_ms, extent.used_at_ms or now_ms))

    def told_at_ms(self, region_id: RegionId) -> int:
        """The time for the targets of a region's lenders; 0 if it is unknown."""
        return self._told_at_ms.get(region_id, 0)

    def idle_ms(self, region: Region, unheard: frozenset[NodeId]) -> int | None:
        """The time since the last use. None while an `unheard` lender may know of a later one."""
        if region.attachment_ids:
            return 0
        if not self._writer.is_leader:
            return None
        now_ms = self.follow_clock()
        at_ms = self._seen_at_ms.get(region.region_id)
        if at_ms is None and not (unheard and any(one.node_id in unheard for one in region.layout.lenders())):
            at_ms = self._told_at_ms.get(region.region_id)
        return None if at_ms is None else max(0, now_ms - at_ms)

    def _note_if_there(self, region: Region | None) -> None:
        if region is not None:
            self.note(region)
