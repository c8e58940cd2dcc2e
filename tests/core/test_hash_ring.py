"""The hash ring: pinned placements, distinct nodes, and how few keys move when a node joins or leaves."""

from collections import Counter
from itertools import permutations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from weft.ledger.core.hash_ring import (
    RING_POINTS_MAX,
    RING_POINTS_PER_UNIT,
    Ring,
    RingNode,
    key_point,
    member_points,
    point_count,
)
from weft.model.constants import RING_UNIT_GB
from weft.model.ids import NodeId

KEYS = ["object-123", "k0", "k1", "abc123def456"]


def member(node_id: str, zone: str = "a", weight: int = 1) -> RingNode:
    return RingNode(NodeId(node_id), zone, RING_POINTS_PER_UNIT * weight)


def spread(zones: str) -> list[RingNode]:
    """Return members n0, n1, n2, … in these zones."""
    return [member(f"n{index}", zone) for index, zone in enumerate(zones)]


def place_simply(members: list[RingNode], key: str, count: int, aside: frozenset[NodeId] = frozenset()) -> list[NodeId]:
    """Place a key by the plain rule: walk all sorted points, take one node for each zone first, then the others."""
    points = sorted((point, one.node_id) for one in members for point in member_points(one))
    start = key_point(key)
    met: list[RingNode] = []
    by_id = {one.node_id: one for one in members}
    for _, node_id in [pair for pair in points if pair[0] >= start] + [pair for pair in points if pair[0] < start]:
        if by_id[node_id] not in met and node_id not in aside:
            met.append(by_id[node_id])
    leading = [one for index, one in enumerate(met) if one.zone not in {before.zone for before in met[:index]}]
    others = [one for one in met if one not in leading]
    return [one.node_id for one in (leading + others)[:count]]


@pytest.mark.parametrize(
    ("text", "point"),
    [
        ("n0:0", 0xF367FBE5F46438F6),
        ("n1:0", 0x9DA078E7CFDE61CD),
        ("gpu-a:63", 0xFDFF3E88DA69EFC0),
        ("object-123", 0xCDD8A1F4E8372221),
        ("abc123def456", 0xE861B2EAB679927C),
    ],
)
def test_points_match_pinned_values(text: str, point: int) -> None:
    assert key_point(text) == point
    node_id, colon, index = text.partition(":")
    if colon:
        assert point in member_points(member(node_id))
        assert int(index) < RING_POINTS_PER_UNIT


@pytest.mark.parametrize(
    ("members", "placed"),
    [
        (spread("abcabc"), ["n5 n0 n4", "n3 n2 n4", "n5 n0 n1", "n0 n1 n2"]),
        (spread("ababab"), ["n5 n0 n4", "n3 n2 n5", "n5 n0 n3", "n0 n1 n3"]),
        (spread("aaaaa"), ["n0 n4 n1", "n3 n2 n4", "n0 n3 n1", "n0 n1 n3"]),
        (
            [member("n0", "a", 1), member("n1", "b", 4), member("n2", "c", 2), member("n3", "a", 8)],
            ["n3 n2 n1", "n3 n1 n2", "n0 n1 n2", "n3 n1 n2"],
        ),
    ],
    ids=["zones enough", "two zones", "one zone", "weighted"],
)
def test_placements_match_pinned_values(members: list[RingNode], placed: list[str]) -> None:
    ring = Ring.of(members)
    assert [" ".join(ring.place(key, 3)) for key in KEYS] == placed


def test_placement_equals_original_with_enough_zones() -> None:
    members = [member("n1", "a"), member("n2", "b"), member("n3", "c"), member("n4", "a"), member("n5", "b")]
    assert Ring.of(members).place("object-123", 3) == ["n5", "n4", "n3"]


def test_shares_follow_weights() -> None:
    ring = Ring.of([member("n0", "a", 1), member("n1", "b", 4), member("n2", "c", 2), member("n3", "a", 8)])
    shares = Counter(ring.place(f"k{index}", 1)[0] for index in range(6000))
    assert shares == {"n3": 3212, "n1": 1618, "n2": 838, "n0": 332}


@pytest.mark.parametrize("zones", ["aaaaa", "ababab", "a"], ids=["one zone", "two zones", "one node"])
def test_replicas_are_distinct_with_few_zones(zones: str) -> None:
    ring = Ring.of(spread(zones))
    for index in range(300):
        placed = ring.place(f"k{index}", 3)
        assert len(set(placed)) == len(placed) == min(3, len(zones))


def test_placement_ignores_registration_order() -> None:
    expected = Ring.of(spread("abca"))
    for order in permutations(spread("abca")):
        ring = Ring()
        for one in order:
            ring = ring.with_member(one)
        assert [ring.place(key, 3) for key in KEYS] == [expected.place(key, 3) for key in KEYS]


def test_eleventh_node_takes_about_an_eleventh_of_keys() -> None:
    before = Ring.of(spread("abcabcabca"))
    after = before.with_member(member("n10", "b"))
    keys = [f"k{index}" for index in range(4000)]
    moved = sum(1 for key in keys if before.place(key, 1) != after.place(key, 1))
    assert 0.05 < moved / len(keys) < 0.15


