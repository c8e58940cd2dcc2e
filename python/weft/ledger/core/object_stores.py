"""The nodes' object stores as planning sees them, with an index by free space.

For every object with too few copies, planning asks whether another node has space for it. The index answers that from
the node with the most space that has no copy, without a scan over all nodes.
"""

from bisect import bisect_left, insort
from collections.abc import Collection, Iterator, Mapping
from typing import Any

import msgspec

from weft.model.ids import NodeId


class StoreNode(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A node's object store. Offline nodes have none here.

    `counts`: its copies are counted. `takes`: it may get copies, and has confirmed the ones recorded for it. `gives`:
    it can be copied from. A node without Weft's object store may still count, for copies that were marked by hand.
    """

    zone: str
    free_bytes: int = 0
    counts: bool = True
    takes: bool = False
    gives: bool = False


class FreeSpace:
    """The nodes that take copies, sorted by free space."""

    def __init__(self, free_space: list[tuple[int, NodeId]]) -> None:
        self._free_space = free_space

    def __len__(self) -> int:
        return len(self._free_space)

    def copy(self) -> "FreeSpace":
        """A copy that can be changed independently."""
        return FreeSpace(self._free_space.copy())

    def add(self, node_id: NodeId, free_bytes: int) -> None:
        insort(self._free_space, (free_bytes, node_id))

    def remove(self, node_id: NodeId, free_bytes: int) -> None:
        """Remove a node, which had this much space."""
        del self._free_space[bisect_left(self._free_space, (free_bytes, node_id))]

    def largest(self, but: Collection[NodeId] = ()) -> int:
        """The most space on any node except these; -1 if there is no other."""
        return next((free_bytes for free_bytes, node_id in reversed(self._free_space) if node_id not in but), -1)

    def total(self) -> int:
        """The space on all of them together."""
        return sum(free_bytes for free_bytes, _ in self._free_space)

    def smaller_than(self, size_bytes: int) -> list[NodeId]:
        """The nodes with less space than this."""
        return [node_id for _, node_id in self._free_space[: bisect_left(self._free_space, (size_bytes,))]]

    def at_rank(self, rank: int) -> int:
        """The space of the node at this rank, 0 being the one with the most; -1 if there are not so many."""
        return self._free_space[-1 - rank][0] if rank < len(self._free_space) else -1


class Stores(Mapping[NodeId, StoreNode]):
    """The stores of all online nodes. `put` keeps the index by space up to date."""

    def __init__(self, nodes: Mapping[NodeId, StoreNode] | None = None) -> None:
        self._nodes = dict(nodes or {})
        self.free_space = FreeSpace(
            sorted((node.free_bytes, node_id) for node_id, node in self._nodes.items() if node.takes)
        )

    @classmethod
    def of(cls, nodes: Mapping[NodeId, StoreNode]) -> "Stores":
        """Make `Stores` from a mapping; returns the same object if it is one already."""
        return nodes if isinstance(nodes, Stores) else cls(nodes)

    def __getitem__(self, node_id: NodeId) -> StoreNode:
        return self._nodes[node_id]

    def __contains__(self, node_id: object) -> bool:
        return node_id in self._nodes

    def __iter__(self) -> Iterator[NodeId]:
        return iter(self._nodes)

    def __len__(self) -> int:
        return len(self._nodes)

    def get(self, node_id: NodeId, default: Any = None, /) -> Any:
        """The node, or None."""
        return self._nodes.get(node_id, default)

    def put(self, node_id: NodeId, node: StoreNode | None) -> None:
        """Set a node's current store; None removes it."""
        before = self._nodes.pop(node_id, None)
        if before is not None and before.takes:
            self.free_space.remove(node_id, before.free_bytes)
        if node is not None:
            self._nodes[node_id] = node
            if node.takes:
                self.free_space.add(node_id, node.free_bytes)
