"""The types of ids, and the functions that parse them.

Ids are parsed once, where they enter the process. So a `NodeId` is always well formed, because only `parse_node_id`
makes one. The types are `NewType`s, which cost nothing at run time: an id is a plain string or number in tables and in
the log.
"""

import re
from typing import Final, NamedTuple, NewType

from weft.model.errors import InvalidField

NodeId = NewType("NodeId", str)
RegionId = NewType("RegionId", str)
RegionName = NewType("RegionName", str)
AttachmentId = NewType("AttachmentId", str)
PlacementId = NewType("PlacementId", str)
RequestId = NewType("RequestId", str)
ClusterId = NewType("ClusterId", bytes)
Incarnation = NewType("Incarnation", int)
Generation = NewType("Generation", int)
Position = NewType("Position", int)
Term = NewType("Term", int)

CLUSTER_ID_BYTES: Final = 16
INTEGER_ID_MAX: Final = 2**63 - 1

_NODE_ID = re.compile(r"[A-Za-z0-9_.-]{1,256}")
_REQUEST_ID = re.compile(r"[A-Za-z0-9_.:-]{1,128}")
_ATTACHMENT_ID = re.compile(r"a[0-9a-f]{16}")
_PLACEMENT_ID = re.compile(r"p[0-9a-f]{16}")
_INCARNATION = re.compile(r"[0-9a-f]{16}")
_CANONICAL_INTEGER = re.compile(r"0|[1-9][0-9]{0,18}")
_REGION_NAME = re.compile(r"(?=.{1,128}\Z)[A-Za-z0-9_.-]+(/[A-Za-z0-9_.-]+)*")


class Cause(NamedTuple):
    """The request that a command comes from. `named` means that the caller chose the id and may repeat the request."""

    request_id: RequestId
    named: bool = False
    actor: str | None = None


def parse_node_id(value: str | int, field: str = "node_id") -> NodeId:
    """Parse a node id. The integer n is the id "n", so that 0 in a body and "0" in a path are the same node."""
    if isinstance(value, int):
        if not 0 <= value <= INTEGER_ID_MAX:
            raise InvalidField("a numeric node id must be 0 to 2^63 - 1", field=field)
        return NodeId(str(value))
    if _NODE_ID.fullmatch(value) is None:
        raise InvalidField("a node id must be 1 to 256 letters, digits, dots, dashes or underscores", field=field)
    refuse_dot_segment(value, field)
    return NodeId(value)


def refuse_dot_segment(name: str, field: str = "name") -> None:
    """Refuse a new name that HTTP clients and proxies would remove from the path of a URL."""
    if name in (".", ".."):
        raise InvalidField(f"{name!r} cannot be a name, because no URL could address it; choose another", field=field)


def format_node_id(node_id: NodeId) -> str | int:
    """The id as the cluster API writes it: an integer if it looks like one, and text otherwise."""
    if _CANONICAL_INTEGER.fullmatch(node_id) is not None and (number := int(node_id)) <= INTEGER_ID_MAX:
        return number
    return node_id


def parse_attachment_id(value: str) -> AttachmentId:
    """Parse an attachment id."""
    if _ATTACHMENT_ID.fullmatch(value) is None:
        raise InvalidField("an attachment id must be 'a' and 16 lower-case hex digits", field="attachment_id")
    return AttachmentId(value)


def parse_placement_id(value: str) -> PlacementId:
    """Parse a placement id."""
    if _PLACEMENT_ID.fullmatch(value) is None:
        raise InvalidField("a placement id must be 'p' and 16 lower-case hex digits", field="placement_id")
    return PlacementId(value)


def parse_request_id(value: str) -> RequestId:
    """Parse the id that a caller gave to a request, by which a repeat is recognised."""
    if _REQUEST_ID.fullmatch(value) is None:
        raise InvalidField(
            "a request id must be 1 to 128 letters, digits, dots, dashes, colons or underscores",
            field="Weft-Request-Id",
        )
    return RequestId(value)


def parse_incarnation(value: str) -> Incarnation:
    """Parse the id of one run of a node's process. Zero is refused, because it means "none yet" on the wire."""
    if _INCARNATION.fullmatch(value) is None or (number := int(value, 16)) == 0:
        raise InvalidField("an incarnation must be 16 lower-case hex digits, not all zero", field="incarnation")
    return Incarnation(number)


def format_incarnation(incarnation: Incarnation) -> str:
    """An incarnation as 16 hex digits for JSON, because many JSON readers round 64-bit numbers."""
    return f"{incarnation:016x}"


def mint_region_id(rng: int) -> RegionId:
    """A region id from 64 random bits."""
    return RegionId(f"r{rng:016x}")


def mint_placement_id(rng: int) -> PlacementId:
    """A placement id from 64 random bits."""
    return PlacementId(f"p{rng:016x}")


def mint_attachment_id(rng: int) -> AttachmentId:
    """An attachment id from 64 random bits."""
    return AttachmentId(f"a{rng:016x}")


def parse_region_name(value: str, field: str = "name", noun: str = "region") -> RegionName:
    """Parse the name of a region, or of what has names of the same form."""
    if _REGION_NAME.fullmatch(value) is None:
        raise InvalidField(
            f"a {noun} name must be 1 to 128 letters, digits, dots, dashes or underscores, with slashes between parts",
            field=field,
        )
    return RegionName(value)
