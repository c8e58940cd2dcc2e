"""Gives a usable array more extents as it grows, and new ones in place of those that it has lost.

placed ──every lender has reserved them──► backed
   └──── a lender cannot, or too late ───► lost, and placed again when they are needed
"""

from collections import Counter
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from weft.ledger.core.array_generations import fenced, takes_writers
from weft.ledger.core.array_length import changeable_array, existing_array
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.holdings import (
    change_holdings,
    touch_holders,
    with_bands,
    with_health,
    without_filling_copies,
)
from weft.ledger.core.memory_use import put_region
from weft.ledger.core.quota import check_quota
from weft.ledger.core.region import USABLE_STATES, can_lend, place_stripes, refuse_if_pending, replicas_now
from weft.ledger.core.replica_count import machine_of
from weft.ledger.core.state import Draft, View, by_free_memory
from weft.model.array_rows import LOST_RANGES_MAX, NO_HISTORY, RowRanges, joined, rows_in
from weft.model.commands import PlanRegion, RepairArray, ReserveRows, SettleExtents
from weft.model.constants import COUNT_MAX
from weft.model.errors import CapacityExceeded, RegionNotReady
from weft.model.events import Event, ExtentsBacked, ExtentsLost, ExtentsPlaced, RowsLost
from weft.model.ids import NodeId
from weft.model.node import Node
from weft.model.region import Band, Extent, Region, Replica
from weft.model.sizes import format_size
from weft.model.stripes import STRIPE_BYTES, in_pages, stripes_for

_DOUBLING_STRIPES: Final = 32
_SPARE_PART: Final = 4
"""An array doubles its memory up to so many stripes at a time. Beyond that, it grows by this part of its size."""
_EXTENTS_MAX: Final = 8_192
"""Each grant lists them all."""


def decide_reserve_rows(view: View, command: ReserveRows, context: DecisionContext) -> tuple[Event, ...]:
    """Take the next step towards memory for `size_bytes`. Does nothing while lenders are reserving some."""
    region, _ = existing_array(view, command.name, command.region_id)
    first_lost = region.first_byte_in(region.lost_extents)
    is_due = region.size_bytes <= first_lost < command.size_bytes
    if region.pending_extents or not is_due or not takes_writers(region):
        return ()
    if region.lost_extents:
        return (_replace_lost(view, region, command, context),)
    bands, stripes = region.layout.bands, stripes_for(region.reserved_bytes)
    bytes_max = _allowed_bytes(view, region, command)
    small_bytes = _enlarged(view, region, command, context, bytes_max)
    added = _new_bands(view, region, command, context, bytes_max) if command.size_bytes > stripes * STRIPE_BYTES else ()
    return (ExtentsPlaced(region_id=region.region_id, kept_bands=len(bands), added=added, small_bytes=small_bytes),)


def decide_repair_array(view: View, command: RepairArray, context: DecisionContext) -> tuple[Event, ...]:
    """Replace the lost extents. Their rows stay lost until they are rewritten."""
    name = command.name
    region, _ = changeable_array(view, name, command.region_id, command.row_bytes)
    refuse_if_pending(region)
    if not region.lost_extents:
        return ()
    if len(_lost_rows(region, command.row_bytes)) > LOST_RANGES_MAX:
        message = f"the lost rows of {name!r} are in over {LOST_RANGES_MAX} ranges; copy the others to a new array"
        raise RegionNotReady(message, region=name, state="damaged")
    placed = _replace_lost(view, region, command, context)
    return RowsLost(region_id=region.region_id, row_bytes=command.row_bytes), placed


