"""An index of the objects that have too few or too many copies, updated as objects and nodes change.

    short      fewer counted copies than wanted
    surplus    more counted copies than wanted
    absent     no copy on an online node
    deleting   deleted, and a node still has to delete its copy
    awaited    deleted, and only nodes that left the cluster may have a copy

An object with exactly the wanted copies is in none of these. All other objects are in groups. The objects of a group
have the same holders, and want the same number of copies. If no other node has space, or no holder can be copied from,
none of them can be repaired, and a plan skips the group. So in a cluster of one node with two hundred thousand objects
that want three copies, a plan looks at one group instead of at every object.

When a node comes or goes, only the objects it holds are checked again.
"""

from collections.abc import Collection, Iterable, Iterator
from enum import IntEnum, auto
from heapq import merge
from itertools import islice
from typing import Final, NamedTuple

from weft.ledger.core.object_placement import counted
from weft.ledger.core.object_repair_plan import Repair, is_at_rest
from weft.ledger.core.object_stores import Stores
from weft.ledger.core.sorted_table import OrderedKeys
from weft.model.ids import NodeId
from weft.model.object import ObjectHash, StoredObject, is_content_hash


class Need(IntEnum):
    """What is wrong with an object's copies, as listed at the top of this file."""

    SHORT = auto()
    SURPLUS = auto()
    ABSENT = auto()
    DELETING = auto()
    AWAITED = auto()


class _Key(NamedTuple):
    """What the objects of a group have in common. The fewer copies are online (`living_count`), the more urgent."""

    need: Need
    living_count: int = 0
    holders: tuple[NodeId, ...] = ()
    wanted: int = 0
    is_verifiable: bool = True


_ABSENT: Final = _Key(Need.ABSENT)
_AWAITED: Final = _Key(Need.AWAITED)

_FEW_PAGES: Final = 4
"""Up to this many pages, under-replicated objects are collected and sorted; more are found by walking all short
ones."""


class _Group:
    """The objects with one key and their sizes, in order of insertion."""

    __slots__ = ("key", "size_bytes_max", "size_bytes_min", "sizes")

    def __init__(self, key: _Key) -> None:
        self.key = key
        self.sizes: dict[ObjectHash, int] = {}
        # Bounds on the sizes. They are not narrowed when an object is removed.
        self.size_bytes_min = 2**63
        self.size_bytes_max = 0


