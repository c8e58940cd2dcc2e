"""Decides which replicas of extents to make, move and give up. Pure functions.

A region with the default number of replicas first follows the number of machines. Then, for each extent:

    1. a replica on a node that is offline is given up if another one has all that was flushed, or the node has lost it
    2. a copy takes its next step: it fetches its content once it has memory and every writer writes to it too, and
       becomes a replica once it has the content. One that has not begun is given up if it is not needed any more
    3. an extent with fewer good replicas than wanted gets a copy on another node
    4. an extent with more replicas than wanted gives one up, once every program uses the newest layout. One must be
       left that still has the flushed content if the writer ends without another flush, on a node that is known to live

A replica is good unless its node is drained or lends nothing any more. A node that is about to leave lends nothing, so
its extents move too. From a node that lends less than it holds, only as many move as make up the difference. If nothing
is due, the list is empty, and planning again gives the same.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Set
from functools import cached_property
from itertools import takewhile
from types import MappingProxyType
from typing import Final

import msgspec

from weft.ledger.core.departures import Departures
from weft.ledger.core.extent_rebalancing import Move
from weft.ledger.core.holdings import target_extents
from weft.ledger.core.lender_reports import LenderReport
from weft.ledger.core.region import USABLE_STATES, can_lend, mapping_attachments
from weft.ledger.core.relieved_machines import RelievedNodes
from weft.ledger.core.replica_count import due_replicas, machine_of
from weft.ledger.core.state import View
from weft.model.attachment import Mode
from weft.model.commands import AdjustReplicas, BeginExtentCopy, Command, DropReplica, FinishExtentCopy, PlanExtentCopy
from weft.model.ids import AttachmentId, Generation, NodeId, RegionId
from weft.model.node import Node, NodeStatus
from weft.model.region import Extent, ExtentCopy, Region, Replica

EXTENT_COPIES_MAX: Final = 16
"""Copies of extents in the making at once: enough to use several machines, few enough to leave them time for work."""
EXTENT_COPIES_PER_NODE_MAX: Final = 2
"""The same for each node."""
_URGENT_COPIES_MAX: Final = 64
"""The first copy of an extent whose several replicas are all about to go does not wait for others. That happens when
an office shuts its machines down."""

_NOT_BUSY: Mapping[NodeId, int] = MappingProxyType({})


class Seen(msgspec.Struct, frozen=True, kw_only=True):
    """What nodes and programs last reported. None of it is in the log.

    These are the silent nodes, the nodes' reports, and the generation of the layout that each open attachment uses.
    `paused` are extents of which a replica or copy was just given up, so that the next copy waits a little, and
    `failed_at` names the nodes of those. `moves` are extents that should be on another node. `stuck` are regions whose
    copies have waited long for a program to use the newest layout. `relieved` are the nodes that take extents of each
    region last, and before them come the `avoided` ones.
    """

    silent: frozenset[NodeId] = frozenset()
    reports: Mapping[NodeId, LenderReport] = {}
    layouts: Mapping[AttachmentId, Generation] = {}
    paused: Set[tuple[RegionId, int]] = frozenset()
    failed_at: Mapping[tuple[RegionId, int], NodeId] = {}
    moves: Mapping[tuple[RegionId, int], Move] = {}
    stuck: Set[RegionId] = frozenset()
    relieved: RelievedNodes = {}
    avoided: Set[NodeId] = frozenset()
    departures: Departures = Departures()


class _Takers:
    """The nodes that can take extents, and the extents that they should take from nodes which hold too much."""

    def __init__(self, view: View, silent: frozenset[NodeId]) -> None:
        self._view = view
        self._silent = silent
        self._excess: dict[NodeId, set[tuple[RegionId, int]]] = {}

    @cached_property
    def by_space(self) -> list[Node]:
        """Those with the most space first. They are looked for once, and only if an extent needs one."""
        able = [node for node in self._view.nodes.values() if can_lend(node, self._silent) and not node.drained]
        return sorted(able, key=lambda node: (-node.free_bytes, node.node_id))

    def is_excess(self, region: Region, extent: Extent, replica: Replica) -> bool:
        """Whether a replica should move because its node lends less than it holds."""
        if not (excess_bytes := _excess_bytes(self._view, replica)):
            return False
        if replica.node_id not in self._excess:
            self._excess[replica.node_id] = self._choose_excess(replica.node_id, excess_bytes)
        return (region.region_id, extent.index) in self._excess[replica.node_id]

    def _choose_excess(self, node_id: NodeId, excess_bytes: int) -> set[tuple[RegionId, int]]:
        """The extents that are moving already, then the fewest others that have space elsewhere."""
        chosen, movable = set(), []
        for held in target_extents(self._view, node_id):
            region, extent = held.region, held.extent
            if held.copy is not None or region.state not in USABLE_STATES:
                continue
            is_copied = len(extent.replicas) > region.replicas_wanted
            if is_copied or any(copy.index == extent.index for copy in region.copies):
                chosen.add((region.region_id, extent.index))
                excess_bytes -= extent.size_bytes
            elif _taker(self._view, region, extent, self):
                movable.append((extent.size_bytes, region.region_id, extent.index))
        movable.sort()
        while excess_bytes > 0 and movable:
            # The smallest that is enough, or else the largest.
            size_bytes, region_id, index = movable.pop(min(bisect_left(movable, (excess_bytes,)), len(movable) - 1))
            chosen.add((region_id, index))
            excess_bytes -= size_bytes
        return chosen


def is_at_rest(view: View, region: Region) -> bool:
    """Whether nothing can be due for a region: every extent has the wanted number of replicas, all on good nodes."""
    if region.state not in USABLE_STATES or region.copies:
        return region.state not in USABLE_STATES
    return due_replicas(view, region) == region.replicas_wanted and all(
        len(extent.replicas) == region.replicas_wanted
        and all(_is_good(view, replica) and not _excess_bytes(view, replica) for replica in extent.replicas)
        for extent in region.layout.extents()
        if extent.index not in region.lost_extents
    )


def keeps_replicas(node: Node) -> bool:
    """Whether all replicas on a node may stay there."""
    is_staying = node.status is not NodeStatus.OFFLINE and not node.drained
    return is_staying and node.lend_bytes > 0 and node.reserved_bytes <= node.lend_bytes


class HeldMemory(msgspec.Struct, frozen=True, kw_only=True):
    """The region memory of a node: extents, bytes, how many can move or are copied, and those without another replica.

    `alone` counts the extents without another replica, for each region by name: they are lost if the node ends now.
    """

    extents: int
    size_bytes: int
    movable: int
    copied: int
    alone: Mapping[str, int]


def held_memory(view: View, node_id: NodeId, silent: frozenset[NodeId], departures: Departures) -> HeldMemory:
    """The region memory that a node holds, and how much of it the cluster could move elsewhere."""
    takers = _Takers(view, silent)
    extents = size_bytes = movable = copied = 0
    alone: Counter[str] = Counter()
    for held in target_extents(view, node_id):
        if held.copy is not None:
            continue
        extents += 1
        size_bytes += held.extent.size_bytes
        if held.region.state not in USABLE_STATES:
            # The region is being created. A drain waits until it has failed, or is ready and can move.
            movable += 1
            continue
        others = [one for one in held.extent.replicas if one.node_id != node_id and _is_good(view, one)]
        others = [one for one in others if one.node_id not in silent]
        is_alone = not any(departures.is_confirmed(node_id, one.node_id) for one in others)
        if is_alone:
            alone[held.region.name] += 1
        is_being_copied = any(copy.index == held.extent.index for copy in held.region.copies)
        is_copied = len(others) >= due_replicas(view, held.region)
        copied += is_copied
        is_in_doubt = is_alone and bool(others)
        if is_being_copied or is_copied or is_in_doubt or _taker(view, held.region, held.extent, takers):
            movable += 1
    return HeldMemory(extents=extents, size_bytes=size_bytes, movable=movable, copied=copied, alone=alone)


def due(view: View, regions: list[Region], busy: Counter[NodeId], seen: Seen) -> list[Command]:
    """The commands that are due for these regions.

    Copies are limited in total and for each node, and `busy` counts those that each node is making.
    """
    commands: list[Command] = []
    takers = _Takers(view, seen.silent)
    for region in regions:
        if region.state not in USABLE_STATES:
            continue
        if due_replicas(view, region) != region.replicas_wanted:
            commands.append(AdjustReplicas(region_id=region.region_id))
            continue
        for extent in region.layout.extents():
            if extent.index in region.lost_extents or extent.index in region.pending_extents:
                continue
            commands += _due_for(view, region, extent, seen, busy, takers)
    return commands


def _due_for(
    view: View, region: Region, extent: Extent, seen: Seen, busy: Counter[NodeId], takers: _Takers
) -> Iterator[Command]:
    there = [replica for replica in extent.replicas if _is_there(view, replica)]
    is_kept = any(_keeps_flushed_content(region, extent, replica, seen) for replica in there)
    for replica in extent.replicas if len(there) > 0 else ():
        if replica not in there:
            if is_kept or not _may_return(view, replica):
                yield _drop(region, extent, replica.node_id, "its node is offline")
        elif (error := _failure(region, extent, replica, seen)) is not None and len(there) > 1:
            there.remove(replica)
            yield _drop(region, extent, replica.node_id, error)
    move = seen.moves.get((region.region_id, extent.index))
    good = [
        replica
        for replica in there
        if _is_good(view, replica) and not _leaves(replica, move) and not takers.is_excess(region, extent, replica)
    ]
    copies = [copy for copy in region.copies if copy.index == extent.index]
    for copy in copies:
        if len(good) >= region.replicas_wanted and not copy.is_filling:
            yield _drop(region, extent, copy.replica.node_id, "it is not needed any more")
        elif (
            _is_there(view, copy.replica) and not _is_good(view, copy.replica) and not _has_content(region, copy, seen)
        ):
            # Its machine may be about to sleep. Writers and other copies would wait until it counts as offline.
            yield _drop(region, extent, copy.replica.node_id, "its node lends nothing any more")
        elif (command := _next_step(view, region, copy, seen)) is not None:
            yield command
        elif not there and not copy.is_filling:
            yield _drop(region, extent, copy.replica.node_id, "no node with its content is online")
    is_paused = (region.region_id, extent.index) in seen.paused or region.region_id in seen.stuck
    is_short = len(good) + len(copies) < region.replicas_wanted
    is_urgent = region.replicas_wanted > 1 and not copies and not any(_is_good(view, replica) for replica in there)
    if there and is_short and not is_paused and busy.total() < (_URGENT_COPIES_MAX if is_urgent else EXTENT_COPIES_MAX):
        taker = _taker(view, region, extent, takers, busy, seen)
        if move is not None and len(good) == len(there) - 1 and any(_leaves(replica, move) for replica in there):
            taker = view.nodes.get(move.target)
            if taker is not None and machine_of(view, taker) in _barred_machines(view, region, good):
                taker = None
        if taker is not None and taker.incarnation is not None and _may_copy(region, extent, taker, seen):
            busy[taker.node_id] += 1
            replica = Replica(node_id=taker.node_id, incarnation=taker.incarnation)
            yield PlanExtentCopy(region_id=region.region_id, index=extent.index, replica=replica)
    if len(there) > region.replicas_wanted and not copies and _use_newest_layout(_mappers(view, region), region, seen):
        # Those on draining nodes go first, then the newest.
        surplus = min(there, key=lambda replica: (replica in good, -extent.replicas.index(replica)))
        staying = (one for one in there if one != surplus and _is_known_to_live(one, surplus.node_id, seen))
        if any(_keeps_flushed_content(region, extent, replica, seen) for replica in staying):
            yield _drop(region, extent, surplus.node_id, "another node has taken its place")


def _is_known_to_live(replica: Replica, leaving: NodeId, seen: Seen) -> bool:
    return replica.node_id not in seen.silent and seen.departures.is_confirmed(leaving, replica.node_id)


def _failure(region: Region, extent: Extent, replica: Replica, seen: Seen) -> str | None:
    """Why a replica is of no use any more, according to its node."""
    report = seen.reports.get(replica.node_id)
    if report is None or report.incarnation != replica.incarnation:
        return None
    return report.failed.get((region.region_id, extent.index))


def _keeps_flushed_content(region: Region, extent: Extent, replica: Replica, seen: Seen) -> bool:
    """Whether a replica still has what was flushed if the region's writer ends without another flush."""
    report, extent_key = seen.reports.get(replica.node_id), (region.region_id, extent.index)
    if report is None or report.incarnation != replica.incarnation:
        return False  # It may say otherwise when it reports.
    return extent_key in report.ready and extent_key not in report.provisional