def decide_settle_extents(view: View, command: SettleExtents, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Confirm the pending extents, or give them up. A late or repeated report changes nothing."""
    region = view.regions.get(command.region_id)
    if region is None or region.state not in USABLE_STATES or not region.pending_extents:
        return ()
    if command.layout_generation != region.layout.generation:
        return ()
    if command.error is None:
        return (ExtentsBacked(region_id=region.region_id),)
    return (ExtentsLost(region_id=region.region_id, indices=region.pending_extents, error=command.error),)


def apply_rows_lost(draft: Draft, event: RowsLost) -> None:
    """Record the rows of the lost extents, and cut the array at its length."""
    region = draft.regions.get(event.region_id)
    assert region is not None, "only an existing region changes"
    assert region.array is not None, "only an array has rows"
    history = replace(region.rows or NO_HISTORY, lost=_lost_rows(region, event.row_bytes)).cut(region.array.rows)
    draft.regions.put(region.region_id, fenced(replace(region, rows=history)))


def apply_extents_placed(draft: Draft, event: ExtentsPlaced) -> None:
    """Change the layout, and ask the lenders for the memory."""
    before = draft.regions.get(event.region_id)
    assert before is not None, "only an existing region changes"
    if event.small_bytes != before.layout.small_bytes:
        # A copy fetches only the pages that the extent had when it began.
        before = without_filling_copies(draft, before, 0)
    new = {extent.index: extent for band in event.added for extent in band.extents}
    new |= {extent.index: extent for extent in event.replaced}

    def placed(extent: Extent) -> Extent:
        extent = replace(new[extent.index], placed=draft.generation) if extent.index in new else extent
        return replace(extent, small_bytes=event.small_bytes) if extent.index == 0 else extent

    bands = (*before.layout.bands[: event.kept_bands], *event.added)
    region = with_bands(before, tuple(replace(band, extents=tuple(map(placed, band.extents))) for band in bands))
    region = replace(region, lost_extents=(), pending_extents=tuple(sorted(new)), error=None)
    put_region(draft, with_health(region))
    change_holdings(draft, before, region)


def apply_extents_backed(draft: Draft, event: ExtentsBacked) -> None:
    """Let clients use the pending extents. Their grants list them as lost, so they are fenced."""
    region = draft.regions.get(event.region_id)
    assert region is not None, "only an existing region changes"
    draft.regions.put(region.region_id, fenced(replace(region, pending_extents=())))
    touch_holders(draft, region)


def _lost_rows(region: Region, row_bytes: int) -> RowRanges:
    assert region.array is not None, "only an array has rows"
    header_bytes, rows = len(region.array.header()), region.array.rows
    in_extents = rows_in(region.layout.bands, frozenset(region.lost_extents), header_bytes, row_bytes, rows)
    return joined((*(region.rows or NO_HISTORY).lost, *in_extents))


def _plan_of(region: Region, command: ReserveRows | RepairArray, stripes: int) -> PlanRegion:
    return PlanRegion(
        name=command.name,
        size_bytes=stripes * STRIPE_BYTES,
        replicas=None if region.has_default_replicas else region.replicas_wanted,
        cut_off=command.cut_off,
        avoided=command.avoided,
    )


def _allowed_bytes(view: View, region: Region, command: ReserveRows) -> int:
    """The most memory that the creator's quota lets an array have. Raises `QuotaExceeded` if the rows do not fit.

    Spare memory takes at most half of what the rows leave, so that other arrays of the user can grow too.
    """
    stays_small = region.layout.small_bytes and command.size_bytes <= STRIPE_BYTES
    needed_bytes = in_pages(command.size_bytes) if stays_small else stripes_for(command.size_bytes) * STRIPE_BYTES
    replicas = None if region.has_default_replicas else region.replicas_wanted
    left_bytes = check_quota(view, region.created_by, needed_bytes - region.reserved_bytes, replicas)
    return COUNT_MAX if left_bytes is None else needed_bytes + left_bytes // 2


def _enlarged(view: View, region: Region, command: ReserveRows, context: DecisionContext, bytes_max: int) -> int:
    """The new `small_bytes` of the first extent, which grows in place."""
    if not (before := region.layout.small_bytes):
        return 0
    after = min(STRIPE_BYTES, max(2 * before if 2 * before <= bytes_max else 0, in_pages(command.size_bytes)))
    holders = (view.nodes.get(replica.node_id) for replica in region.holders())
    if any(node is not None and node.free_bytes < after - before for node in holders):
        # A lender that holds too much moves extents to others. This raises if they have no space either.
        place_stripes(view, _plan_of(region, command, 1), context)
    return after % STRIPE_BYTES


def _new_bands(
    view: View, region: Region, command: ReserveRows, context: DecisionContext, bytes_max: int
) -> tuple[Band, ...]:
    """Bands for the missing stripes, and for as many spare ones as fit."""
    stripes, index = stripes_for(region.reserved_bytes), len(region.layout.extents())
    missing = stripes_for(command.size_bytes) - stripes
    step = max(min(stripes, _DOUBLING_STRIPES), stripes // _SPARE_PART)
    wanted = max(missing, min(step, bytes_max // STRIPE_BYTES - stripes))
    while True:
        try:
            layout, _ = place_stripes(view, _plan_of(region, command, wanted), context)
            break
        except CapacityExceeded:
            if wanted == missing:
                raise
            wanted = max(missing, wanted // 2)
    if index + len(layout.extents()) > _EXTENTS_MAX:
        message = f"array {command.name!r} would have over {_EXTENTS_MAX} extents; copy it to a new array"
        raise CapacityExceeded(message, free_bytes=0)
    return tuple(
        replace(
            band,
            first_stripe=stripes + band.first_stripe,
            extents=tuple(replace(extent, index=index + extent.index) for extent in band.extents),
        )
        for band in layout.bands
    )


def _replace_lost(
    view: View, region: Region, command: ReserveRows | RepairArray, context: DecisionContext
) -> ExtentsPlaced:
    """New lenders for the lost extents. A band without rows is dropped instead, with those after it."""

    def stays(band: Band) -> bool:
        has_rows = band.first_stripe * STRIPE_BYTES < region.size_bytes
        return has_rows or not any(extent.index in region.lost_extents for extent in band.extents)

    kept = list(takewhile(stays, region.layout.bands))
    lost = [extent for band in kept for extent in band.extents if extent.index in region.lost_extents]
    replicas = replicas_now(view, _plan_of(region, command, 0), context)
    lenders = [node for node in by_free_memory(view) if can_lend(node, context.silent | command.cut_off)]
    taken, replaced = Counter[NodeId](), []
    for extent in sorted(lost, key=lambda extent: -extent.size_bytes):
        lenders.sort(key=lambda node: (node.node_id in command.avoided, taken[node.node_id] - node.free_bytes))
        able = [node for node in lenders if node.free_bytes - taken[node.node_id] >= extent.size_bytes]
        # Replicas that are missing are made later, as after any failure.
        chosen = _apart(view, region, able)[:replicas]
        if not chosen:
            raise CapacityExceeded(
                f"no lender has the {format_size(extent.size_bytes)} free that a lost part of {command.name!r} needs; "
                "lend more with `weft node --lend SIZE` on any machine",
                wanted_bytes=extent.size_bytes,
                free_bytes=max((node.free_bytes - taken[node.node_id] for node in lenders), default=0),
            )
        taken.update({replica.node_id: extent.size_bytes for replica in chosen})
        replaced.append(replace(extent, replicas=chosen))
    return ExtentsPlaced(
        region_id=region.region_id,
        kept_bands=len(kept),
        replaced=tuple(replaced),
        small_bytes=region.layout.small_bytes,
    )


def _apart(view: View, region: Region, nodes: list[Node]) -> tuple[Replica, ...]:
    """Replicas on these nodes. The default number counts machines, and a given one nodes."""
    first: dict[object, Replica] = {}
    for node in nodes:
        assert node.incarnation is not None, "only a node that sends heartbeats lends"
        place = machine_of(view, node) if region.has_default_replicas else node.node_id
        first.setdefault(place, Replica(node_id=node.node_id, incarnation=node.incarnation))
    return tuple(first.values())