@pytest.mark.parametrize(
    ("capacity_gb", "unit_gb", "points"),
    [
        (0, 1, 64),
        (1, 1, 64),
        (2, 1, 128),
        (100, 1, 6_400),
        (128, 1, RING_POINTS_MAX),
        (100_000, 1, RING_POINTS_MAX),
        (100, 16, 64 * 6),
        (24, 16, 64 * 2),
        (23, 16, 64),
        (40, 16, 64 * 3),
    ],
)
def test_number_of_points_for_capacity(capacity_gb: int, unit_gb: int, points: int) -> None:
    assert point_count(capacity_gb, unit_gb) == points


def test_ring_of_large_nodes_is_bounded() -> None:
    points = [point_count(100 * 1_024, RING_UNIT_GB) for _ in range(100)]
    assert points == [RING_POINTS_MAX] * 100
    assert sum(points) < 2**20, "64 times the capacity of each, as the original had it, would be 655 million"


@pytest.mark.parametrize(("count", "placed"), [(0, 0), (1, 1), (3, 3), (99, 3)])
def test_replica_count_is_limited_by_nodes(count: int, placed: int) -> None:
    assert len(Ring.of(spread("abc")).place("k", count)) == placed


def test_empty_ring_places_nothing() -> None:
    assert Ring().place("k", 3) == []
    assert Ring.of(spread("a")).without(NodeId("n0")).place("k", 3) == []


def test_key_may_contain_invalid_utf_8() -> None:
    assert Ring.of(spread("abc")).place("\udc80", 1) != []


members_of_a_cluster = st.lists(
    st.builds(
        member,
        st.integers(0, 30).map("n{}".format),
        st.sampled_from("abcd"),
        st.integers(1, 4),
    ),
    min_size=1,
    max_size=12,
    unique_by=lambda one: one.node_id,
)


@settings(max_examples=60, deadline=None)
@given(members=members_of_a_cluster, key=st.text(max_size=20), count=st.integers(0, 6), data=st.data())
def test_fast_placement_matches_simple_one(members: list[RingNode], key: str, count: int, data: st.DataObject) -> None:
    aside = frozenset(data.draw(st.lists(st.sampled_from([one.node_id for one in members]), max_size=4)))
    assert Ring.of(members).place(key, count, aside) == place_simply(members, key, count, aside)


@settings(max_examples=60, deadline=None)
@given(members=members_of_a_cluster, key=st.text(max_size=20), count=st.integers(1, 6))
def test_replicas_use_all_zones_first(members: list[RingNode], key: str, count: int) -> None:
    placed = Ring.of(members).place(key, count)
    zones = {one.node_id: one.zone for one in members}
    assert len(set(placed)) == len(placed) == min(count, len(members))
    assert len({zones[node_id] for node_id in placed}) == min(count, len(set(zones.values())))


@settings(max_examples=60, deadline=None)
@given(members=members_of_a_cluster, joining=st.builds(member, st.just("newcomer"), st.sampled_from("abcd")))
def test_join_or_leave_moves_only_own_keys(members: list[RingNode], joining: RingNode) -> None:
    before = Ring.of(members)
    after = before.with_member(joining)
    for index in range(50):
        (old,), (new,) = before.place(f"k{index}", 1), after.place(f"k{index}", 1)
        assert new in (old, joining.node_id)
        assert after.without(joining.node_id).place(f"k{index}", 1) == [old]


@settings(max_examples=60, deadline=None)
@given(members=members_of_a_cluster, data=st.data())
def test_excluded_node_is_skipped_like_a_removed_one(members: list[RingNode], data: st.DataObject) -> None:
    gone = data.draw(st.sampled_from(members)).node_id
    ring = Ring.of(members)
    for index in range(20):
        assert ring.place(f"k{index}", 3, {gone}) == ring.without(gone).place(f"k{index}", 3)


@settings(max_examples=40, deadline=None)
@given(members=members_of_a_cluster, data=st.data())
def test_incremental_ring_equals_rebuilt_ring(members: list[RingNode], data: st.DataObject) -> None:
    ring, held = Ring(), {}
    for _ in range(data.draw(st.integers(1, 12))):
        one = data.draw(st.sampled_from(members))
        if data.draw(st.booleans()):
            one = one._replace(zone=data.draw(st.sampled_from("abcd")))
            ring, held[one.node_id] = ring.with_member(one), one
        else:
            ring = ring.without(one.node_id)
            held.pop(one.node_id, None)
    if data.draw(st.booleans()):
        gone = dict.fromkeys(list(held)[:2])
        joining = {one.node_id: one for one in members if one.node_id not in gone}
        ring = ring.changed({**gone, **joining})
        held = {node_id: one for node_id, one in held.items() if node_id not in gone} | joining
    fresh = Ring.of(held.values())
    assert ring.members() == fresh.members()
    assert [ring.place(f"k{index}", 4) for index in range(20)] == [fresh.place(f"k{index}", 4) for index in range(20)]
