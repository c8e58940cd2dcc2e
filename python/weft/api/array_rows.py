"""Changes of an array's length, and its repair. Unknown fields are refused."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.api.fields import Count, RegionIdText
from weft.api.nodes import Done
from weft.api.route import REGION_ERRORS, WRITE_ERRORS, Route
from weft.model import errors

MEMORY_WAIT_MS: Final = 10_000
"""How long a request waits for lenders to reserve memory. After that, it is refused with the state `growing`."""
REWRITTEN_RANGES_MAX: Final = 2_048


class ResizeBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The new length of the array with this id, or with `appends` how many rows to add.

    With a `Weft-Request-Id`, `seen_position` is a `Weft-Position` from before the first attempt, and the same in all
    attempts. If it is too old to recognize a repeat, the request is refused with ANSWER_FORGOTTEN.
    """

    region_id: RegionIdText
    row_bytes: Count
    rows: Count
    appends: bool = False
    seen_position: Count = 0


class Resized(msgspec.Struct, frozen=True, kw_only=True):
    """The rows from `first_row` up to `rows` are new since cut `cut_count`. Grants need at least `generation`."""

    first_row: int
    rows: int
    cut_count: int
    generation: int


class ClearedBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The rows that were removed up to this cut are zero."""

    region_id: RegionIdText
    cut_count: Count


class RepairBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The array to repair, and the size of its rows."""

    region_id: RegionIdText
    row_bytes: Count


class RewrittenBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The starts and ends of lost rows that were written whole after this cut."""

    region_id: RegionIdText
    cut_count: Count
    rows: Annotated[list[tuple[Count, Count]], Meta(max_length=REWRITTEN_RANGES_MAX)]


_ERRORS: Final = (*REGION_ERRORS, errors.RegionNotReady, *WRITE_ERRORS)
_CHANGE_ERRORS: Final = (*_ERRORS, errors.RegionSealed, errors.AttachmentConflict, errors.CapacityExceeded)

ARRAY_ROWS: Final[tuple[Route, ...]] = (
    Route(
        operation="resize_array",
        method="POST",
        path="/regions/{name}/rows",
        summary="Set an array's length, or atomically take rows at its end. The caller then tells the lenders.",
        body=ResizeBody,
        reply=Resized,
        takes_ms=MEMORY_WAIT_MS,
        errors=(*_CHANGE_ERRORS, errors.QuotaExceeded, errors.AnswerForgotten),
    ),
    Route(
        operation="report_cleared_rows",
        method="POST",
        path="/regions/{name}/cleared",
        summary="Report that an array's removed rows were zeroed, so that it may grow again.",
        body=ClearedBody,
        reply=Done,
        errors=_ERRORS,
    ),
    Route(
        operation="repair_array",
        method="POST",
        path="/regions/{name}/repair",
        summary="Replace an array's lost extents. Their rows stay lost until they are rewritten.",
        body=RepairBody,
        reply=Done,
        takes_ms=MEMORY_WAIT_MS,
        errors=_CHANGE_ERRORS,
    ),
    Route(
        operation="report_rewritten_rows",
        method="POST",
        path="/regions/{name}/rewritten",
        summary="Report that lost rows of a repaired array were rewritten.",
        body=RewrittenBody,
        reply=Done,
        errors=_ERRORS,
    ),
)