def _may_copy(region: Region, extent: Extent, node: Node, seen: Seen) -> bool:
    """Whether a node has reported that it has nothing left of an earlier copy of an extent, which may be stale."""
    report, extent_key = seen.reports.get(node.node_id), (region.region_id, extent.index)
    if report is None or report.incarnation != node.incarnation:
        return False
    return not any(extent_key in known for known in (report.ready, report.reserved, report.failed))


def _next_step(view: View, region: Region, copy: ExtentCopy, seen: Seen) -> Command | None:
    """The next step of a copy, or None while it has to wait."""
    node_id, extent_key = copy.replica.node_id, (region.region_id, copy.index)
    if not _is_there(view, copy.replica):
        return DropReplica(region_id=region.region_id, index=copy.index, node_id=node_id, reason="its node is offline")
    report = seen.reports.get(node_id)
    if report is None or report.incarnation != copy.replica.incarnation:
        return None
    if (error := report.failed.get(extent_key)) is not None:
        return DropReplica(region_id=region.region_id, index=copy.index, node_id=node_id, reason=error)
    if copy.is_filling:
        done = extent_key in report.ready
        return FinishExtentCopy(region_id=region.region_id, index=copy.index, node_id=node_id) if done else None
    if extent_key in report.ready:
        reason = "its node still has earlier content, or is of a version that cannot copy extents"
        return DropReplica(region_id=region.region_id, index=copy.index, node_id=node_id, reason=reason)
    if extent_key in report.reserved and _use_newest_layout(_writers(view, region), region, seen):
        return BeginExtentCopy(region_id=region.region_id, index=copy.index, node_id=node_id)
    return None


