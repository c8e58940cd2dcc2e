"""Holdings: the region extents that each node holds or should hold.

This file keeps three values about a node's running incarnation consistent: `holdings` (the regions of which it has
extents), `reserved_bytes` (the sum of their sizes), and `generation` (that of the last event that changed what it
should hold). Generations only grow, even when a node leaves and comes back, and when the log is set back to an older
copy (see `TermGenerations`). So a report from an earlier membership is never mistaken for a current one.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable

import msgspec

from weft.ledger.core.array_generations import fenced
from weft.ledger.core.memory_use import put_region
from weft.ledger.core.state import Draft, View
from weft.model.ids import Generation, NodeId, RegionId
from weft.model.region import Band, Extent, ExtentCopy, Layout, Region, RegionState

HELD_STATES = frozenset({RegionState.PLANNED, RegionState.READY, RegionState.DAMAGED})
"""The states in which lenders should hold a region's extents. In the others they release them."""


class AssignedExtent(msgspec.Struct, frozen=True, kw_only=True):
    """One extent that a node should hold. `copy` is set while the node is still making its copy."""

    region: Region
    extent: Extent
    copy: ExtentCopy | None = None


def target_generation(view: View, node_id: NodeId) -> Generation:
    """The version of a node's target: its own extents, and the endpoints of the other nodes.

    Each term gives every node its target anew, because the log may have been set back since the node got the last one.
    """
    node = view.nodes.get(node_id)
    own = node.generation if node is not None else Generation(0)
    return max(own, view.marks.endpoints_generation, view.generations.first)


def holds(view: View, node_id: NodeId, region_id: RegionId) -> bool:
    """Whether a part of a region was planned on the running incarnation of a node."""
    held = view.holdings.get(node_id) or ()
    at = bisect_left(held, region_id)
    return held[at : at + 1] == (region_id,)


def target_extents(view: View, node_id: NodeId, among: Iterable[RegionId] | None = None) -> list[AssignedExtent]:
    """The extents that a node should hold, in order of region and index. By default, those of all regions."""
    wanted: list[AssignedExtent] = []
    region_ids = view.holdings.get(node_id) if among is None else [one for one in among if holds(view, node_id, one)]
    for region_id in region_ids or ():
        region = view.regions.get(region_id)
        if region is None or region.state not in HELD_STATES:
            continue
        wanted.extend(
            AssignedExtent(region=region, extent=extent, copy=copy_at(region, extent.index, node_id))
            for extent in region.held_by(node_id)
            if extent.index not in region.lost_extents
        )
    return wanted


def copy_at(region: Region, index: int, node_id: NodeId) -> ExtentCopy | None:
    """A node's copy of an extent, if it is making one."""
    return next((copy for copy in region.copies if copy.index == index and copy.replica.node_id == node_id), None)


def holders(view: View, region: Region) -> list[NodeId]:
    """The nodes on which a part of the region was planned and that have not restarted since, in order of id."""
    nodes = {replica.node_id for replica in region.holders()}
    return sorted(node_id for node_id in nodes if holds(view, node_id, region.region_id))


def touch(draft: Draft, node_id: NodeId) -> None:
    """Raise a node's generation, because what it should hold has changed."""
    node = draft.nodes.get(node_id)
    if node is not None:
        draft.nodes.put(node_id, msgspec.structs.replace(node, generation=draft.generation))


def mark_endpoints_changed(draft: Draft) -> None:
    """Raise the generation of endpoints, because every node should learn of a changed endpoint."""
    draft.endpoints_generation = draft.generation


def touch_holders(draft: Draft, region: Region) -> None:
    """Raise the generation of every holder of a region."""
    for node_id in holders(draft, region):
        touch(draft, node_id)


def add_holdings(draft: Draft, region: Region) -> None:
    """Add a newly planned region to its lenders' holdings and reserved bytes."""
    for replica in region.layout.lenders():
        _hold(draft, replica.node_id, region.region_id)
        _charge(draft, replica.node_id, sum(extent.size_bytes for extent in region.layout.extents_of(replica.node_id)))


def add_holding(draft: Draft, region: Region, extent: Extent, node_id: NodeId) -> None:
    """Add one more extent of a region to what a node holds."""
    _hold(draft, node_id, region.region_id)
    _charge(draft, node_id, extent.size_bytes)


