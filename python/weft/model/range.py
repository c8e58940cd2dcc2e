"""A range: the pagers that share one page directory. The log records its members, and none of its pages."""

from typing import Final, NewType

import msgspec

from weft.model.ids import Incarnation, NodeId

RangeId = NewType("RangeId", str)

MEMBERS_MAX: Final = 64
"""A range's manager keeps the holders of a page in a 64-bit mask."""
RANGES_MAX: Final = 256
"""Ranges of a cluster. Removing a node searches all of them."""


class RangeKey(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What pagers must agree on to share a range."""

    name: str
    size_bytes: int
    total_nodes: int

    @property
    def range_id(self) -> RangeId:
        """The key as one path segment. Different keys have different ids, because the numbers contain no dash."""
        return RangeId(f"{self.name}-{self.size_bytes}-{self.total_nodes}")


class RangeMember(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A pager. `serial` counts the joins of all ranges of the cluster."""

    serial: int
    node_id: NodeId
    incarnation: Incarnation
    host: str
    port: int


class Range(msgspec.Struct, frozen=True, kw_only=True):
    """A range with at least one member, in join order. A node has at most one member in it."""

    key: RangeKey
    members: tuple[RangeMember, ...]

    def member_on(self, node_id: NodeId) -> RangeMember | None:
        """The member that runs on this node."""
        return next((member for member in self.members if member.node_id == node_id), None)
