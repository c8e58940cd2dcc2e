"""Ranges. Pagers exchange pages directly; these routes only tell them who shares a range, and in which order."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.api.fields import IncarnationText, Name, NodeIdNumber, Port, PositiveCount
from weft.api.route import NODE_ERRORS, WRITE_ERRORS, Route
from weft.model.patterns import exact

RangeNameText = Annotated[
    str, Meta(pattern=exact("[A-Za-z0-9_.-]{1,64}", "1 to 64 letters, digits, dots, dashes or underscores"))
]


class JoinRangeBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A pager, and where it listens. Pagers with equal `name`, `size_bytes` and `total_nodes` share a range."""

    name: RangeNameText
    size_bytes: PositiveCount
    total_nodes: PositiveCount
    node_id: NodeIdNumber
    incarnation: IncarnationText
    host: Name
    port: Port


class RangeMemberInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A pager of a range. `is_offline` is the status of its node."""

    serial: int
    node_id: int
    incarnation: str
    host: str
    port: int
    is_offline: bool


class RangeInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The members of a range, ascending by serial. `newest` is the last serial given out in any range."""

    range_id: str
    newest: int
    members: list[RangeMemberInfo]


RANGES: Final[tuple[Route, ...]] = (
    Route(
        operation="join_range",
        method="POST",
        path="/ranges",
        summary="Append a pager to a range, in place of an earlier incarnation on its node.",
        body=JoinRangeBody,
        reply=RangeInfo,
        errors=(*NODE_ERRORS, *WRITE_ERRORS),
    ),
    Route(
        operation="get_range",
        method="GET",
        path="/ranges/{range_id}",
        summary="The members of a range; none if it does not exist.",
        reply=RangeInfo,
    ),
    Route(
        operation="leave_range",
        method="DELETE",
        path="/ranges/{range_id}/members/{serial}",
        summary="Remove a member from a range, if it is still there.",
        reply=RangeInfo,
        errors=WRITE_ERRORS,
    ),
)