def release_holding(draft: Draft, changed: Region, extent: Extent, node_id: NodeId) -> None:
    """Remove one extent from what a node holds. `changed` is the region without it."""
    if not holds(draft, node_id, changed.region_id):
        return
    _charge(draft, node_id, -extent.size_bytes)
    if not changed.held_by(node_id):
        _let_go(draft, node_id, changed.region_id)


def release_holdings(draft: Draft, region: Region) -> None:
    """Remove a region from its holders' holdings and reserved bytes."""
    for node_id in holders(draft, region):
        _let_go(draft, node_id, region.region_id)
        _charge(
            draft,
            node_id,
            -sum(extent.size_bytes for extent in region.held_by(node_id) if extent.index not in region.lost_extents),
        )


def change_holdings(draft: Draft, before: Region, after: Region) -> None:
    """Follow a region from one layout to another."""
    region_id, old, new = before.region_id, _held_bytes(before), _held_bytes(after)
    for node_id in sorted({replica.node_id for replica in (*before.holders(), *after.holders())}):
        touch(draft, node_id)
        _charge(draft, node_id, new[node_id] - old[node_id])
        if new[node_id]:
            _hold(draft, node_id, region_id)
        elif holds(draft, node_id, region_id):
            _let_go(draft, node_id, region_id)


def _held_bytes(region: Region) -> Counter[NodeId]:
    extents = {extent.index: extent for extent in region.layout.extents() if extent.index not in region.lost_extents}
    held = Counter[NodeId]()
    for extent in extents.values():
        held.update({replica.node_id: extent.size_bytes for replica in extent.replicas})
    for copy in region.copies:
        held[copy.replica.node_id] += extents[copy.index].size_bytes
    return held


def with_health(region: Region) -> Region:
    """A usable region as ready or damaged. The spare memory of an array can be lost without damage."""
    if region.state not in (RegionState.READY, RegionState.DAMAGED):
        return region
    has_lost_rows = region.rows is not None and bool(region.rows.lost)
    is_damaged = has_lost_rows or region.first_byte_in(region.lost_extents) < region.size_bytes
    return msgspec.structs.replace(region, state=RegionState.DAMAGED if is_damaged else RegionState.READY)


def lose(draft: Draft, region: Region, indices: tuple[int, ...], error: str) -> None:
    """Mark extents as lost, and give up copies of them. A region that was only planned fails instead."""
    fresh = [index for index in indices if index not in region.lost_extents]
    state, failure = region.state, region.error
    if state is RegionState.PLANNED:
        state, failure = RegionState.FAILED, error
    pending = tuple(index for index in region.pending_extents if index not in fresh)
    if pending != region.pending_extents:
        failure = error
    lost = tuple(sorted((*region.lost_extents, *fresh)))
    changed = msgspec.structs.replace(region, state=state, error=failure, lost_extents=lost, pending_extents=pending)
    changed = with_health(changed)
    for extent in region.layout.extents():
        if extent.index in fresh:
            _release_replicas(draft, region, extent)
    for copy in region.copies:
        if copy.index in fresh:
            extent = next(one for one in region.layout.extents() if one.index == copy.index)
            changed = without_replica(changed, copy.index, copy.replica.node_id)
            touch(draft, copy.replica.node_id)
            release_holding(draft, changed, extent, copy.replica.node_id)
    put_region(draft, changed)
    touch_holders(draft, changed)


def without_replica(region: Region, index: int, node_id: NodeId) -> Region:
    """The region without a node's replica or copy of an extent, in a layout of the next generation."""
    bands = tuple(
        msgspec.structs.replace(
            band,
            extents=tuple(_without(extent, node_id) if extent.index == index else extent for extent in band.extents),
        )
        for band in region.layout.bands
    )
    copies = tuple(copy for copy in region.copies if (copy.index, copy.replica.node_id) != (index, node_id))
    return with_layout(region, bands, copies)


