"""Changes the length of an array, and tracks its lost rows. `array_memory` provides the memory.

`docs/internals/decisions/0052-arrays-grow-through-the-log.md` has the protocol.
"""

from msgspec.structs import replace

from weft.ledger.core.array_generations import fenced, takes_writers
from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.holdings import change_holdings, touch_holders, with_bands, with_health
from weft.ledger.core.memory_use import put_region
from weft.ledger.core.region import mapping_attachments, refuse_if_pending, usable_region
from weft.ledger.core.state import Draft, View
from weft.model.array import ArrayDescription
from weft.model.array_rows import LOST_RANGES_MAX, NO_HISTORY, common, joined, without
from weft.model.commands import ClearRows, ResizeArray, RewriteRows
from weft.model.constants import COUNT_MAX
from weft.model.errors import AttachmentConflict, InvalidField, RegionNotFound, RegionNotReady, RegionSealed
from weft.model.events import ArrayCut, ArrayGrown, Event, RowsRewritten
from weft.model.ids import RegionId, RegionName
from weft.model.region import Region
from weft.model.stripes import stripes_for


def existing_array(view: View, name: RegionName, region_id: RegionId) -> tuple[Region, ArrayDescription]:
    """The usable array of this name, unless another has taken the name."""
    region = usable_region(view, name)
    if region.region_id != region_id:
        raise RegionNotFound(f"array {name!r} was deleted, and its name was reused; open it again", region=name)
    if region.array is None or region.array.descr is None:
        raise RegionNotFound(f"region {name!r} is not an array", region=name)
    return region, region.array


def refuse_if_mapped(view: View, region: Region, name: RegionName) -> None:
    """Raise AttachmentConflict if a program has an array mapped for writing."""
    if not region.sealed and not takes_writers(region):
        holders = [attachment.holder for attachment in mapping_attachments(view, region)]
        raise AttachmentConflict(
            f"array {name!r} is mapped for writing by {', '.join(holders)}; wait until that program detaches it, "
            f"or run `weft region detach {name}` if it has exited",
            region=name,
            holders=holders,
        )


def changeable_array(
    view: View, name: RegionName, region_id: RegionId, row_bytes: int
) -> tuple[Region, ArrayDescription]:
    """An array whose clients can be fenced. The log cannot parse a dtype, so commands give the size of a row."""
    region, array = existing_array(view, name, region_id)
    if region.sealed:
        raise RegionSealed(f"array {name!r} is sealed, and so read-only; call unseal() to change it", region=name)
    refuse_if_mapped(view, region, name)
    if len(array.header()) + array.rows * row_bytes != region.size_bytes:
        raise InvalidField(f"the rows of {name!r} do not have {row_bytes} bytes", field="row_bytes")
    return region, array


