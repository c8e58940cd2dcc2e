"""The consistent hash ring: maps a key to nodes, from nothing but the cluster's members.

Every member has points on a circle of 2^64, more of them the larger its capacity. A key has one point, and its nodes
are the first distinct ones from there on. A member's points depend only on its own id and capacity, so a member that
joins or leaves moves only its own keys.

    point v of a member    the first 8 bytes, big-endian, of SHA-256(id ":" v in decimal)
    point of a key         the first 8 bytes, big-endian, of SHA-256(key in UTF-8)

The walk takes the first node of every zone first, then the other nodes in order. So no node comes twice, and no zone
comes twice before every zone came once. A node that is set aside (silent or draining) is skipped as if it had no
points: its keys go to the nodes that would get them if it left.

A ring is immutable. Its points are in two flat arrays, twelve bytes per point. `with_member` and `without` make a new
ring by merging, which takes milliseconds even for the largest member; building a ring from scratch takes that long for
every member.
"""

import hashlib
from array import array
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from typing import Final, NamedTuple

from weft.model.ids import NodeId
from weft.model.node import Node

RING_POINTS_PER_UNIT: Final = 64
"""Points on the ring for each unit of a node's capacity. Changing this would move every object."""
RING_POINTS_MAX: Final = 8_192
"""Points of one node. When it joins, this many hashes are computed, which takes two milliseconds."""

POINT_BYTES: Final = 8
_SLOT_BITS: Final = 32
_SLOT_MASK: Final = (1 << _SLOT_BITS) - 1
_DECIMALS: Final = tuple(str(index).encode() for index in range(RING_POINTS_MAX))


class RingNode(NamedTuple):
    """What placement knows of a node. `point_count` is its weight."""

    node_id: NodeId
    zone: str
    point_count: int = RING_POINTS_PER_UNIT


def point_count(capacity_gb: float, unit_gb: int) -> int:
    """The number of points for a capacity: 64 per unit, for at least one unit, and at most `RING_POINTS_MAX`.

    It rounds half up. Python's `round` would round half to even: `round(2.5)` is 2.
    """
    units = max(1, int(capacity_gb / unit_gb + 0.5))
    return min(RING_POINTS_PER_UNIT * units, RING_POINTS_MAX)


def describe_member(node: Node, unit_gb: int) -> RingNode:
    """A node as placement sees it."""
    return RingNode(node_id=node.node_id, zone=node.zone, point_count=point_count(node.capacity_gb, unit_gb))


def key_point(key: str) -> int:
    """The point of a key. Lone surrogates, which UTF-8 cannot encode, are passed through."""
    return int.from_bytes(hashlib.sha256(key.encode("utf-8", "surrogatepass")).digest()[:POINT_BYTES], "big")


def member_points(member: RingNode) -> list[int]:
    """A member's points, sorted."""
    start = hashlib.sha256(f"{member.node_id}:".encode())
    points: list[int] = []
    for decimal in _DECIMALS[: member.point_count]:
        # The common prefix of a member's points is hashed once and copied, which halves the time.
        hashed = start.copy()
        hashed.update(decimal)
        points.append(int.from_bytes(hashed.digest()[:POINT_BYTES], "big"))
    points.sort()
    return points


