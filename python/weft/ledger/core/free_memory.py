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

type SortKey = tuple[int, NodeId]
"""The number of free stripes, negative so that the most come first, and the node."""

_REBUILD_SHARE: Final = 8
"""If more than one node in this many has changed, sorting all of them is cheaper than single insertions."""


class FreeMemory:
    """The merged nodes with free memory. `nodes` is their table; `take_in` comes before each change of it."""

    __slots__ = ("_nodes", "_order")

    def __init__(self, nodes: Mapping[NodeId, Node]) -> None:
        self._nodes = nodes
        self._order: list[SortKey] | None = None

    def take_in(self, changed: Mapping[NodeId, Node | object]) -> None:
        """Apply a batch's changed rows, which are about to be merged."""
        if self._order is None or not changed:
            return
        if len(changed) * _REBUILD_SHARE > len(self._order):
            self._order = None
            return
        for node_id, row in changed.items():
            old, new = _sort_key(self._nodes.get(node_id)), _sort_key(row)
            if old == new:
                continue
            if old is not None:
                del self._order[bisect_left(self._order, old)]
            if new is not None:
                insort(self._order, new)

    def order(self, changed: Mapping[NodeId, Node | object]) -> Iterator[NodeId]:
        """Yield the nodes with free memory, the most first, ties by id. `changed` are the rows of a draft."""
        if self._order is None:
            self._order = sorted(sort_key for node in self._nodes.values() if (sort_key := _sort_key(node)) is not None)
        merged = (sort_key for sort_key in self._order if sort_key[1] not in changed) if changed else iter(self._order)
        drafted = sorted(sort_key for row in changed.values() if (sort_key := _sort_key(row)) is not None)
        return (node_id for _, node_id in merge(merged, drafted))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FreeMemory) and list(self.order({})) == list(other.order({}))

    __hash__ = None  # type: ignore[assignment]


def _sort_key(row: Node | object | None) -> SortKey | None:
    """Where a node stands; None if it lends nothing, or is removed."""
    if not isinstance(row, Node) or row.incarnation is None or row.free_bytes < STRIPE_BYTES:
        return None
    return -(row.free_bytes // STRIPE_BYTES), row.node_id
