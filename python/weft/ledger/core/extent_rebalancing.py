"""Decides which extents should move to another node because of where they are read, or to make room. Pure functions.

An extent moves for one of four reasons:

    beside      it is on the machine that it is to relieve, and another one has space
    far         programs read it often, and a node at less than half of the distance has space
    overfull    its node has lent out nearly everything, while another has much space
    uneven      its node has lent out much more than another, as after a restart of one node after the other

It never moves to a machine that it is to relieve. After a move the reason is gone: the next node is the nearer or the
emptier one. So planning again gives nothing.

`weft.ledger.core.extent_replica_plan` decides which extents leave a drained node.
"""

from collections.abc import Callable, Mapping, Set
from functools import partial
from types import MappingProxyType
from typing import Final

import msgspec

from weft.ledger.core.holdings import target_extents
from weft.ledger.core.region import USABLE_STATES, can_lend, mapping_attachments
from weft.ledger.core.relieved_machines import RelievedNodes
from weft.ledger.core.state import View, by_free_memory
from weft.model.attachment import Mode
from weft.model.ids import NodeId, RegionId
from weft.model.node import Node
from weft.model.region import Extent, ExtentHeat, Region

READS_PER_S_MIN: Final = 5.0
"""Extents that are read less often are not worth a copy over the network."""
NEARER_BY: Final = 2.0
"""How many times nearer another node must be, so that noise moves nothing."""
FULL_SHARE: Final = 0.95
ROOMY_SHARE: Final = 0.6
"""An extent moves from a node that is fuller than the first share to one that is emptier than the second."""
UNEVEN_SHARE: Final = 0.25
"""How much fuller one node must be than another before extents move for that alone."""

_TARGETS_MAX: Final = 4
"""The emptiest nodes that are tried as targets. Only those that extents are to relieve are in vain."""
_NONE_RELIEVED: RelievedNodes = MappingProxyType({})

Staying = Set[tuple[RegionId, int]]


