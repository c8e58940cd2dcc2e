"""Replicas of extents: the commands and events by which they are made, moved and given up.

planned ──memory reserved, every writer told──► begun ──content fetched──► replica
   └──────────────── the node fails, or another replica is better placed ──────────► dropped

`ledger.core.extent_replica_plan` decides when each of these is due.
"""

import msgspec

from weft.ledger.core.array_generations import fenced
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.holdings import (
    add_holding,
    copy_at,
    release_holding,
    touch_holders,
    with_layout,
    without_filling_copies,
    without_replica,
)
from weft.ledger.core.memory_use import put_region, use_of
from weft.ledger.core.quota import check_quota
from weft.ledger.core.region import USABLE_STATES, can_lend, usable_region
from weft.ledger.core.replica_count import default_replicas, due_replicas
from weft.ledger.core.state import Draft, View
from weft.model.commands import (
    AddReplicas,
    AdjustReplicas,
    BeginExtentCopy,
    DropReplica,
    FinishExtentCopy,
    PlanExtentCopy,
)
from weft.model.errors import CapacityExceeded
from weft.model.events import (
    Event,
    ExtentCopied,
    ExtentCopyBegun,
    ExtentCopyPlanned,
    ExtentReplicaDropped,
    ReplicasChanged,
)
from weft.model.ids import NodeId, RegionId
from weft.model.region import Extent, ExtentCopy, Region
from weft.model.sizes import format_size


