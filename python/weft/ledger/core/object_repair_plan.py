"""Plans which copies of objects to make and which to delete.

    counted     copies on nodes that are neither offline nor draining
    wanted      the number of copies that the object was registered with
    able        counted copies, and nodes that could take one: heard lately, with a complete list and enough space

An object is under-replicated if counted < min(wanted, able). An object without a readable copy is absent: it is listed,
and never planned for, because there is nothing to copy from. If an object has more confirmed copies than wanted, the
ones that the ring ranks last are deleted. A deleted object is deleted on every node that can be reached.

`plan` is a pure function of the registered objects, the nodes and a budget. The same input gives the same plan, so a
plan that is late, lost or carried out twice does no harm: a copy in progress is in the next plan too, a finished copy
is in no later one, and when everything is done the plan is empty.
"""

from collections.abc import Collection, Iterable, Mapping
from enum import StrEnum
from typing import Final, Protocol

import msgspec

from weft.ledger.core.hash_ring import FilteredRing, Ring, RingNode
from weft.ledger.core.object_placement import counted, takers
from weft.ledger.core.object_stores import StoreNode, Stores
from weft.model.ids import Generation, NodeId
from weft.model.object import ObjectHash, StoredObject, is_content_hash

COPIES_PER_NODE_MAX: Final = 16
"""Copies planned ahead for one node, so that it need not wait for its next heartbeat. It makes two of them at once
(`agent/objects/plan.py`)."""
COPIES_PLANNED_MAX: Final = 4_096
"""Copies in one plan: how many objects are repaired at once in the whole cluster. Such a plan takes a tenth of a second
to make. The next one is made when some copies are done."""
assert COPIES_PER_NODE_MAX <= COPIES_PLANNED_MAX, "a plan has room for the copies of a node"
READS_PER_NODE_MAX: Final = 32
"""Copies planned ahead that read from one node. Its staging slots limit how many run at once."""
DROPS_PER_NODE_MAX: Final = 64
"""Deletions planned ahead for one node. A deletion frees space at once, and a long list would only delay the next
plan."""

POSTPONED_MIN: Final = 64
"""A plan ends when this many objects wait for a busy node, plus one for each copy in the plan. The next plan follows
when some copies are done. Looking at thousands of objects to plan a few copies would cost more than the copying."""


class RepairBudget(msgspec.Struct, frozen=True, kw_only=True):
    """Limits on the work in one plan, per node and in total."""

    copies_planned: int = COPIES_PLANNED_MAX
    copies_per_node: int = COPIES_PER_NODE_MAX
    reads_per_node: int = READS_PER_NODE_MAX
    drops_per_node: int = DROPS_PER_NODE_MAX


class CopyReplica(msgspec.Struct, frozen=True, kw_only=True):
    """`target` fetches an object from the first of `sources` that has it."""

    target: NodeId
    object_hash: ObjectHash
    size_bytes: int
    sources: tuple[NodeId, ...]


class DeleteReplica(msgspec.Struct, frozen=True, kw_only=True):
    """A node deletes a copy that is surplus, or whose object was deleted."""

    node_id: NodeId
    object_hash: ObjectHash


class RepairPlan(msgspec.Struct, frozen=True, kw_only=True):
    """All current tasks. A node gets its part with the generation, and refuses an older one."""

    generation: Generation
    copies: tuple[CopyReplica, ...] = ()
    drops: tuple[DeleteReplica, ...] = ()

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to do, or nothing that can be done now."""
        return not self.copies and not self.drops


class Health(StrEnum):
    """An object's state of replication."""

    HEALTHY = "healthy"
    UNDER_REPLICATED = "under_replicated"
    ABSENT = "absent"
    DELETING = "deleting"


def health(found: StoredObject, nodes: Mapping[NodeId, StoreNode]) -> Health:
    """An object's state of replication, by the definitions at the top of this file."""
    if found.deleting:
        return Health.DELETING
    if not any(node_id in nodes for node_id in found.replicas):
        return Health.ABSENT
    there = len(counted(found, nodes))
    if there >= found.replicas_wanted:
        return Health.HEALTHY
    could = Stores.of(nodes).free_space.largest(but=found.replicas) >= found.size_bytes
    return Health.UNDER_REPLICATED if could else Health.HEALTHY