def _has_content(region: Region, copy: ExtentCopy, seen: Seen) -> bool:
    """Whether a copy's node reports that it has fetched everything."""
    report = seen.reports.get(copy.replica.node_id)
    return copy.is_filling and report is not None and (region.region_id, copy.index) in report.ready


def _mappers(view: View, region: Region) -> list[AttachmentId]:
    """The attachments that read or write a region."""
    return [attachment.attachment_id for attachment in mapping_attachments(view, region)]


def _writers(view: View, region: Region) -> list[AttachmentId]:
    """The attachments that write to a region."""
    return [
        attachment_id
        for attachment_id in region.attachment_ids
        if (attachment := view.attachments.get(attachment_id)) is not None and attachment.mode is Mode.EXCLUSIVE
    ]


def _use_newest_layout(attachment_ids: Iterable[AttachmentId], region: Region, seen: Seen) -> bool:
    """Whether these attachments use the region's newest layout and no older one."""
    return all(
        seen.layouts.get(attachment_id, Generation(0)) >= region.layout.generation for attachment_id in attachment_ids
    )


def _taker(
    view: View,
    region: Region,
    extent: Extent,
    takers: _Takers,
    busy: Mapping[NodeId, int] = _NOT_BUSY,
    seen: Seen | None = None,
) -> Node | None:
    """The node for another replica: not the one that just failed, in a zone of its own, and with the most space."""
    holders = [view.nodes.get(replica.node_id) for replica in extent.replicas]
    zones = {node.zone for node in holders if node is not None and not node.drained}
    taken = {replica.node_id for replica in extent.replicas} | {
        copy.replica.node_id for copy in region.copies if copy.index == extent.index
    }
    failed_at = None if seen is None else seen.failed_at.get((region.region_id, extent.index))
    relieved = frozenset[NodeId]() if seen is None else seen.relieved.get(region.region_id, frozenset())
    avoided = frozenset[NodeId]() if seen is None else seen.avoided
    staying = (one for one in extent.replicas if _is_good(view, one) and not _excess_bytes(view, one))
    barred = _barred_machines(view, region, staying)
    able = [
        node
        for node in takewhile(lambda node: node.free_bytes >= extent.size_bytes, takers.by_space)
        if node.node_id not in taken
        and machine_of(view, node) not in barred
        and busy.get(node.node_id, 0) < EXTENT_COPIES_PER_NODE_MAX
        and (seen is None or _may_copy(region, extent, node, seen))
    ]
    return min(
        able,
        key=lambda node: (
            node.node_id == failed_at,
            node.node_id in relieved,
            node.zone in zones,
            node.node_id in avoided,
            -node.free_bytes,
            node.node_id,
        ),
        default=None,
    )