class Ring:
    """An immutable hash ring. `Ring()` is empty; `Ring.of` makes one from members.

    Each point's owner is an index into `members`. When a member leaves, its entry is None until a new member takes it.
    """

    __slots__ = ("_members", "_owners", "_points", "_slots", "_zone_counts")

    def __init__(
        self,
        members: Sequence[RingNode | None] = (),
        points: "array[int] | None" = None,
        owners: "array[int] | None" = None,
    ) -> None:
        self._members = members
        self._points = points if points is not None else array("Q")
        self._owners = owners if owners is not None else array("I")
        self._slots = {member.node_id: slot for slot, member in enumerate(members) if member is not None}
        self._zone_counts = Counter(member.zone for member in members if member is not None)

    @classmethod
    def of(cls, members: Iterable[RingNode]) -> "Ring":
        """The ring of these members, in any order."""
        held = sorted(members)
        entries = [point << _SLOT_BITS | slot for slot, member in enumerate(held) for point in member_points(member)]
        return cls._of_entries(held, entries)

    @classmethod
    def _of_entries(cls, members: Sequence[RingNode | None], entries: list[int]) -> "Ring":
        """The ring from points and owners, each packed into one number: that sorts in half the time of a tuple."""
        entries.sort()
        points = array("Q", [entry >> _SLOT_BITS for entry in entries])
        return cls(members, points, array("I", [entry & _SLOT_MASK for entry in entries]))

    def __len__(self) -> int:
        return len(self._slots)

    @property
    def size_bytes(self) -> int:
        """The memory that the points take."""
        return len(self._points) * self._points.itemsize + len(self._owners) * self._owners.itemsize

    def member(self, node_id: NodeId) -> RingNode | None:
        slot = self._slots.get(node_id)
        return None if slot is None else self._members[slot]

    def names(self) -> Iterable[NodeId]:
        """The members' ids, unsorted."""
        return self._slots

    def members(self) -> list[RingNode]:
        """Every member, in order of id."""
        return sorted(member for member in self._members if member is not None)

    def with_member(self, member: RingNode) -> "Ring":
        """The ring with this member added or replaced."""
        if member.node_id in self._slots:
            return self.without(member.node_id).with_member(member)
        members = list(self._members)
        slot = next((slot for slot, held in enumerate(members) if held is None), len(members))
        members[slot : slot + 1] = [member]
        points, owners = array("Q"), array("I")
        done = 0
        for point in member_points(member):
            until = self._position(point, member.node_id, done)
            points.extend(self._points[done:until])
            owners.extend(self._owners[done:until])
            points.append(point)
            owners.append(slot)
            done = until
        return Ring(members, *self._with_rest(points, owners, done))

    def changed(self, members: Mapping[NodeId, RingNode | None]) -> "Ring":
        """The ring with these members added or replaced; None removes one.

        For many changes at once: unchanged members are not hashed again, and everything is sorted in one pass.
        """
        gone = {slot for node_id in members if (slot := self._slots.get(node_id)) is not None}
        kept = [None if slot in gone else member for slot, member in enumerate(self._members)]
        joining = sorted(member for member in members.values() if member is not None)
        entries = [
            point << _SLOT_BITS | owner
            for point, owner in zip(self._points, self._owners, strict=True)
            if owner not in gone
        ]
        for slot, member in enumerate(joining, start=len(kept)):
            entries += [point << _SLOT_BITS | slot for point in member_points(member)]
        return Ring._of_entries([*kept, *joining], entries)

    def without(self, node_id: NodeId) -> "Ring":
        """The ring without this member; the same ring if it was not a member."""
        slot = self._slots.get(node_id)
        if slot is None:
            return self
        members = list(self._members)
        member, members[slot] = members[slot], None
        assert member is not None, "a known id has a member"
        points, owners = array("Q"), array("I")
        done = 0
        for point in member_points(member):
            at = bisect_left(self._points, point, done)
            while self._owners[at] != slot:
                at += 1
            points.extend(self._points[done:at])
            owners.extend(self._owners[done:at])
            done = at + 1
        return Ring(members, *self._with_rest(points, owners, done))

    def place(self, key: str, replica_count: int, aside: Collection[NodeId] = ()) -> list[NodeId]:
        """The nodes of a key in order of preference: `replica_count` of them, or all there are.

        Members in `aside` are skipped.
        """
        return self.without_all(aside).place(key, replica_count)

    def without_all(self, aside: Collection[NodeId]) -> "FilteredRing":
        """This ring with some members skipped, prepared for placing many keys."""
        skipped = {slot for node_id in aside if (slot := self._slots.get(node_id)) is not None}
        return FilteredRing(self._members, self._points, self._owners, self._slots, self._zone_counts, skipped)

    def _with_rest(self, points: "array[int]", owners: "array[int]", done: int) -> "tuple[array[int], array[int]]":
        """Append this ring's points and owners from index `done` on."""
        points.extend(self._points[done:])
        owners.extend(self._owners[done:])
        return points, owners

    def _position(self, point: int, node_id: NodeId, start: int) -> int:
        """The index at which to insert a point. Equal points are sorted by node id."""
        at = bisect_left(self._points, point, start)
        while at < len(self._points) and self._points[at] == point:
            owner = self._members[self._owners[at]]
            if owner is not None and owner.node_id > node_id:
                break
            at += 1
        return at


class FilteredRing:
    """A ring with some members skipped. The skipped ones are looked up once for all keys."""

    __slots__ = ("_members", "_owners", "_points", "_skipped", "_slots", "_zone_counts")

    def __init__(
        self,
        members: Sequence[RingNode | None],
        points: "array[int]",
        owners: "array[int]",
        slots: Mapping[NodeId, int],
        zone_counts: "Counter[str]",
        skipped: Set[int],
    ) -> None:
        self._members, self._points, self._owners, self._slots = members, points, owners, slots
        self._skipped = skipped
        self._zone_counts = zone_counts - self._zones_of(skipped) if skipped else zone_counts

    def place(self, key: str, replica_count: int, also_aside: Iterable[NodeId] = ()) -> list[NodeId]:
        """The nodes of a key, skipping also `also_aside`."""
        members, owners, slots, skipped = self._members, self._owners, self._slots, self._skipped
        met = {slot for node_id in also_aside if (slot := slots.get(node_id)) is not None and slot not in skipped}
        wanted = min(replica_count, len(slots) - len(skipped) - len(met))
        if wanted <= 0:
            return []
        zones_left = len(self._zone_counts)
        if met:
            zones_left -= sum(count == self._zone_counts[zone] for zone, count in self._zones_of(met).items())
        leading: list[NodeId] = []
        others: list[NodeId] = []
        zones: set[str] = set()
        start = bisect_left(self._points, key_point(key))
        for span in (range(start, len(owners)), range(start)):
            for index in span:
                owner = owners[index]
                if owner in met or owner in skipped:
                    continue
                met.add(owner)
                member = members[owner]
                assert member is not None, "every point has a member"
                if member.zone in zones:
                    others.append(member.node_id)
                else:
                    zones.add(member.zone)
                    leading.append(member.node_id)
                    zones_left -= 1
                if len(leading) == wanted or (not zones_left and len(leading) + len(others) >= wanted):
                    return (leading + others)[:wanted]
        raise AssertionError("a ring that has the nodes meets them in one round")

    def _zones_of(self, slots: Iterable[int]) -> "Counter[str]":
        """The number of these members in each zone."""
        members = (self._members[slot] for slot in slots)
        return Counter(member.zone for member in members if member is not None)