def is_at_rest(found: StoredObject, nodes: Mapping[NodeId, StoreNode]) -> bool:
    """Whether an object has exactly the wanted number of copies, so that there is nothing to plan for it.

    A deleted object should have none. Copies on nodes that left the cluster are planned for when the nodes return.
    """
    if found.deleting:
        return not found.replicas
    return len(counted(found, nodes)) == found.replicas_wanted


class Due(Protocol):
    """A collection that selects the objects to plan for, while the plan is being made."""

    def due(self, repair: "Repair") -> Iterable[StoredObject]:
        """Yield the objects to plan for, the most urgent first."""


def plan(
    objects: Iterable[StoredObject] | Due,
    nodes: Mapping[NodeId, StoreNode],
    ring: Ring,
    budget: RepairBudget,
    generation: Generation,
) -> RepairPlan:
    """Make a plan for these objects. They come in order of urgency, and the first ones use the budget first."""
    repair = Repair(Stores.of(nodes), ring, budget)
    for found in objects if isinstance(objects, Iterable) else objects.due(repair):
        if found.deleting:
            repair.free(found)
        elif not repair.is_exhausted and is_content_hash(found.object_hash):
            repair.consider(found)
    return repair.plan(generation)


class Repair:
    """A plan in progress, with the remaining budget and each node's remaining space.

    No step looks at all nodes for each object, because a plan for a thousand nodes has thousands of copies.
    """

    def __init__(self, nodes: Stores, ring: Ring, budget: RepairBudget) -> None:
        self._copies: list[CopyReplica] = []
        self._drops: list[DeleteReplica] = []
        self._nodes = nodes
        self._ring = ring
        self._budget = budget
        self._takers: FilteredRing | None = None
        self._free_space = nodes.free_space.copy()
        self._promised_bytes: dict[NodeId, int] = {}
        self._copied: dict[NodeId, int] = {}
        self._read: dict[NodeId, int] = {}
        self._dropped: dict[NodeId, int] = {}
        self._rings: dict[tuple[RingNode, ...], Ring] = {}
        self._postponed = 0
        self._nodes_left = len(nodes.free_space)

    def plan(self, generation: Generation) -> RepairPlan:
        """The finished plan."""
        return RepairPlan(generation=generation, copies=tuple(self._copies), drops=tuple(self._drops))

    @property
    def is_exhausted(self) -> bool:
        """Whether the plan is full: no node has budget left, or many objects wait for busy nodes."""
        return (
            not self._nodes_left
            or self._postponed >= POSTPONED_MIN + len(self._copies)
            or len(self._copies) >= self._budget.copies_planned
        )

    def can_read(self, holders: Iterable[NodeId]) -> bool:
        """Whether one of these nodes has budget left to be copied from."""
        return any(self._reads_left(node_id) > 0 for node_id in holders)

    def can_drop(self, holders: Iterable[NodeId]) -> bool:
        """Whether one of these nodes has budget left for deletions."""
        return any(self._drops_left(node_id) > 0 for node_id in holders)

    def space_beside(self, holders: Collection[NodeId]) -> int:
        """The most space left on any node except these; -1 if there is no other."""
        return self._free_space.largest(but=holders)

    def consider(self, found: StoredObject) -> None:
        """Plan for one object."""
        there = counted(found, self._nodes)
        if len(there) < found.replicas_wanted:
            self._copy(found, there)
        elif len(there) > found.replicas_wanted:
            self._drop(found)

    def free(self, found: StoredObject) -> None:
        """Plan the deletion of a deleted object's copies on every reachable holder."""
        for node_id in found.replicas:
            if self._drops_left(node_id) > 0:
                self._order_drop(node_id, found)

    def _copies_left(self, node_id: NodeId) -> int:
        return self._budget.copies_per_node - self._copied.get(node_id, 0)

    def _reads_left(self, node_id: NodeId) -> int:
        node = self._nodes.get(node_id)
        return self._budget.reads_per_node - self._read.get(node_id, 0) if node is not None and node.gives else 0

    def _drops_left(self, node_id: NodeId) -> int:
        node = self._nodes.get(node_id)
        can_hear = node is not None and (node.takes or node.gives)
        return self._budget.drops_per_node - self._dropped.get(node_id, 0) if can_hear else 0

    def _order_drop(self, node_id: NodeId, found: StoredObject) -> None:
        self._dropped[node_id] = self._dropped.get(node_id, 0) + 1
        self._drops.append(DeleteReplica(node_id=node_id, object_hash=found.object_hash))

    def _copy(self, found: StoredObject, there: list[NodeId]) -> None:
        sources = [node_id for node_id in found.replicas if (node := self._nodes.get(node_id)) and node.gives]
        if not sources:
            return
        for target in self._choose(found, there):
            # The least busy source first. The others are named too, in case it fails.
            sources.sort(key=lambda node_id: (-self._reads_left(node_id), node_id))
            # If the ring's choice is busy, the object waits for it, since it belongs there.
            if self._copies_left(target) <= 0 or self._reads_left(sources[0]) <= 0:
                self._postponed += 1
                continue
            self._take(target, found.size_bytes)
            self._read[sources[0]] = self._read.get(sources[0], 0) + 1
            self._copies.append(
                CopyReplica(
                    target=target,
                    object_hash=found.object_hash,
                    size_bytes=found.size_bytes,
                    sources=tuple(sources),
                )
            )

    def _choose(self, found: StoredObject, there: list[NodeId]) -> list[NodeId]:
        """The nodes that should get the missing copies: first those in zones without a copy, then by the ring's order.

        Each existing copy takes up at most one zone, so the ring's first `wanted + holders` nodes are enough to choose
        from.
        """
        if self._free_space.largest(but=found.replicas) < found.size_bytes:
            return []
        if self._takers is None:
            self._takers = takers(self._nodes, self._ring)
        barred = (*found.replicas, *self._free_space.smaller_than(found.size_bytes))
        listed = self._takers.place(found.object_hash, found.replicas_wanted + len(there), barred)
        zones = {self._nodes[node_id].zone for node_id in there}
        fresh, rest = [], []
        for node_id in listed:
            zone = self._nodes[node_id].zone
            if zone in zones:
                rest.append(node_id)
            else:
                zones.add(zone)
                fresh.append(node_id)
        return (fresh + rest)[: found.replicas_wanted - len(there)]

    def _drop(self, found: StoredObject) -> None:
        """Delete the surplus copies that the ring ranks last, if enough confirmed copies remain.

        Copies are deleted only while every known holder is online, because an offline one may have lost its copy.
        """
        nodes = [self._nodes.get(node_id) for node_id in found.replicas]
        if not all(nodes):
            return
        certain = [
            node_id for node_id, node in zip(found.replicas, nodes, strict=True) if node is not None and node.takes
        ]
        if len(certain) <= found.replicas_wanted:
            return
        kept = self._ring_of(certain).place(found.object_hash, found.replicas_wanted)
        for node_id in certain:
            if node_id not in kept and self._drops_left(node_id) > 0:
                self._order_drop(node_id, found)

    def _ring_of(self, node_ids: list[NodeId]) -> Ring:
        """The ring of only these nodes. It places a key as the whole ring does when it skips all others."""
        members = tuple(member for node_id in node_ids if (member := self._ring.member(node_id)) is not None)
        if (ring := self._rings.get(members)) is None:
            ring = self._rings[members] = Ring.of(members)
        return ring

    def _take(self, target: NodeId, size_bytes: int) -> None:
        promised_bytes = self._promised_bytes.get(target, 0)
        free_bytes = self._nodes[target].free_bytes - promised_bytes
        self._promised_bytes[target] = promised_bytes + size_bytes
        self._free_space.remove(target, free_bytes)
        self._free_space.add(target, free_bytes - size_bytes)
        self._copied[target] = self._copied.get(target, 0) + 1
        if not self._copies_left(target):
            self._nodes_left -= 1
