"""Regions: the commands and events of their life cycle.

planned ──all extents backed──► ready ──extents lost──► damaged
planned ──a lender cannot, or too late──► failed
any but deleting ──delete──► deleting ──every live lender has released it──► gone
"""

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final

import msgspec

from weft.ledger.core.array_generations import fenced
from weft.ledger.core.cluster import existing_cluster
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.holdings import add_holdings, holders, holds, lose, release_holdings, touch_holders
from weft.ledger.core.memory_use import put_region
from weft.ledger.core.quota import check_quota
from weft.ledger.core.region_placement import Capacity, as_small, check_space, plan_layout, space_for
from weft.ledger.core.replica_count import count_machines, machine_of
from weft.ledger.core.silent_nodes import is_offline
from weft.ledger.core.state import Draft, View, by_free_memory
from weft.model.array_attributes import attributes_footprint
from weft.model.attachment import Attachment, Closing, Mode
from weft.model.commands import (
    ConfirmRegion,
    DeleteRegion,
    FailRegion,
    FinishRegion,
    LoseExtents,
    PlanRegion,
    SealRegion,
    UnsealRegion,
)
from weft.model.errors import CapacityExceeded, RegionExists, RegionInUse, RegionNotFound, RegionNotReady
from weft.model.events import (
    AttachmentClosed,
    Event,
    ExtentsLost,
    RegionDeletionBegun,
    RegionFailed,
    RegionPlanned,
    RegionReady,
    RegionRemoved,
    RegionSealed,
    RegionUnsealed,
)
from weft.model.ids import Generation, NodeId, RegionName
from weft.model.node import Node, NodeStatus
from weft.model.region import Layout, Region, RegionState, Replica
from weft.model.stripes import REGION_LENDERS_MAX, SMALL_BYTES_MAX, STRIPE_BYTES, in_pages, stripes_for

REGION_NAMES_MAX: Final = 65_536
"""Regions in a cluster: as many as the coordinator can list well."""

_PREFERRED, _AVOIDED, _BESIDE = range(3)
"""The order in which a region uses lenders."""

_RegionEvent = (
    RegionReady | RegionFailed | ExtentsLost | RegionSealed | RegionUnsealed | RegionDeletionBegun | RegionRemoved
)


USABLE_STATES = frozenset({RegionState.READY, RegionState.DAMAGED})
"""The states in which a region can be attached and sealed."""


def existing_region(view: View, name: RegionName) -> Region:
    """The region with this name. Raises `ClusterNotFound` or `RegionNotFound`."""
    region_id = view.region_ids.get(name)
    region = view.regions.get(region_id) if region_id is not None else None
    if region is None:
        existing_cluster(view)
        raise RegionNotFound(f"no region {name!r} exists", region=name)
    return region


def usable_region(view: View, name: RegionName) -> Region:
    """The region with this name, if it can be attached. Raises `RegionNotReady` otherwise."""
    region = existing_region(view, name)
    if region.state in USABLE_STATES:
        return region
    reason = f": {region.error}" if region.error else ""
    raise RegionNotReady(f"region {name!r} is {region.state}{reason}", region=name, state=str(region.state))


def refuse_if_pending(region: Region) -> None:
    """Raise `RegionNotReady` while an array waits for lenders. Its layout will change again, under any mapping."""
    if region.pending_extents:
        name = region.alias or region.name
        raise RegionNotReady(f"array {name!r} is getting more memory; try again", region=name, state="growing")


def mapping_attachments(view: View, region: Region) -> list[Attachment]:
    """The attachments that map a region, oldest first. A `shared` one only keeps it from being deleted."""
    found = (view.attachments.get(attachment_id) for attachment_id in region.attachment_ids)
    return [attachment for attachment in found if attachment is not None and attachment.mode is not Mode.SHARED]


def living_holders(view: View, region: Region, silent: frozenset[NodeId]) -> list[NodeId]:
    """The holders of a region that are neither silent nor offline."""
    return [node_id for node_id in holders(view, region) if node_id not in silent and not is_offline(view, node_id)]


def can_lend(node: Node, silent: frozenset[NodeId]) -> bool:
    """Whether regions may be planned on a node: it sends heartbeats, is online and was heard lately."""
    return node.incarnation is not None and node.status is NodeStatus.ONLINE and node.node_id not in silent


