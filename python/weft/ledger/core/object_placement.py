"""Chooses the nodes that store a new object. `object_repair_plan` chooses those for copies that are missing later."""

from collections.abc import Iterable, Mapping

from weft.ledger.core.hash_ring import FilteredRing, Ring
from weft.ledger.core.object_stores import StoreNode, Stores
from weft.model.ids import NodeId
from weft.model.object import StoredObject


def takers(nodes: Mapping[NodeId, StoreNode], ring: Ring) -> FilteredRing:
    """The ring of the nodes that take copies."""
    return ring.without_all([member for member in ring.names() if not ((node := nodes.get(member)) and node.takes)])


def targets(
    found: StoredObject,
    nodes: Mapping[NodeId, StoreNode],
    ring: Ring | FilteredRing,
    without: Iterable[NodeId] = (),
) -> list[NodeId]:
    """The nodes that should store a new object: the ring's choice among nodes that hold it or have space for it.

    `ring` is the whole ring, or the result of `takers`, which saves work if there are many objects.
    """
    choice = takers(nodes, ring) if isinstance(ring, Ring) else ring
    full = set(Stores.of(nodes).free_space.smaller_than(found.size_bytes)).difference(found.replicas)
    return choice.place(found.object_hash, found.replicas_wanted, full.union(without))


def counted(found: StoredObject, nodes: Mapping[NodeId, StoreNode]) -> list[NodeId]:
    """The nodes whose copies of an object are counted."""
    return [node_id for node_id in found.replicas if (node := nodes.get(node_id)) is not None and node.counts]