def decide_plan_extent_copy(view: View, command: PlanExtentCopy, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Ask a node for the memory of another replica, unless it holds the extent already or was restarted."""
    found = _find(view, command.region_id, command.index)
    node = view.nodes.get(command.replica.node_id)
    if found is None or node is None or node.incarnation != command.replica.incarnation:
        return ()
    region, extent = found
    if extent in region.held_by(node.node_id) or node.free_bytes < extent.size_bytes:
        return ()
    return (ExtentCopyPlanned(region_id=region.region_id, index=extent.index, replica=command.replica),)


def decide_begin_extent_copy(view: View, command: BeginExtentCopy, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Have a node fetch the content of its copy. A repeated command changes nothing."""
    copy = _copy(view, command.region_id, command.index, command.node_id)
    if copy is None or copy.is_filling:
        return ()
    return (ExtentCopyBegun(region_id=command.region_id, index=command.index, node_id=command.node_id),)


def decide_finish_extent_copy(view: View, command: FinishExtentCopy, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Make a complete copy a replica."""
    copy = _copy(view, command.region_id, command.index, command.node_id)
    if copy is None or not copy.is_filling:
        return ()
    return (ExtentCopied(region_id=command.region_id, index=command.index, node_id=command.node_id),)


def decide_drop_replica(view: View, command: DropReplica, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Give up a replica or a copy. The last replica of an extent stays, whatever the reason."""
    found = _find(view, command.region_id, command.index)
    if found is None:
        return ()
    region, extent = found
    is_copy = copy_at(region, extent.index, command.node_id) is not None
    holds = any(replica.node_id == command.node_id for replica in extent.replicas)
    if not is_copy and not (holds and len(extent.replicas) > 1):
        return ()
    return (
        ExtentReplicaDropped(
            region_id=region.region_id, index=extent.index, node_id=command.node_id, reason=command.reason
        ),
    )


def decide_add_replicas(view: View, command: AddReplicas, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Raise the number of replicas. Refuses it if the lenders or the creator's quota have no space for them."""
    region = usable_region(view, command.name)
    if command.replicas <= region.replicas_wanted:
        return ()
    added_bytes = command.replicas * region.reserved_bytes - use_of(region).total_bytes(default_replicas(view))
    check_quota(view, region.created_by, added_bytes, 1)
    free_bytes = {node.node_id: node.free_bytes for node in view.nodes.values() if can_lend(node, frozenset())}
    for extent in region.layout.extents():
        if extent.index in region.lost_extents:
            continue
        holders = {replica.node_id for replica in extent.replicas}
        takers = sorted(free_bytes.keys() - holders, key=lambda node_id: (-free_bytes[node_id], node_id))
        takers = [node_id for node_id in takers if free_bytes[node_id] >= extent.size_bytes]
        if len(holders) + len(takers) < command.replicas:
            raise CapacityExceeded(
                f"{command.name!r} cannot get {command.replicas} replicas, because too few other lenders have "
                f"{format_size(extent.size_bytes)} free; lend more with `weft node --lend SIZE` on another machine",
                wanted_bytes=region.size_bytes,
                free_bytes=sum(free_bytes.values()),
            )
        for node_id in takers[: max(0, command.replicas - len(holders))]:
            free_bytes[node_id] -= extent.size_bytes
    return (ReplicasChanged(region_id=region.region_id, replicas_wanted=command.replicas, is_default=False),)


def decide_adjust_replicas(view: View, command: AdjustReplicas, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Set the default number of replicas for the pool as it is now, even beyond a quota. A repeat changes nothing."""
    region = view.regions.get(command.region_id)
    if region is None or (replicas := due_replicas(view, region)) == region.replicas_wanted:
        return ()
    return (ReplicasChanged(region_id=region.region_id, replicas_wanted=replicas, is_default=True),)


def apply_replicas_changed(draft: Draft, event: ReplicasChanged) -> None:
    """Set the wanted number. Copies and drops follow from it."""
    region = draft.regions.get(event.region_id)
    assert region is not None, "only an existing region changes"
    changed = msgspec.structs.replace(
        region, replicas_wanted=event.replicas_wanted, has_default_replicas=event.is_default
    )
    put_region(draft, changed)


def apply_extent_copy_planned(draft: Draft, event: ExtentCopyPlanned) -> None:
    """Add a copy to the region, and to what its node should hold."""
    region, extent = _existing(draft, event.region_id, event.index)
    copies = (*region.copies, ExtentCopy(index=event.index, replica=event.replica))
    changed = with_layout(region, region.layout.bands, copies)
    draft.regions.put(region.region_id, changed)
    add_holding(draft, changed, extent, event.replica.node_id)
    touch_holders(draft, changed)


def apply_extent_copy_begun(draft: Draft, event: ExtentCopyBegun) -> None:
    """Have the node fetch the content."""
    region, _ = _existing(draft, event.region_id, event.index)
    copies = tuple(
        msgspec.structs.replace(copy, is_filling=True)
        if (copy.index, copy.replica.node_id) == (event.index, event.node_id)
        else copy
        for copy in region.copies
    )
    changed = fenced(msgspec.structs.replace(region, copies=copies))
    draft.regions.put(region.region_id, changed)
    touch_holders(draft, changed)


def apply_extent_copied(draft: Draft, event: ExtentCopied) -> None:
    """Turn a copy into a replica."""
    region, extent = _existing(draft, event.region_id, event.index)
    copy = copy_at(region, event.index, event.node_id)
    assert copy is not None, "only an existing copy is finished"
    grown = msgspec.structs.replace(extent, replicas=(*extent.replicas, copy.replica))
    bands = tuple(
        msgspec.structs.replace(band, extents=tuple(grown if one.index == event.index else one for one in band.extents))
        for band in region.layout.bands
    )
    changed = with_layout(region, bands, tuple(one for one in region.copies if one != copy))
    draft.regions.put(region.region_id, changed)
    touch_holders(draft, changed)


def apply_extent_replica_dropped(draft: Draft, event: ExtentReplicaDropped) -> None:
    """Remove a replica or a copy, and have its node release the memory."""
    region, extent = _existing(draft, event.region_id, event.index)
    changed = without_replica(region, event.index, event.node_id)
    if copy_at(region, event.index, event.node_id) is None:
        changed = without_filling_copies(draft, changed, event.index)
    draft.regions.put(region.region_id, changed)
    # The node itself must learn of it too, and is no holder of the changed region any more.
    touch_holders(draft, region)
    release_holding(draft, changed, extent, event.node_id)


def _find(view: View, region_id: RegionId, index: int) -> tuple[Region, Extent] | None:
    """A usable region and one of its extents, if it is neither lost nor pending."""
    region = view.regions.get(region_id)
    if region is None or region.state not in USABLE_STATES or index in (*region.lost_extents, *region.pending_extents):
        return None
    extent = next((one for one in region.layout.extents() if one.index == index), None)
    return None if extent is None else (region, extent)


def _copy(view: View, region_id: RegionId, index: int, node_id: NodeId) -> ExtentCopy | None:
    found = _find(view, region_id, index)
    return None if found is None else copy_at(found[0], index, node_id)


def _existing(draft: Draft, region_id: RegionId, index: int) -> tuple[Region, Extent]:
    region = draft.regions.get(region_id)
    assert region is not None, "only an existing region changes"
    return region, next(extent for extent in region.layout.extents() if extent.index == index)