def is_on(node: Node, hostname: str | None) -> bool:
    """Whether a node is on the machine of this host name."""
    return node.machine is not None and node.machine.hostname == hostname


def decide_plan_region(view: View, command: PlanRegion, context: DecisionContext) -> tuple[Event, ...]:
    """Plan a region. Refuses it if there is no space for all of it, in the pool or in its creator's quota."""
    existing_cluster(view)
    if (taken := view.region_ids.get(command.name)) is not None:
        region = view.regions.get(taken)
        assert region is not None, "a name leads to a region"
        raise RegionExists(
            f"region {command.name!r} already exists and is {region.state}",
            region=command.name,
            state=str(region.state),
        )
    if len(view.regions) >= REGION_NAMES_MAX:
        raise CapacityExceeded(f"the cluster can have at most {REGION_NAMES_MAX} regions; delete some", free_bytes=0)
    size_bytes = in_pages(command.size_bytes) if _is_small(command) else stripes_for(command.size_bytes) * STRIPE_BYTES
    check_quota(view, context.actor, size_bytes, command.replicas)
    layout, replicas = place_stripes(view, command, context)
    if _is_small(command):
        layout = as_small(layout, command.size_bytes)
    return (
        RegionPlanned(
            region_id=context.region_id(view.regions),
            name=command.name,
            size_bytes=command.size_bytes,
            reserved_bytes=layout.size_bytes,
            layout=layout,
            at_ms=context.now_ms,
            replicas_wanted=replicas,
            has_default_replicas=command.replicas is None,
            temporary=command.temporary,
            array=command.array,
            created_by=context.actor,
        ),
    )


def replicas_now(view: View, command: PlanRegion, context: DecisionContext) -> int:
    """How many replicas new extents get."""
    # A machine that others cannot reach counts, so that the region is refused and does not silently get one copy.
    lenders = (node for node in view.nodes.values() if can_lend(node, context.silent))
    return command.replicas or max(1, count_machines(view, lenders))


def place_stripes(view: View, command: PlanRegion, context: DecisionContext) -> tuple[Layout, int]:
    """A layout for the size of a plan, and its number of replicas. Raises `CapacityExceeded`."""
    replicas = replicas_now(view, command, context)
    chosen = _choose_lenders(view, command, replicas, context.silent | command.cut_off)
    return plan_layout(chosen, check_space(command, replicas, chosen), Generation(1), replicas), replicas


def _choose_lenders(view: View, command: PlanRegion, replicas: int, unusable: frozenset[NodeId]) -> list[Capacity]:
    """The lenders with the most space.

    Avoided lenders only add what the others have no space for, and after them those on the borrower's machine.
    """
    lenders_max = command.lenders_max or REGION_LENDERS_MAX
    is_default_pair = command.replicas is None and replicas > 1
    if is_default_pair:
        lenders_max = max(lenders_max, replicas)

    def rank(node: Node) -> int:
        is_beside = command.borrower is not None and is_on(node, command.borrower)
        return _BESIDE if is_beside else _AVOIDED if node.node_id in command.avoided else _PREFERRED

    def choose(*ranks: int) -> list[Capacity]:
        able = (node for node in _with_space(view, command) if can_lend(node, unusable) and rank(node) in ranks)
        spaces = map(_space, islice(_one_per_machine(view, able) if is_default_pair else able, lenders_max))
        # A lender's stripes are divided among the replicas, and a small extent needs less than one.
        return [one._replace(stripes=max(one.stripes, replicas)) if _is_small(command) else one for one in spaces]

    def missing(free_space: list[Capacity]) -> int:
        return stripes_for(command.size_bytes) - space_for(free_space, replicas)

    chosen = choose(_PREFERRED)
    if (missing_stripes := missing(chosen)) <= 0:
        return chosen
    # Replicas need partners of their own size, so a lender that adds a little would add nothing.
    if replicas == 1:
        for space in (*choose(_AVOIDED), *choose(_BESIDE)):
            share = min(space.stripes, missing_stripes)
            missing_stripes -= share
            chosen.append(space._replace(stripes=share))
        chosen = sorted((space for space in chosen if space.stripes), key=lambda space: -space.stripes)
        if len(chosen) <= lenders_max:
            return chosen
    chosen = choose(_PREFERRED, _AVOIDED)
    return chosen if missing(chosen) <= 0 else choose(_PREFERRED, _AVOIDED, _BESIDE)


