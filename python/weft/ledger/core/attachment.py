"""Attachments: the right of a process to use a region, and the generation that fences off earlier holders.

An attachment gets the next generation of its region. Lenders refuse requests of a generation below the region's
floor: the generation of the oldest open attachment, or of the next one if none is open. The floor never falls, so the
holder of a closed attachment stays shut out, however late its requests arrive.

The exception: readers of a sealed array share a generation, as its floor stays until it is unsealed. So lenders confirm
only the first reader. Otherwise N hosts that open one shared value would wake N lenders N times.

What if the log was set back to an older copy? Lenders may then know attachments of a region that the log does not. So
the first attachment in a new term begins above all that an earlier term can have given out.
"""

from typing import Final

import msgspec

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.holdings import touch_holders
from weft.ledger.core.region import (
    begin_deletion,
    existing_region,
    mapping_attachments,
    refuse_if_pending,
    usable_region,
)
from weft.ledger.core.state import Draft, View
from weft.model.attachment import Attachment, Closing, Mode
from weft.model.commands import CloseAttachment, OpenAttachment
from weft.model.errors import (
    AttachmentConflict,
    AttachmentNotFound,
    NotYet,
    RegionNotReady,
    RegionNotSealed,
    RegionSealed,
)
from weft.model.events import AttachmentClosed, AttachmentOpened, Event
from weft.model.ids import AttachmentId, Generation, RegionName
from weft.model.region import Region

ATTACHMENTS_MAX: Final = 4_096
"""Attachments of one region at once."""


def existing_attachment(view: View, name: RegionName, attachment_id: AttachmentId) -> tuple[Region, Attachment]:
    """A region and its open attachment. Raises `RegionNotFound` or `AttachmentNotFound`."""
    region = existing_region(view, name)
    attachment = view.attachments.get(attachment_id)
    if attachment is None or attachment.region_id != region.region_id:
        raise AttachmentNotFound(
            f"region {name!r} has no open attachment {attachment_id}; it was closed, taken over or expired",
            region=name,
            attachment_id=attachment_id,
        )
    return region, attachment


def decide_open_attachment(view: View, command: OpenAttachment, context: DecisionContext) -> tuple[Event, ...]:
    """Open an attachment. Reading needs a sealed region; writing needs an unsealed one without other attachments."""
    if command.mode is Mode.SHARED and existing_region(view, command.region).array is None:
        raise NotYet("only arrays have shared attachments; use exclusive, or seal the region and read")
    region = usable_region(view, command.region)
    if command.mode is not Mode.SHARED:
        _refuse_incomplete_array(region)
    if command.mode is Mode.EXCLUSIVE:
        closed = _close_others(view, region, command)
    else:
        closed = []
        if not region.sealed and command.mode is not Mode.SHARED:
            raise RegionNotSealed(
                f"region {region.name!r} is not sealed; seal it before attaching it to {command.mode}",
                region=region.name,
            )
        if len(region.attachment_ids) >= ATTACHMENTS_MAX:
            raise AttachmentConflict(
                f"region {region.name!r} has {ATTACHMENTS_MAX} attachments, the maximum",
                region=region.name,
                holders=[],
            )
    opened = AttachmentOpened(
        attachment_id=context.attachment_id(view.attachments),
        region_id=region.region_id,
        mode=command.mode,
        holder=command.holder,
        generation=Generation(0) if command.mode is Mode.SHARED else _next_generation(view, region),
        at_ms=context.now_ms,
    )
    return (*closed, opened)


def _refuse_incomplete_array(region: Region) -> None:
    """A mapping would show the lost rows of a repaired array as zeros."""
    refuse_if_pending(region)
    if region.rows is not None and region.rows.lost:
        name = region.alias or region.name
        message = f"array {name!r} has lost rows, so it cannot be mapped; assign to those that `lost_rows` lists"
        raise RegionNotReady(message, region=name, state="damaged")