class Move(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An extent that should be on another node."""

    region_id: RegionId
    index: int
    source: NodeId
    target: NodeId


def may_rebalance(view: View, region: Region) -> bool:
    """Whether a move of one of the region's extents may begin now.

    A move waits for the writer's next flush, and every flush fails once the writer has changed a page of a lost extent.
    """
    if region.state not in USABLE_STATES or region.copies or region.pending_extents:
        return False
    return not region.lost_extents or all(one.mode is not Mode.EXCLUSIVE for one in mapping_attachments(view, region))


def move_nearer(
    view: View,
    region: Region,
    heat: Mapping[int, ExtentHeat],
    silent: frozenset[NodeId],
    staying: Staying = frozenset(),
    relieved: Set[NodeId] = frozenset(),
) -> Move | None:
    """The move that helps the programs of a region most, or None. Extents in `staying` stay where they are.

    No extent moves to the nodes in `relieved` from another one.
    """
    measured_us, beside = _distances(region, heat), _beside_readers(view, region)
    extents = {extent.index: extent for extent in region.layout.extents() if extent.index not in region.lost_extents}
    for index in sorted(heat, key=lambda index: (-heat[index].reads_per_s, index)):
        extent, measured = extents.get(index), heat[index]
        if (
            extent is None
            or (region.region_id, index) in staying
            or measured.reads_per_s < READS_PER_S_MIN
            or not measured.read_us
        ):
            continue
        source, near_enough_us = extent.primary.node_id, measured.read_us / NEARER_BY
        # A node beside the readers counts as nearest until it is measured, unless the extent is beside them already:
        # it would move from one such node to the other for ever.
        distances = measured_us if source in beside else dict.fromkeys(beside, 0.0) | measured_us
        able = [
            (distances[node.node_id], -node.free_bytes, node.node_id)
            for node_id in distances
            if (node := view.nodes.get(node_id)) is not None
            and (node_id not in relieved or source in relieved)
            and distances[node_id] <= near_enough_us
            # A full node would hand it over again.
            and node.reserved_bytes + extent.size_bytes < FULL_SHARE * node.lend_bytes
            and _can_take(node, extent, silent)
        ]
        if able:
            return Move(region_id=region.region_id, index=index, source=source, target=min(able)[2])
    return None


def move_away(
    view: View, region: Region, relieved: Set[NodeId], silent: frozenset[NodeId], staying: Staying = frozenset()
) -> Move | None:
    """The move of an extent that is on one of the nodes in `relieved`, or None if no other node has space for one."""
    for extent in region.layout.extents():
        sources = [node for replica in extent.replicas if (node := view.nodes.get(replica.node_id)) is not None]
        source = next((node for node in sources if node.node_id in relieved), None)
        if source is None or (region.region_id, extent.index) in staying or extent.index in region.lost_extents:
            continue
        for target in by_free_memory(view):
            if target.free_bytes < extent.size_bytes:
                break
            if (
                target.node_id not in relieved
                and _share(target, extent.size_bytes) < FULL_SHARE
                and _can_take(target, extent, silent)
                and _zones(view, extent, source, target) >= _zones(view, extent)
            ):
                return Move(
                    region_id=region.region_id, index=extent.index, source=source.node_id, target=target.node_id
                )
    return None


def make_room(
    view: View, silent: frozenset[NodeId], staying: Staying = frozenset(), relieved: RelievedNodes = _NONE_RELIEVED
) -> Move | None:
    """The move that relieves the fullest node, or None. Extents in `staying` stay where they are."""
    lenders = _by_fullness(view, silent)
    if not lenders or _share(lenders[0]) < FULL_SHARE:
        return None
    full, emptiest = lenders[0], reversed(lenders[1:][-_TARGETS_MAX:])
    for roomy in emptiest:
        if _share(roomy) > ROOMY_SHARE:
            break
        # The target must not become as full as the source was.
        fits = partial(_stays_below, roomy, ROOMY_SHARE)
        if move := _first_move(view, full, roomy, silent, staying, relieved, fits):
            return move
    return None


def even_out(
    view: View,
    silent: frozenset[NodeId],
    staying: Staying = frozenset(),
    reading: Set[RegionId] = frozenset(),
    relieved: RelievedNodes = _NONE_RELIEVED,
) -> Move | None:
    """The move that makes the lenders more alike, or None. Regions in `reading` stay: theirs go where they are read."""
    lenders = _by_fullness(view, silent)
    if not lenders or _share(lenders[0]) - _share(lenders[-1]) < UNEVEN_SHARE:
        return None
    full, emptiest = lenders[0], reversed(lenders[1:][-_TARGETS_MAX:])
    staying = staying | {
        (held.region.region_id, held.extent.index)
        for held in target_extents(view, full.node_id)
        if held.region.region_id in reading
    }
    for roomy in emptiest:
        if _share(full) - _share(roomy) < UNEVEN_SHARE:
            break
        # Otherwise the next move would take it back.
        fits = partial(_stays_emptier, roomy, full)
        if move := _first_move(view, full, roomy, silent, staying, relieved, fits):
            return move
    return None


def _stays_below(target: Node, share: float, size_bytes: int) -> bool:
    return _share(target, size_bytes) < share


def _stays_emptier(target: Node, source: Node, size_bytes: int) -> bool:
    return _share(target, size_bytes) <= _share(source, -size_bytes)


def _by_fullness(view: View, silent: frozenset[NodeId]) -> list[Node]:
    """The lenders, the fullest first."""
    lenders = [node for node in view.nodes.values() if can_lend(node, silent) and node.lend_bytes and not node.drained]
    return sorted(lenders, key=lambda node: (_share(node), node.node_id), reverse=True)


def _first_move(
    view: View,
    source: Node,
    target: Node,
    silent: frozenset[NodeId],
    staying: Staying,
    relieved: RelievedNodes,
    fits: Callable[[int], bool],
) -> Move | None:
    """A move of the first extent of `source` that `target` can take and whose size `fits`."""
    for held in target_extents(view, source.node_id):
        region, extent = held.region, held.extent
        beside = relieved.get(region.region_id, frozenset())
        is_free = held.copy is None and may_rebalance(view, region)
        if (
            (region.region_id, extent.index) not in staying
            and (target.node_id not in beside or source.node_id in beside)
            and is_free
            and fits(extent.size_bytes)
            and _can_take(target, extent, silent)
            and _zones(view, extent, source, target) >= _zones(view, extent)
        ):
            return Move(region_id=region.region_id, index=extent.index, source=source.node_id, target=target.node_id)
    return None


def _zones(view: View, extent: Extent, source: Node | None = None, target: Node | None = None) -> int:
    """In how many zones an extent's replicas are, also after a move from `source` to `target`."""
    nodes = [view.nodes.get(replica.node_id) for replica in extent.replicas]
    return len({(target if target and node is source else node).zone for node in nodes if node is not None})


def _distances(region: Region, heat: Mapping[int, ExtentHeat]) -> dict[NodeId, float]:
    """The mean time of a read from each node that serves extents of the region, in microseconds."""
    times: dict[NodeId, list[float]] = {}
    for extent in region.layout.extents():
        if (measured := heat.get(extent.index)) is not None and measured.read_us:
            times.setdefault(extent.primary.node_id, []).append(measured.read_us)
    return {node_id: sum(us) / len(us) for node_id, us in times.items()}


def _beside_readers(view: View, region: Region) -> list[NodeId]:
    """The nodes on the machines of the region's programs, whose default name begins with the hostname."""
    attachments = (view.attachments.get(attachment_id) for attachment_id in region.attachment_ids)
    hosts = {attachment.holder.rpartition(":")[0] for attachment in attachments if attachment is not None} - {""}
    return [node.node_id for node in view.nodes.values() if node.machine is not None and node.machine.hostname in hosts]


def _can_take(node: Node, extent: Extent, silent: frozenset[NodeId]) -> bool:
    return (
        can_lend(node, silent)
        and not node.drained
        and node.free_bytes >= extent.size_bytes
        and all(replica.node_id != node.node_id for replica in extent.replicas)
    )


def _share(node: Node, more_bytes: int = 0) -> float:
    return (node.reserved_bytes + more_bytes) / node.lend_bytes
