"""Decides what the lenders' latest heartbeats mean for a region. Pure functions.

The caller keeps the reports; they are never in the log. `next_command` looks at one region and the latest reports, and
returns the command that follows from them, if any. It may be called after every heartbeat and by a timer, as often as
needed: if nothing has changed it returns None, and the command is checked again when it is decided.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from weft.ledger.core.region import USABLE_STATES, living_holders
from weft.ledger.core.state import View
from weft.model.commands import (
    Command,
    ConfirmRegion,
    DeleteRegion,
    FailRegion,
    FinishRegion,
    LoseExtents,
    SettleExtents,
)
from weft.model.ids import Generation, Incarnation, NodeId, RegionId
from weft.model.region import Extent, Region, RegionState, Replica, reserve_ms_max

UNATTACHED_MS_MAX: Final = 3_600_000
"""How long a temporary region may exist without an attachment. A program attaches it within a second, unless it
ended before."""
_NAMED_MAX: Final = 4
"""Lenders that an error names. Tables and pages have one line for it, and a region may have 64 lenders."""


class LenderReport(msgspec.Struct, frozen=True, kw_only=True):
    """A node's latest report about its extents. `generation` is that of the newest target that it has applied.

    `ready` are the extents it has backed and `failed` those it could not, with its reason. `reserved` are copies that
    have memory but no content yet. The node does not hold an extent that none of these names. `torn` has a number for
    each extent whose last flush was interrupted; replicas with the same number have the same content. `provisional`
    are copies whose content is useless if their writer ends without a flush. `unsettled` are first
    replicas of sealed or mapped arrays from which the others may still differ.
    """

    incarnation: Incarnation
    generation: Generation
    ready: frozenset[tuple[RegionId, int]] = frozenset()
    reserved: frozenset[tuple[RegionId, int]] = frozenset()
    failed: Mapping[tuple[RegionId, int], str] = {}
    torn: Mapping[tuple[RegionId, int], int] = {}
    provisional: frozenset[tuple[RegionId, int]] = frozenset()
    unsettled: frozenset[tuple[RegionId, int]] = frozenset()

    def mentions(self, region: Region) -> bool:
        """Whether the node still holds extents of a region."""
        keys = ((region.region_id, extent.index) for extent in region.layout.extents())
        return any(key in self.ready or key in self.reserved for key in keys)

    def after(self, changes: "LenderReport", released: Iterable[tuple[RegionId, int]]) -> "LenderReport":
        """The report that follows this one, from one that has only the extents that have changed."""
        changed = frozenset({*released, *changes.ready, *changes.reserved, *changes.failed})
        if not changed:
            return msgspec.structs.replace(self, generation=changes.generation)
        # Of the many that are ready, each operation makes a copy.
        ready = self.ready - unready if (unready := (changed - changes.ready) & self.ready) else self.ready
        return msgspec.structs.replace(
            changes,
            ready=ready if changes.ready <= ready else ready | changes.ready,
            reserved=self.reserved - changed | changes.reserved,
            failed={key: error for key, error in self.failed.items() if key not in changed} | dict(changes.failed),
            torn={key: mark for key, mark in self.torn.items() if key not in changed} | dict(changes.torn),
            provisional=self.provisional - changed | changes.provisional,
            unsettled=self.unsettled - changed | changes.unsettled,
        )


def is_provisional(reports: Mapping[NodeId, LenderReport], replica: Replica, extent_key: tuple[RegionId, int]) -> bool:
    """Whether a node reports that its replica is useless if the region's writer ends without another flush."""
    report = reports.get(replica.node_id)
    return report is not None and report.incarnation == replica.incarnation and extent_key in report.provisional


def is_torn(region: Region, reports: Mapping[NodeId, LenderReport]) -> bool:
    """Whether a lender reports that a writer of a usable region has ended in the middle of a flush."""
    if not region.generation or region.state not in USABLE_STATES:
        return False
    for extent in region.layout.extents():
        for replica in extent.replicas:
            report, extent_key = reports.get(replica.node_id), (region.region_id, extent.index)
            if report is not None and report.incarnation == replica.incarnation and extent_key in report.torn:
                return True
    return False


def is_settled(report: LenderReport, region: Region) -> bool:
    """Whether the other replicas have all that a node has of an array."""
    return all(region_id != region.region_id for region_id, _ in report.unsettled)


def awaits_lenders(region: Region) -> bool:
    """Whether its lenders have yet to report that they have reserved or released memory."""
    return region.state in (RegionState.PLANNED, RegionState.DELETING) or bool(region.pending_extents)