def decide_close_attachment(view: View, command: CloseAttachment, context: DecisionContext) -> tuple[Event, ...]:
    """Close an open attachment. A temporary region is deleted with its last one."""
    region, attachment = existing_attachment(view, command.region, command.attachment_id)
    closed = AttachmentClosed(attachment_id=attachment.attachment_id, reason=command.reason)
    # An unconfirmed attachment was never used, and its program tries again.
    if not region.temporary or len(region.attachment_ids) > 1 or command.reason is Closing.UNCONFIRMED:
        return (closed,)
    return (closed, *begin_deletion(view, region, context))


def apply_attachment_opened(draft: Draft, event: AttachmentOpened) -> None:
    """Add the attachment, and have the region's lenders learn its generation."""
    attachment = Attachment(
        attachment_id=event.attachment_id,
        region_id=event.region_id,
        mode=event.mode,
        holder=event.holder,
        generation=event.generation,
        opened_at_ms=event.at_ms,
    )
    draft.attachments.put(event.attachment_id, attachment)
    region = draft.regions.get(event.region_id)
    assert region is not None, "an attachment is opened on an existing region"
    _set_attachments(
        draft, region, (*region.attachment_ids, event.attachment_id), max(region.generation, event.generation)
    )


def apply_attachment_closed(draft: Draft, event: AttachmentClosed) -> None:
    """Remove the attachment, and have the lenders refuse its grant."""
    attachment = draft.attachments.get(event.attachment_id)
    assert attachment is not None, "only an open attachment is closed"
    region = draft.regions.get(attachment.region_id)
    assert region is not None, "an attachment belongs to an existing region"
    draft.attachments.remove(event.attachment_id)
    remaining = tuple(other for other in region.attachment_ids if other != event.attachment_id)
    _set_attachments(draft, region, remaining, region.generation)


def _next_generation(view: View, region: Region) -> Generation:
    """The generation of a region's next attachment. A region that is new in this term counts from 1."""
    begin = Generation(0) if view.generations.has_begun(region.created_at_ms) else view.generations.first
    if region.array is not None and region.sealed and region.generation >= max(region.floor, begin):
        return region.generation
    # Writers of an array have grants of its floor.
    newest = region.generation if region.array is None else max(region.generation, region.floor)
    return Generation(max(newest + 1, begin))


def _close_others(view: View, region: Region, command: OpenAttachment) -> list[Event]:
    """The events that close the attachments that an exclusive one excludes. Raises if they may not be closed."""
    if region.sealed:
        raise RegionSealed(
            f"region {region.name!r} is sealed; attach it as read, or as private for copy-on-write", region=region.name
        )
    others = mapping_attachments(view, region)
    if others and not command.takeover:
        names = [attachment.holder for attachment in others]
        raise AttachmentConflict(
            f"region {region.name!r} is attached by {', '.join(names)}; `memory.detach()` there releases it and keeps "
            f"its writes; only if that program has exited, release it with `weft region detach {region.name}`",
            region=region.name,
            holders=names,
        )
    return [AttachmentClosed(attachment_id=other.attachment_id, reason=Closing.TAKEN_OVER) for other in others]


def _set_attachments(
    draft: Draft, region: Region, attachment_ids: tuple[AttachmentId, ...], generation: Generation
) -> None:
    """Set the region's attachments and update its floor. Ids are in order of opening, so the first is the oldest."""
    changed = msgspec.structs.replace(region, attachment_ids=attachment_ids, generation=generation)
    floor = _floor(draft, changed)
    changed = msgspec.structs.replace(changed, floor=floor)
    draft.regions.put(region.region_id, changed)
    if generation != region.generation or floor != region.floor:
        touch_holders(draft, changed)


def _floor(view: View, region: Region) -> Generation:
    """The floor of a region whose attachments have changed. That of an array changes only for an exclusive one."""
    if region.array is not None and region.sealed:
        return region.floor
    if mapping := mapping_attachments(view, region):
        return mapping[0].generation
    return Generation(max(region.generation + 1, 0 if region.array is None else region.floor))
