"""The field types of all bodies, with their limits, so that invalid values are refused while decoding."""

from datetime import UTC, datetime
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from weft.model.constants import COUNT_MAX, ERROR_LENGTH_MAX, WAIT_MS_MAX
from weft.model.ids import INTEGER_ID_MAX
from weft.model.patterns import exact

TEXT_LENGTH_MAX: Final = 256
"""Letters in a name or an address. DNS names have at most 253 characters."""


Count = Annotated[int, Meta(ge=0, le=COUNT_MAX)]
Mebibytes = Annotated[int, Meta(ge=0, le=COUNT_MAX >> 20)]
"""Bounded so that the same amount in bytes is a valid `Count`, because other APIs show bytes."""
PositiveCount = Annotated[int, Meta(ge=1, le=COUNT_MAX)]
Share = Annotated[float, Meta(ge=0, le=1)]
Quantity = Annotated[float, Meta(ge=0, le=COUNT_MAX)]
Text = Annotated[str, Meta(max_length=TEXT_LENGTH_MAX)]
Name = Annotated[str, Meta(min_length=1, max_length=TEXT_LENGTH_MAX)]
Sentence = Annotated[str, Meta(max_length=ERROR_LENGTH_MAX)]
NodeIdText = Annotated[
    str, Meta(pattern=exact("[A-Za-z0-9_.-]{1,256}", "1 to 256 letters, digits, dots, dashes or underscores"))
]
NodeIdNumber = Annotated[int, Meta(ge=0, le=INTEGER_ID_MAX)]
RegionIdText = Annotated[str, Meta(pattern=exact("r[0-9a-f]{16}", "'r' and 16 lower-case hex digits"))]
RegionNameText = Annotated[
    str,
    Meta(
        max_length=128,
        pattern=exact(
            "[A-Za-z0-9_.-]+(/[A-Za-z0-9_.-]+)*",
            "1 to 128 letters, digits, dots, dashes or underscores, with slashes between parts",
        ),
    ),
]
AttachmentIdText = Annotated[str, Meta(pattern=exact("a[0-9a-f]{16}", "'a' and 16 lower-case hex digits"))]
PlacementIdText = Annotated[str, Meta(pattern=exact("p[0-9a-f]{16}", "'p' and 16 lower-case hex digits"))]
RequestIdText = Annotated[
    str,
    Meta(pattern=exact("[A-Za-z0-9_.:-]{1,128}", "1 to 128 letters, digits, dots, colons, dashes or underscores")),
]
IncarnationText = Annotated[str, Meta(pattern=exact("(?!0{16})[0-9a-f]{16}", "16 lower-case hex digits, not all zero"))]
ObjectHashText = Annotated[
    str,
    Meta(pattern=exact("[A-Za-z0-9_.:-]{1,128}", "1 to 128 letters, digits, dots, colons, dashes or underscores")),
]
WaitMs = Annotated[int, Meta(ge=0, le=WAIT_MS_MAX)]
Port = Annotated[int, Meta(ge=1, le=65_535)]


def iso_time(at_ms: int) -> str:
    """Format a time as ISO 8601 in UTC, with milliseconds."""
    return datetime.fromtimestamp(at_ms / 1_000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def copy_fields[Kind: msgspec.Struct](source: msgspec.Struct, kind: type[Kind], /, **others: Any) -> Kind:
    """Make a struct of type `kind` from the fields of `source`. `others` are fields that the source does not have.

    A field that is in neither raises an error, even if it has a default, so that no given value is silently replaced by
    a default.
    """
    given = {name: getattr(source, name) for name in kind.__struct_fields__ if name not in others}
    return kind(**given, **others)