def next_command(
    view: View, region: Region, reports: Mapping[NodeId, LenderReport], silent: frozenset[NodeId], age_ms: int
) -> Command | None:
    """The command that follows from the reports about a region, or None.

    `age_ms` is how long its newest extents have been known, on a monotonic clock. On a wall clock, every plan would
    fail at once when the clock is set forward, and none would fail for as long as it was set back.
    """
    if region.state is RegionState.PLANNED:
        return _next_if_planned(region, reports, age_ms)
    if region.state is RegionState.DELETING:
        return _next_if_deleting(view, region, reports, silent)
    if region.temporary and not region.attachment_ids and age_ms > UNATTACHED_MS_MAX:
        # It failed, or its program ended before it attached the region.
        return DeleteRegion(name=region.name)
    if region.state not in USABLE_STATES:
        return None
    settling = _next_if_pending(region, reports, silent, age_ms) if region.pending_extents else None
    return settling or _next_if_usable(region, reports)


def _next_if_planned(region: Region, reports: Mapping[NodeId, LenderReport], age_ms: int) -> Command | None:
    waiting, error = _await_memory(region, region.layout.extents(), reports)
    if error is None and waiting and age_ms > reserve_ms_max(region.size_bytes):
        error = _late(waiting)
    if error is not None:
        return FailRegion(region_id=region.region_id, error=error)
    return None if waiting else ConfirmRegion(region_id=region.region_id)


def _next_if_pending(
    region: Region, reports: Mapping[NodeId, LenderReport], silent: frozenset[NodeId], age_ms: int
) -> Command | None:
    pending = [extent for extent in region.layout.extents() if extent.index in region.pending_extents]
    waiting, error = _await_memory(region, pending, reports)
    is_late = age_ms > reserve_ms_max(sum(extent.size_bytes for extent in pending)) or not silent.isdisjoint(waiting)
    if error is None and waiting and is_late:
        error = _late(waiting)
    if error is None and waiting:
        return None
    return SettleExtents(region_id=region.region_id, layout_generation=region.layout.generation, error=error)


def _await_memory(
    region: Region, extents: Iterable[Extent], reports: Mapping[NodeId, LenderReport]
) -> tuple[list[NodeId], str | None]:
    """The lenders that have not reserved these extents yet, and why one cannot."""
    waiting: list[NodeId] = []
    for extent in extents:
        for replica in extent.replicas:
            report = reports.get(replica.node_id)
            extent_key = (region.region_id, extent.index)
            # An older report may be about an earlier extent of this index.
            if report is None or report.incarnation != replica.incarnation or report.generation < extent.placed:
                waiting.append(replica.node_id)
            elif (error := report.failed.get(extent_key)) is not None:
                return waiting, f"node {replica.node_id}: {error}"
            elif extent_key not in report.ready:
                waiting.append(replica.node_id)
    return waiting, None


def _late(waiting: Iterable[NodeId]) -> str:
    names = list(dict.fromkeys(waiting))
    others = f" and {len(names) - _NAMED_MAX} others" if len(names) > _NAMED_MAX else ""
    return f"no memory from {', '.join(names[:_NAMED_MAX])}{others} in time"


def _next_if_usable(region: Region, reports: Mapping[NodeId, LenderReport]) -> Command | None:
    for replica in region.layout.lenders():
        report = reports.get(replica.node_id)
        if report is None or report.incarnation != replica.incarnation or not report.failed:
            continue
        lost = {
            index: error
            for (region_id, index), error in report.failed.items()
            if region_id == region.region_id
            and index not in (*region.lost_extents, *region.pending_extents)
            and _is_last(region, index, replica)
        }
        if lost:
            return LoseExtents(
                region_id=region.region_id,
                node_id=replica.node_id,
                incarnation=replica.incarnation,
                indices=tuple(sorted(lost)),
                error=next(iter(lost.values())),
            )
    return None


def _is_last(region: Region, index: int, holder: Replica) -> bool:
    """Whether no other node has an extent. Another replica is given up by `ledger.core.extent_replica_plan`."""
    return any(extent.index == index and extent.replicas == (holder,) for extent in region.layout.extents())


def _next_if_deleting(
    view: View, region: Region, reports: Mapping[NodeId, LenderReport], silent: frozenset[NodeId]
) -> Command | None:
    """A lender has released a region if it has applied a target without it, and no longer reports its extents."""
    released = []
    for node_id in living_holders(view, region, silent):
        node, report = view.nodes.get(node_id), reports.get(node_id)
        if node is None or report is None or report.incarnation != node.incarnation:
            return None
        if report.generation < node.generation or report.mentions(region):
            return None
        released.append(node_id)
    return FinishRegion(region_id=region.region_id, released=tuple(released))