def decide_resize_array(view: View, command: ResizeArray, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Set the length. Raises RegionNotReady with the state `growing` or `uncleared` if another step must come first."""
    name = command.name
    region, array = changeable_array(view, name, command.region_id, command.row_bytes)
    rows = array.rows + command.rows if command.appends else command.rows
    size_bytes = _checked_size(name, array, rows, command.row_bytes)
    history, region_id = region.rows or NO_HISTORY, region.region_id
    if rows == array.rows:
        # Only an answer in the log keeps a delayed attempt of this resize from removing later rows.
        kept = ArrayGrown(
            region_id=region_id, first_row=rows, rows=rows, size_bytes=size_bytes, cut_count=history.cut_count
        )
        return () if command.appends else (kept,)
    if region.first_byte_in(region.lost_extents) < region.size_bytes:
        raise RegionNotReady(f"array {name!r} has lost rows; call repair() first", region=name, state="damaged")
    if rows < array.rows:
        refuse_if_pending(region)
        uncleared_rows = max(array.rows, history.uncleared_rows)
        return (ArrayCut(region_id=region_id, rows=rows, size_bytes=size_bytes, uncleared_rows=uncleared_rows),)
    if history.uncleared_rows:
        raise RegionNotReady(f"the removed rows of {name!r} must be zeroed first", region=name, state="uncleared")
    if size_bytes > region.first_byte_in((*region.lost_extents, *region.pending_extents)):
        raise RegionNotReady(f"array {name!r} needs more memory", region=name, state="growing", size_bytes=size_bytes)
    # Until the first cut, clients need not ask for the length.
    first_cut = () if region.rows else (ArrayCut(region_id=region_id, rows=array.rows, size_bytes=region.size_bytes),)
    cut_count = max(1, history.cut_count)
    return (
        *first_cut,
        ArrayGrown(region_id=region_id, first_row=array.rows, rows=rows, size_bytes=size_bytes, cut_count=cut_count),
    )


def decide_clear_rows(view: View, command: ClearRows, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Note that the removed rows are zero. The cut stops others that are still zeroing them."""
    region, array = existing_array(view, command.name, command.region_id)
    history = region.rows or NO_HISTORY
    if history.cut_count != command.cut_count or not history.uncleared_rows or not takes_writers(region):
        return ()
    return (ArrayCut(region_id=region.region_id, rows=array.rows, size_bytes=region.size_bytes),)


def decide_rewrite_rows(view: View, command: RewriteRows, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Note that lost rows were written. After another cut, they may have been lost again."""
    name = command.name
    region, _ = existing_array(view, name, command.region_id)
    history = region.rows or NO_HISTORY
    if history.cut_count != command.cut_count:
        raise RegionNotReady(f"array {name!r} has changed; write the rows again", region=name, state="cut")
    rows = common(history.lost, joined(command.rows))
    if len(without(history.lost, rows)) > LOST_RANGES_MAX:
        message = f"the lost rows of {name!r} would be in over {LOST_RANGES_MAX} ranges; rewrite consecutive rows"
        raise RegionNotReady(message, region=name, state="damaged")
    return (RowsRewritten(region_id=region.region_id, rows=rows),) if rows else ()


def apply_array_cut(draft: Draft, event: ArrayCut) -> None:
    """Set the length, and release the bands beyond it if it has shrunk."""
    before = _existing(draft, event.region_id)
    history = replace((before.rows or NO_HISTORY).cut(event.rows), uncleared_rows=event.uncleared_rows)
    region = replace(_resized(before, event.rows, event.size_bytes), rows=history)
    if event.uncleared_rows:
        stripes = stripes_for(event.size_bytes)
        region = with_bands(region, tuple(band for band in region.layout.bands if band.first_stripe < stripes))
        change_holdings(draft, before, region)
    put_region(draft, with_health(fenced(region)))
    touch_holders(draft, region)


def apply_array_grown(draft: Draft, event: ArrayGrown) -> None:
    """Set the length. The lenders' targets stay as they are."""
    draft.regions.put(event.region_id, _resized(_existing(draft, event.region_id), event.rows, event.size_bytes))


def apply_rows_rewritten(draft: Draft, event: RowsRewritten) -> None:
    """Remove rows from the lost ones."""
    region = _existing(draft, event.region_id)
    assert region.rows is not None, "only lost rows are rewritten"
    history = replace(region.rows, lost=without(region.rows.lost, event.rows))
    draft.regions.put(region.region_id, with_health(replace(region, rows=history)))


def _checked_size(name: RegionName, array: ArrayDescription, rows: int, row_bytes: int) -> int:
    if not array.shape:
        raise InvalidField(f"array {name!r} has no axes, so it cannot be resized", field="rows")
    header_bytes = len(array.header())
    if max(rows, header_bytes + rows * row_bytes) > COUNT_MAX:
        raise InvalidField(f"{rows} rows are too many for {name!r}", field="rows")
    if len(array.with_rows(rows).header()) != header_bytes:
        message = f"the .npy header of {name!r} would take another number of pages; copy it to an array of that length"
        raise InvalidField(message, field="rows")
    return header_bytes + rows * row_bytes


def _resized(region: Region, rows: int, size_bytes: int) -> Region:
    assert region.array is not None, "only an array has rows"
    return replace(region, array=region.array.with_rows(rows), size_bytes=size_bytes)


def _existing(draft: Draft, region_id: RegionId) -> Region:
    region = draft.regions.get(region_id)
    assert region is not None, "only an existing region changes"
    return region
