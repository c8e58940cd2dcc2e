"""The nodes that lend, in order of falling free memory, so that planning a region need not look at every node.

Derived from the table of nodes when it is first read, and kept up to date from then on.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator, Mapping
from heapq import merge
from typing import Final

from weft.model.ids import NodeId
from weft.model.node import Node
from weft.model.stripes import STRIPE_BYTES

type Place = tuple[int, NodeId]
"""The number of free stripes, negative so that the most come first, and the node."""

_REBUILD_SHARE: Final = 8
"""If more than one node in this many has changed, sorting all of them is cheaper than single insertions."""


class FreeMemory:
    """The merged nodes with free memory. `nodes` is their table; `take_in` comes before each change of it."""

    __slots__ = ("_nodes", "_order")

    def __init__(self, nodes: Mapping[NodeId, Node]) -> None:
        self._nodes = nodes
        self._order: list[Place] | None = None

    def take_in(self, changed: Mapping[NodeId, Node | object]) -> None:
        """Apply a batch's changed rows, which are about to be merged."""
        if self._order is None or not changed:
            return
        if len(changed) * _REBUILD_SHARE > len(self._order):
            self._order = None
            return
        for node_id, row in changed.items():
            old, new = _place(self._nodes.get(node_id)), _place(row)
            if old == new:
                continue
            if old is not None:
                del self._order[bisect_left(self._order, old)]
            if new is not None:
                insort(self._order, new)

    def order(self, changed: Mapping[NodeId, Node | object]) -> Iterator[NodeId]:
        """Yield the nodes with free memory, the most first, ties by id. `changed` are the rows of a draft."""
        if self._order is None:
            self._order = sorted(place for node in self._nodes.values() if (place := _place(node)) is not None)
        merged = (place for place in self._order if place[1] not in changed) if changed else iter(self._order)
        drafted = sorted(place for row in changed.values() if (place := _place(row)) is not None)
        return (node_id for _, node_id in merge(merged, drafted))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FreeMemory) and list(self.order({})) == list(other.order({}))

    __hash__ = None  # type: ignore[assignment]


def _place(row: Node | object | None) -> Place | None:
    """Where a node stands; None if it lends nothing, or is removed."""
    if not isinstance(row, Node) or row.incarnation is None or row.free_bytes < STRIPE_BYTES:
        return None
    return -(row.free_bytes // STRIPE_BYTES), row.node_id