def without_filling_copies(draft: Draft, region: Region, index: int) -> Region:
    """An array without the copies that are being filled of an extent that has just lost a replica.

    That replica may be their source. It gets no more writes, and a copy relies on its source for those that it ignores.
    """
    extent = next(one for one in region.layout.extents() if one.index == index)
    for copy in region.copies if region.array is not None else ():
        if copy.index == index and copy.is_filling:
            region = without_replica(region, index, copy.replica.node_id)
            touch(draft, copy.replica.node_id)
            release_holding(draft, region, extent, copy.replica.node_id)
    return region


def with_layout(region: Region, bands: tuple[Band, ...], copies: tuple[ExtentCopy, ...]) -> Region:
    """The region with other replicas or copies, in a layout of the next generation."""
    layout = Layout(generation=Generation(region.layout.generation + 1), bands=bands)
    return fenced(msgspec.structs.replace(region, layout=layout, copies=copies))


def with_bands(region: Region, bands: tuple[Band, ...]) -> Region:
    """An array with fewer, more or other extents."""
    count = sum(len(band.extents) for band in bands)
    changed = with_layout(region, bands, tuple(copy for copy in region.copies if copy.index < count))
    lost = tuple(index for index in region.lost_extents if index < count)
    return msgspec.structs.replace(changed, reserved_bytes=changed.layout.size_bytes, lost_extents=lost)


def _without(extent: Extent, node_id: NodeId) -> Extent:
    return msgspec.structs.replace(
        extent, replicas=tuple(replica for replica in extent.replicas if replica.node_id != node_id)
    )


def lose_holdings(draft: Draft, node_id: NodeId, error: str) -> None:
    """Mark everything as lost that an ended incarnation held. Update or remove the node's row before this."""
    region_ids = draft.holdings.get(node_id)
    if region_ids is None:
        return
    draft.holdings.remove(node_id)
    for region_id in region_ids:
        region = draft.regions.get(region_id)
        assert region is not None, "a holding names an existing region"
        region = _keep_survivors(draft, region, node_id)
        gone = tuple(extent.index for extent in region.layout.extents_of(node_id) if _is_lost(draft, extent))
        lose(draft, region, gone, error)


def _keep_survivors(draft: Draft, region: Region, node_id: NodeId) -> Region:
    """Drop an ended incarnation's replicas of extents that others have, and its copies."""
    survived = [
        extent.index for extent in region.held_by(node_id) if len(extent.replicas) > 1 and not _is_lost(draft, extent)
    ]
    copied = [copy.index for copy in region.copies if copy.replica.node_id == node_id]
    for index in dict.fromkeys((*survived, *copied)):
        region = without_replica(region, index, node_id)
    for index in survived:
        region = without_filling_copies(draft, region, index)
    if survived or copied:
        draft.regions.put(region.region_id, region)
        touch_holders(draft, region)
    return region


def _is_lost(draft: Draft, extent: Extent) -> bool:
    """Whether no replica of an extent is left on the incarnation that it was placed on."""
    for replica in extent.replicas:
        node = draft.nodes.get(replica.node_id)
        if node is not None and node.incarnation == replica.incarnation:
            return False
    return True


def _release_replicas(draft: Draft, region: Region, extent: Extent) -> None:
    """Subtract a lost extent's bytes from the holders that still run."""
    for replica in extent.replicas:
        if holds(draft, replica.node_id, region.region_id):
            _charge(draft, replica.node_id, -extent.size_bytes)


def _hold(draft: Draft, node_id: NodeId, region_id: RegionId) -> None:
    if not holds(draft, node_id, region_id):
        held = draft.holdings.get(node_id) or ()
        at = bisect_left(held, region_id)
        draft.holdings.put(node_id, (*held[:at], region_id, *held[at:]))


def _let_go(draft: Draft, node_id: NodeId, region_id: RegionId) -> None:
    """Remove a region that the node holds."""
    held = draft.holdings.get(node_id) or ()
    at = bisect_left(held, region_id)
    if len(held) > 1:
        draft.holdings.put(node_id, held[:at] + held[at + 1 :])
    else:
        draft.holdings.remove(node_id)


def _charge(draft: Draft, node_id: NodeId, size_bytes: int) -> None:
    node = draft.nodes.get(node_id)
    if node is not None:
        reserved = node.reserved_bytes + size_bytes
        draft.nodes.put(node_id, msgspec.structs.replace(node, reserved_bytes=reserved))