def _barred_machines(view: View, region: Region, staying: Iterable[Replica]) -> set[tuple[str, str]]:
    """The machines that get no further replica of an extent. Only a number that a program gave counts nodes instead."""
    if not region.has_default_replicas or region.replicas_wanted == 1:
        return set()
    nodes = (view.nodes.get(replica.node_id) for replica in staying)
    return {machine_of(view, node) for node in nodes if node is not None}


def _is_there(view: View, replica: Replica) -> bool:
    """Whether a replica's node still runs the incarnation that holds it, as far as the log says."""
    node = view.nodes.get(replica.node_id)
    return node is not None and node.incarnation == replica.incarnation and node.status is not NodeStatus.OFFLINE


def _may_return(view: View, replica: Replica) -> bool:
    """Whether a node that is offline may still have what it held."""
    node = view.nodes.get(replica.node_id)
    return node is not None and node.incarnation == replica.incarnation


def _leaves(replica: Replica, move: Move | None) -> bool:
    return move is not None and replica.node_id == move.source


def _is_good(view: View, replica: Replica) -> bool:
    """Whether a replica may stay where it is."""
    node = view.nodes.get(replica.node_id)
    return _is_there(view, replica) and node is not None and not node.drained and node.lend_bytes > 0


def _excess_bytes(view: View, replica: Replica) -> int:
    """How much more a replica's node holds than it lends."""
    node = view.nodes.get(replica.node_id)
    return 0 if node is None else max(0, node.reserved_bytes - node.lend_bytes)


def _drop(region: Region, extent: Extent, node_id: NodeId, reason: str) -> DropReplica:
    return DropReplica(region_id=region.region_id, index=extent.index, node_id=node_id, reason=reason)