class Replication:
    """All objects, indexed by what they need. `nodes` are the current nodes, which the caller keeps up to date."""

    def __init__(self, nodes: Stores, objects: Iterable[StoredObject] = ()) -> None:
        self._nodes = nodes
        self._rows: dict[ObjectHash, StoredObject] = {}
        self._held: dict[NodeId, dict[ObjectHash, None]] = {}
        self._single: dict[NodeId, dict[ObjectHash, None]] = {}
        """The objects that have only one copy, by its node."""
        self._groups: dict[Need, dict[int, dict[_Key, _Group]]] = {need: {} for need in Need}
        self._group_of: dict[ObjectHash, _Group] = {}
        self._counts = dict.fromkeys(Need, 0)
        # Bounds over all short objects, like those of a group.
        self._short_holders_max = 0
        self._short_bytes_max = 0
        self._all = OrderedKeys[ObjectHash]()
        self._short = OrderedKeys[ObjectHash]()
        self._absent = OrderedKeys[ObjectHash]()
        for found in objects:
            self.note(found.object_hash, found)

    def note(self, object_hash: ObjectHash, found: StoredObject | None) -> None:
        """Update an object from its current row; None if it has no row any more."""
        before = self._rows.pop(object_hash, None)
        if before is found:
            if found is not None:
                self._rows[object_hash] = found
            return
        was_listed, is_listed = before is not None and not before.deleting, found is not None and not found.deleting
        if is_listed and not was_listed:
            self._all.add(object_hash)
        elif was_listed and not is_listed:
            self._all.remove(object_hash)
        if before is not None and was_listed and len(before.replicas) == 1:
            del self._single[before.replicas[0]][object_hash]
            if not self._single[before.replicas[0]]:
                del self._single[before.replicas[0]]
        if found is not None and is_listed and len(found.replicas) == 1:
            self._single.setdefault(found.replicas[0], {})[object_hash] = None
        holders_before = () if before is None else (*before.replicas, *before.left)
        holders = () if found is None else (*found.replicas, *found.left)
        if holders != holders_before:
            for node_id in holders_before:
                if node_id not in holders:
                    self._forget_copy(node_id, object_hash)
            for node_id in holders:
                self._held.setdefault(node_id, {})[object_hash] = None
        if found is not None:
            self._rows[object_hash] = found
        self._sort(object_hash, found)

    def settle(self) -> None:
        """Sort all objects now, so that the first request for a page does not wait for it."""
        next(self._all.after(""), None)

    def review(self, node_id: NodeId) -> None:
        """Check the objects of a node again, after it came, went, or began or stopped to count."""
        for object_hash in self._held.get(node_id, ()):
            self._sort(object_hash, self._rows[object_hash])

    def held_by(self, node_id: NodeId) -> Iterable[ObjectHash]:
        """The objects that a node holds, or took along when it left the cluster, according to the log."""
        return self._held.get(node_id, ())

    def has_single(self, node_id: NodeId) -> bool:
        """Whether a node has the only copy of an object."""
        return node_id in self._single

    def relies_on(self, node_id: NodeId) -> bool:
        """Whether a node holds copies that are taken for online."""
        return node_id in self._nodes and node_id in self._held

    def alone(self, down: Collection[NodeId]) -> dict[NodeId, Collection[ObjectHash]]:
        """For each node, the objects of which all other copies, if there are any, are on these nodes."""
        shared: dict[NodeId, dict[ObjectHash, None]] = {}
        for found in (self._rows[object_hash] for node_id in down for object_hash in self.held_by(node_id)):
            others = [node_id for node_id in found.replicas if node_id not in down]
            if not found.deleting and len(found.replicas) > 1 and len(others) <= 1:
                for node_id in others or found.replicas:
                    shared.setdefault(node_id, {})[found.object_hash] = None
        return {**self._single, **{node_id: self._single.get(node_id, {}) | more for node_id, more in shared.items()}}

    def count_unavailable(self, looked_at_max: int) -> int:
        """How many of the first absent objects had a copy. The others are still being uploaded."""
        rows = (self._rows[object_hash] for object_hash in islice(self._absent.after(""), looked_at_max))
        return sum(bool(found.replicas or found.left) for found in rows)

    def count(self, need: Need) -> int:
        """The number of objects with this need."""
        return self._counts[need]

    @property
    def deleted_count(self) -> int:
        """The number of deleted objects that may still be on a disk."""
        return self._counts[Need.DELETING] + self._counts[Need.AWAITED]

    def under_replicated_count(self) -> int:
        """The number of short objects for which some node has space."""
        free_space, short_count = self._nodes.free_space, self._counts[Need.SHORT]
        if free_space.at_rank(self._short_holders_max) >= self._short_bytes_max:
            # Even if all nodes with more space hold the object, another one has space for the largest.
            return short_count
        return sum(
            len(group.sizes)
            if group.size_bytes_max <= space_bytes
            else sum(map(space_bytes.__ge__, group.sizes.values()))
            for group, space_bytes in self._repairable()
        )

    def page(self, after: str, count_max: int) -> list[StoredObject]:
        """The first objects after a hash, in order of hash."""
        return [self._rows[object_hash] for object_hash in islice(self._all.after(after), count_max)]

    def page_of(
        self, after: str, count_max: int, *, under_replicated: bool = False, absent: bool = False
    ) -> list[StoredObject]:
        """The first objects after a hash that are under-replicated or absent, in order of hash."""
        short = self._under_replicated_after(after, count_max) if under_replicated else iter(())
        lost = self._absent.after(after) if absent else iter(())
        return [self._rows[object_hash] for object_hash in islice(merge(short, lost), count_max)]

    def due(self, repair: Repair) -> Iterator[StoredObject]:
        """Yield the objects that a plan can act on: deletions, then short objects by urgency, then surplus."""
        for group in self._by_urgency(Need.DELETING):
            for object_hash in group.sizes:
                if not repair.can_drop(group.key.holders):
                    break
                yield self._rows[object_hash]
        for group in self._by_urgency(Need.SHORT):
            if repair.is_exhausted:
                break
            if group.key.is_verifiable:
                yield from self._copyable(group, repair)
        for group in self._by_urgency(Need.SURPLUS):
            if group.key.is_verifiable and self._is_certain(group.key):
                for object_hash in group.sizes:
                    if not repair.can_drop(group.key.holders):
                        break
                    yield self._rows[object_hash]

    def _copyable(self, group: _Group, repair: Repair) -> Iterator[StoredObject]:
        """Yield the objects of a group while a holder can be read and some node has space."""
        holders = group.key.holders
        for object_hash, size_bytes in group.sizes.items():
            space_bytes = repair.space_beside(holders)
            if space_bytes < group.size_bytes_min or repair.is_exhausted or not repair.can_read(holders):
                return
            if size_bytes <= space_bytes:
                yield self._rows[object_hash]

    def _is_certain(self, key: _Key) -> bool:
        """Whether every holder is online, and more than the wanted number have confirmed their copies."""
        nodes = [self._nodes.get(node_id) for node_id in key.holders]
        return all(nodes) and sum(node.takes for node in nodes) > key.wanted

    def _by_urgency(self, need: Need) -> Iterator[_Group]:
        by_count = self._groups[need]
        for living_count in sorted(by_count):
            yield from by_count[living_count].values()

    def _repairable(self) -> Iterator[tuple[_Group, int]]:
        """Yield the groups of short objects for which some node has space, with the most space on any such node."""
        free_space = self._nodes.free_space
        if free_space.largest() >= 0:
            for group in self._by_urgency(Need.SHORT):
                space_bytes = free_space.largest(but=group.key.holders)
                if space_bytes >= group.size_bytes_min:
                    yield group, space_bytes

    def _under_replicated_after(self, after: str, count_max: int) -> Iterator[ObjectHash]:
        """The under-replicated objects after a hash, in order. Few are collected and sorted, many are walked."""
        free_space = self._nodes.free_space
        if self.under_replicated_count() > _FEW_PAGES * count_max:
            short = (self._rows[object_hash] for object_hash in self._short.after(after))
            return (one.object_hash for one in short if free_space.largest(but=one.replicas) >= one.size_bytes)
        found = (
            object_hash
            for group, space_bytes in self._repairable()
            for object_hash, size_bytes in group.sizes.items()
            if size_bytes <= space_bytes and object_hash > after
        )
        return iter(sorted(found))

    def _sort(self, object_hash: ObjectHash, found: StoredObject | None) -> None:
        """Move an object to its current group, unless it is there already."""
        key, group = self._key_of(found) if found is not None else None, self._group_of.get(object_hash)
        if group is not None:
            if group.key == key and found is not None and group.sizes[object_hash] == found.size_bytes:
                return
            self._take_out(object_hash, group)
        if key is None or found is None:
            return
        by_key = self._groups[key.need].setdefault(key.living_count, {})
        if (group := by_key.get(key)) is None:
            group = by_key[key] = _Group(key)
        group.sizes[object_hash] = found.size_bytes
        group.size_bytes_min = min(group.size_bytes_min, found.size_bytes)
        group.size_bytes_max = max(group.size_bytes_max, found.size_bytes)
        self._group_of[object_hash] = group
        self._counts[key.need] += 1
        if key.need is Need.SHORT:
            self._short.add(object_hash)
            self._short_holders_max = max(self._short_holders_max, len(key.holders))
            self._short_bytes_max = max(self._short_bytes_max, found.size_bytes)
        elif key.need is Need.ABSENT:
            self._absent.add(object_hash)

    def _take_out(self, object_hash: ObjectHash, group: _Group) -> None:
        key = group.key
        del group.sizes[object_hash], self._group_of[object_hash]
        if not group.sizes:
            by_key = self._groups[key.need][key.living_count]
            del by_key[key]
            if not by_key:
                del self._groups[key.need][key.living_count]
        self._counts[key.need] -= 1
        if key.need is Need.SHORT:
            self._short.remove(object_hash)
            if not self._counts[Need.SHORT]:
                self._short_holders_max = self._short_bytes_max = 0
        elif key.need is Need.ABSENT:
            self._absent.remove(object_hash)

    def _key_of(self, found: StoredObject) -> _Key | None:
        """The key of an object's group, or None if it has exactly the wanted copies."""
        holders, nodes = found.replicas, self._nodes
        if found.deleting:
            return _Key(Need.DELETING, 0, holders) if holders else _AWAITED
        living_count = sum(node_id in nodes for node_id in holders)
        if not living_count:
            return _ABSENT
        if is_at_rest(found, nodes):
            return None
        need = Need.SHORT if len(counted(found, nodes)) < found.replicas_wanted else Need.SURPLUS
        return _Key(need, living_count, holders, found.replicas_wanted, is_content_hash(found.object_hash))

    def _forget_copy(self, node_id: NodeId, object_hash: ObjectHash) -> None:
        held = self._held[node_id]
        del held[object_hash]
        if not held:
            del self._held[node_id]