def _is_small(command: PlanRegion) -> bool:
    return command.array is not None and command.size_bytes <= SMALL_BYTES_MAX


def _with_space(view: View, command: PlanRegion) -> Iterator[Node]:
    """The nodes that have space for an extent of a plan, those with the most first."""
    yield from by_free_memory(view)
    if _is_small(command):
        fitting = (
            node for node in view.nodes.values() if in_pages(command.size_bytes) <= node.free_bytes < STRIPE_BYTES
        )
        yield from sorted(fitting, key=lambda node: node.node_id)


def _one_per_machine(view: View, nodes: Iterable[Node]) -> Iterator[Node]:
    seen = set()
    for node in nodes:
        if (machine := machine_of(view, node)) not in seen:
            seen.add(machine)
            yield node


def decide_confirm_region(view: View, command: ConfirmRegion, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Mark a planned region as ready. A late or repeated report changes nothing."""
    region = view.regions.get(command.region_id)
    if region is None or region.state is not RegionState.PLANNED:
        return ()
    return (RegionReady(region_id=region.region_id),)


def decide_fail_region(view: View, command: FailRegion, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Mark a planned region as failed. A region that was ready loses extents instead."""
    region = view.regions.get(command.region_id)
    if region is None or region.state is not RegionState.PLANNED:
        return ()
    return (RegionFailed(region_id=region.region_id, error=command.error),)


def decide_lose_extents(view: View, command: LoseExtents, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Mark extents as lost that this incarnation of the lender held. Others are ignored."""
    region = view.regions.get(command.region_id)
    if region is None or region.state not in USABLE_STATES:
        return ()
    holder = Replica(node_id=command.node_id, incarnation=command.incarnation)
    indices = tuple(
        extent.index
        for extent in region.layout.extents()
        if extent.index in command.indices
        and holder in extent.replicas
        and extent.index not in region.lost_extents
        and holds(view, command.node_id, region.region_id)
    )
    return (ExtentsLost(region_id=region.region_id, indices=indices, error=command.error),) if indices else ()


def decide_seal_region(view: View, command: SealRegion, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Seal a region, if no attachment can write to it. Sealing it again changes nothing."""
    region = usable_region(view, command.name)
    if region.sealed:
        return ()
    refuse_if_pending(region)
    writers = [
        attachment.holder
        for attachment_id in region.attachment_ids
        if (attachment := view.attachments.get(attachment_id)) is not None and attachment.mode is Mode.EXCLUSIVE
    ]
    if writers:
        raise RegionInUse(
            f"region {command.name!r} is attached for writing by {', '.join(writers)}; detach it, then seal",
            region=command.name,
            holders=writers,
        )
    return (RegionSealed(region_id=region.region_id),)


def decide_unseal_region(view: View, command: UnsealRegion, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Unseal a region that no program reads. Unsealing it again changes nothing."""
    region = usable_region(view, command.name)
    if not region.sealed:
        return ()
    readers = [attachment.holder for attachment in mapping_attachments(view, region)]
    if readers:
        raise RegionInUse(
            f"region {command.name!r} is attached for reading by {', '.join(readers)}; detach it, then unseal",
            region=command.name,
            holders=readers,
        )
    return (RegionUnsealed(region_id=region.region_id),)


def decide_delete_region(view: View, command: DeleteRegion, context: DecisionContext) -> tuple[Event, ...]:
    """Begin to delete a region. One with open attachments needs `force`. Deleting it again changes nothing."""
    region = existing_region(view, command.name)
    if region.state is RegionState.DELETING or (command.if_temporary and not region.temporary):
        return ()
    if (mapping := mapping_attachments(view, region)) and not command.force:
        raise RegionInUse(
            f"region {command.name!r} has {len(mapping)} open attachments; call detach() on them, which keeps their "
            "writes, or wait until their programs exit",
            region=command.name,
            attachments=[attachment.attachment_id for attachment in mapping],
        )
    events: list[Event] = [
        AttachmentClosed(attachment_id=attachment_id, reason=Closing.REGION_DELETED)
        for attachment_id in region.attachment_ids
    ]
    return (*events, *begin_deletion(view, region, context))


def begin_deletion(view: View, region: Region, context: DecisionContext) -> tuple[Event, ...]:
    """Begin to delete a region without attachments. If no lender is alive, nothing has to be waited for."""
    begun = RegionDeletionBegun(region_id=region.region_id)
    if living_holders(view, region, context.silent):
        return (begun,)
    return (begun, RegionRemoved(region_id=region.region_id))


def decide_finish_region(view: View, command: FinishRegion, context: DecisionContext) -> tuple[Event, ...]:
    """Remove a region once every live lender has released it."""
    region = view.regions.get(command.region_id)
    if region is None or region.state is not RegionState.DELETING:
        return ()
    if set(living_holders(view, region, context.silent)) - set(command.released):
        return ()
    return (RegionRemoved(region_id=region.region_id),)


def apply_region_planned(draft: Draft, event: RegionPlanned) -> None:
    """Add the region, and reserve its memory at the lenders."""
    region = Region(
        region_id=event.region_id,
        name=event.name,
        size_bytes=event.size_bytes,
        reserved_bytes=event.reserved_bytes,
        state=RegionState.PLANNED,
        generation=Generation(0),
        floor=Generation(1),
        sealed=False,
        layout=event.layout,
        attachment_ids=(),
        lost_extents=(),
        error=None,
        created_at_ms=event.at_ms,
        created_by=event.created_by,
        replicas_wanted=event.replicas_wanted,
        has_default_replicas=event.has_default_replicas,
        temporary=event.temporary,
        array=event.array,
    )
    put_region(draft, region)
    draft.region_ids.put(event.name, event.region_id)
    add_holdings(draft, region)
    touch_holders(draft, region)


def apply_region_ready(draft: Draft, event: RegionReady) -> None:
    """Mark the region as ready. Its lenders hold their extents already, so their targets stay."""
    draft.regions.put(event.region_id, msgspec.structs.replace(_row(draft, event), state=RegionState.READY))


def apply_region_failed(draft: Draft, event: RegionFailed) -> None:
    """Mark the region as failed, and have its lenders release their extents."""
    region = msgspec.structs.replace(_row(draft, event), state=RegionState.FAILED, error=event.error)
    put_region(draft, region)
    touch_holders(draft, region)


def apply_extents_lost(draft: Draft, event: ExtentsLost) -> None:
    """Mark extents of the region as lost."""
    lose(draft, _row(draft, event), event.indices, event.error)


def apply_region_sealed(draft: Draft, event: RegionSealed) -> None:
    """Mark the region as sealed: it can no longer be written."""
    region = msgspec.structs.replace(fenced(_row(draft, event)), sealed=True)
    draft.regions.put(event.region_id, region)
    if region.array is not None:
        touch_holders(draft, region)


def apply_region_unsealed(draft: Draft, event: RegionUnsealed) -> None:
    """Mark the region as writable again."""
    region = msgspec.structs.replace(_row(draft, event), sealed=False)
    if region.array is not None:
        region = msgspec.structs.replace(region, floor=Generation(max(region.floor, region.generation) + 1))
        touch_holders(draft, region)
    draft.regions.put(event.region_id, region)


def apply_region_deletion_begun(draft: Draft, event: RegionDeletionBegun) -> None:
    """Mark the region as being deleted, and have its lenders release it."""
    if (alias := _row(draft, event).alias) is not None:
        draft.region_ids.remove(alias)
    region = msgspec.structs.replace(_row(draft, event), state=RegionState.DELETING, alias=None)
    put_region(draft, region)
    touch_holders(draft, region)


def apply_region_removed(draft: Draft, event: RegionRemoved) -> None:
    """Remove the region, and free its name and its lenders' memory."""
    region = _row(draft, event)
    release_holdings(draft, region)
    draft.region_ids.remove(region.name)
    draft.regions.remove(region.region_id)
    draft.attributes_footprint -= attributes_footprint(region.attributes)


def _row(draft: Draft, event: _RegionEvent) -> Region:
    region = draft.regions.get(event.region_id)
    assert region is not None, "only an existing region changes"
    return region


def _space(node: Node) -> Capacity:
    assert node.incarnation is not None, "only a node that sends heartbeats lends"
    replica = Replica(node_id=node.node_id, incarnation=node.incarnation)
    return Capacity(replica=replica, stripes=node.free_bytes // STRIPE_BYTES, zone=node.zone)
