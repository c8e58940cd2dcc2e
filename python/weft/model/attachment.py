"""An attachment: one process's mapping of a region, and what it may do there.

read        the region is sealed; any number
exclusive   one reader and writer, of a region that is not sealed
private     the region is sealed; writes stay in the mapping
shared      maps nothing, and keeps a temporary array from being deleted; other regions do not support it
"""

from enum import IntFlag, StrEnum
from typing import Final

import msgspec

from weft.model.ids import AttachmentId, Generation, RegionId

LOCAL_BYTES_MIN: Final = 8 << 20
"""The least that an attachment may keep in local memory."""


class Mode(StrEnum):
    """How a region is attached."""

    READ = "read"
    EXCLUSIVE = "exclusive"
    PRIVATE = "private"
    SHARED = "shared"


class Right(IntFlag):
    """What a grant allows at a lender. With `FORWARD`, the lender passes what is written on to the other replicas."""

    READ = 1
    WRITE = 2
    FORWARD = 4


class Closing(StrEnum):
    """Why an attachment ended."""

    DETACHED = "detached"
    LAPSED = "lapsed"
    TAKEN_OVER = "taken_over"
    UNCONFIRMED = "unconfirmed"
    REGION_DELETED = "region_deleted"


class Attachment(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An open attachment. Closed ones are removed from the state."""

    attachment_id: AttachmentId
    region_id: RegionId
    mode: Mode
    holder: str
    generation: Generation
    opened_at_ms: int


def rights_of(mode: Mode) -> Right:
    """The rights that a mode needs at the lenders. Only an exclusive attachment writes there."""
    return Right.READ | Right.WRITE if mode is Mode.EXCLUSIVE else Right.READ
