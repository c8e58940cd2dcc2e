"""The healing plan copies objects that lack replicas, drops surplus ones, and is empty once all is repaired."""

from collections.abc import Mapping

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from weft.ledger.core.hash_ring import Ring, RingNode
from weft.ledger.core.object_placement import counted, targets
from weft.ledger.core.object_repair_plan import (
    CopyReplica,
    Health,
    RepairBudget,
    RepairPlan,
    StoreNode,
    health,
    is_at_rest,
    plan,
)
from weft.model.ids import Generation, NodeId
from weft.model.object import ObjectHash, StoredObject

G = Generation(1)
SPACE = 1_000_000
KEEPER = StoreNode(zone="z", free_bytes=SPACE, takes=True, gives=True)


def make_object(holders: str, *, wanted: int = 3, number: int = 0, size_bytes: int = 10) -> StoredObject:
    """Return an object whose holders are the nodes with these letters."""
    return StoredObject(
        object_hash=ObjectHash(f"{number:064x}"),
        size_bytes=size_bytes,
        replicas_wanted=wanted,
        replicas=tuple(NodeId(letter) for letter in sorted(holders)),
        registered_at_ms=0,
    )


def nodes_of(letters: str, **changed: StoreNode) -> dict[NodeId, StoreNode]:
    """Return nodes that can all receive copies, except for those in `changed`."""
    return {NodeId(letter): changed.get(letter, KEEPER) for letter in letters}


def ring_of(nodes: Mapping[NodeId, StoreNode]) -> Ring:
    return Ring.of(RingNode(node_id, node.zone) for node_id, node in nodes.items())


def plan_for(found: StoredObject, nodes: Mapping[NodeId, StoreNode], budget: RepairBudget | None = None) -> RepairPlan:
    return plan([found], nodes, ring_of(nodes), budget or RepairBudget(), G)


def without(node_id: str, nodes: Mapping[NodeId, StoreNode]) -> dict[NodeId, StoreNode]:
    return {other: node for other, node in nodes.items() if other != node_id}


DRAINING = StoreNode(zone="z", free_bytes=SPACE, counts=False, gives=True)
SUSPECT = StoreNode(zone="z", free_bytes=SPACE)
FULL = StoreNode(zone="z", free_bytes=0, takes=True, gives=True)


@pytest.mark.parametrize(
    ("holders", "wanted", "nodes", "copies", "state"),
    [
        ("abc", 3, nodes_of("abcd"), 0, Health.HEALTHY),
        ("ab", 3, nodes_of("abcd"), 1, Health.UNDER_REPLICATED),
        ("a", 3, nodes_of("abcd"), 2, Health.UNDER_REPLICATED),
        # Fewer replicas than wanted, but no other node could hold one, so it counts as healthy.
        ("ab", 3, nodes_of("ab"), 0, Health.HEALTHY),
        ("ab", 3, nodes_of("abc", c=FULL), 0, Health.HEALTHY),
        ("ab", 3, nodes_of("abc", c=SUSPECT), 0, Health.HEALTHY),
        # There is no holder, or none in the cluster, so there is no source.
        ("", 3, nodes_of("abcd"), 0, Health.ABSENT),
        ("xy", 3, nodes_of("abcd"), 0, Health.ABSENT),
        # A draining node's replica does not count, but can be copied from.
        ("abc", 3, nodes_of("abcd", a=DRAINING), 1, Health.UNDER_REPLICATED),
        ("a", 1, nodes_of("ab", a=DRAINING), 1, Health.UNDER_REPLICATED),
        # A suspect node's replica counts, but is not copied from.
        ("abc", 3, nodes_of("abcd", a=SUSPECT), 0, Health.HEALTHY),
        ("a", 3, nodes_of("abcd", a=SUSPECT), 0, Health.UNDER_REPLICATED),
        ("ab", 3, nodes_of("abcd", a=SUSPECT), 1, Health.UNDER_REPLICATED),
    ],
)
def test_plan_and_health_of_one_object(
    holders: str, wanted: int, nodes: Mapping[NodeId, StoreNode], copies: int, state: Health
) -> None:
    found = make_object(holders, wanted=wanted)
    assert len(plan_for(found, nodes).copies) == copies
    assert health(found, nodes) is state


def test_holders_are_sources_and_not_targets() -> None:
    nodes = nodes_of("abcdef")
    for copy in plan_for(make_object("ab", wanted=5), nodes).copies:
        assert copy.target not in ("a", "b")
        assert set(copy.sources) == {"a", "b"}


def test_targets_follow_ring_order() -> None:
    nodes = nodes_of("abcdef")
    found = make_object("abcdef"[:1], wanted=3)
    placed = ring_of(nodes).place(found.object_hash, 6)
    chosen = [copy.target for copy in plan_for(found, nodes).copies]
    assert chosen == [node_id for node_id in placed if node_id != "a"][:2]


def test_copy_prefers_zone_without_replica() -> None:
    zones = {"a": "x", "b": "x", "c": "x", "d": "y"}
    nodes = {NodeId(letter): msgspec.structs.replace(KEEPER, zone=zone) for letter, zone in zones.items()}
    for number in range(50):
        (copy,) = plan_for(make_object("a", wanted=2, number=number), nodes).copies
        assert copy.target == "d"


def test_most_urgent_copies_come_first_within_budget() -> None:
    nodes = nodes_of("abc")
    urgent = make_object("a", wanted=2, number=1)
    budget = RepairBudget(copies_per_node=1)
    many = [urgent, *(make_object("a", wanted=2, number=number) for number in range(2, 50))]
    copies = plan(many, nodes, ring_of(nodes), budget, G).copies
    assert copies[0].object_hash == urgent.object_hash
    assert sorted(copy.target for copy in copies) == ["b", "c"]


def test_reads_are_spread_over_holders_and_limited() -> None:
    nodes = nodes_of("abcdef")
    budget = RepairBudget(copies_per_node=10, reads_per_node=2)
    many = [make_object("ab", wanted=3, number=number) for number in range(20)]
    first = [copy.sources[0] for copy in plan(many, nodes, ring_of(nodes), budget, G).copies]
    assert sorted(first) == ["a", "a", "b", "b"]


def test_copy_waits_for_busy_target() -> None:
    nodes = nodes_of("abcdef")
    budget = RepairBudget(copies_per_node=1)
    many = [make_object("a", wanted=2, number=number) for number in range(60)]
    for copy in plan(many, nodes, ring_of(nodes), budget, G).copies:
        (alone,) = plan_for(next(one for one in many if one.object_hash == copy.object_hash), nodes).copies
        assert alone.target == copy.target


def test_planned_copies_fit_free_space() -> None:
    space = msgspec.structs.replace(KEEPER, free_bytes=25)
    nodes = nodes_of("abc", b=space, c=space)
    many = [make_object("a", wanted=3, number=number) for number in range(20)]
    copies = plan(many, nodes, ring_of(nodes), RepairBudget(copies_per_node=100, reads_per_node=100), G).copies
    assert [sum(copy.size_bytes for copy in copies if copy.target == name) for name in "bc"] == [20, 20]


def test_object_without_sha256_is_not_copied() -> None:
    found = msgspec.structs.replace(make_object("a"), object_hash=ObjectHash("abc123def456..."))
    assert plan_for(found, nodes_of("abcd")).is_empty


@pytest.mark.parametrize(
    ("holders", "nodes", "drops"),
    [
        ("abcd", nodes_of("abcd"), 1),
        ("abcde", nodes_of("abcde"), 2),
        # One replica is uncertain, or its holder is away, so none may be dropped.
        ("abcd", nodes_of("abcd", d=SUSPECT), 0),
        ("abcd", nodes_of("abc"), 0),
        ("abcde", nodes_of("abcd"), 0),
    ],
)
def test_uncertain_replica_prevents_dropping_surplus_ones(
    holders: str, nodes: Mapping[NodeId, StoreNode], drops: int
) -> None:
    assert len(plan_for(make_object(holders), nodes).drops) == drops


def test_surplus_replica_in_shared_zone_is_dropped() -> None:
    zones = dict(zip("abcd", "xxyz", strict=True))
    nodes = {NodeId(letter): msgspec.structs.replace(KEEPER, zone=zone) for letter, zone in zones.items()}
    for number in range(30):
        (drop,) = plan_for(make_object("abcd", number=number), nodes).drops
        assert drop.node_id in ("a", "b")


def test_put_targets_have_object_or_space() -> None:
    nodes = nodes_of("abcdef", b=FULL, c=FULL, d=DRAINING)
    found = make_object("b", wanted=6)
    assert set(targets(found, nodes, ring_of(nodes))) == {"a", "b", "e", "f"}
    assert set(targets(found, nodes, ring_of(nodes), [NodeId("a")])) == {"b", "e", "f"}


def test_plan_is_deterministic() -> None:
    nodes = nodes_of("abcdef")
    many = [make_object("ab", number=number) for number in range(40)]
    assert plan(many, nodes, ring_of(nodes), RepairBudget(), G) == plan(many, nodes, ring_of(nodes), RepairBudget(), G)


letters = st.sampled_from("abcdefgh")


@st.composite
def clusters(draw: st.DrawFn) -> dict[NodeId, StoreNode]:
    """Draw nodes of every kind in a few zones, some of them nearly full."""
    nodes: dict[NodeId, StoreNode] = {}
    for letter in draw(st.sets(letters, min_size=1)):
        kind = draw(st.sampled_from([KEEPER, KEEPER, KEEPER, DRAINING, SUSPECT]))
        nodes[NodeId(letter)] = msgspec.structs.replace(
            kind, zone=draw(st.sampled_from("xyz")), free_bytes=draw(st.sampled_from([0, 15, SPACE, SPACE]))
        )
    return nodes


@st.composite
def object_lists(draw: st.DrawFn) -> list[StoredObject]:
    """Draw objects with any number of replicas, also on nodes outside the cluster."""
    return [
        make_object("".join(draw(st.sets(letters))), wanted=draw(st.integers(1, 5)), number=number)
        for number in range(draw(st.integers(1, 12)))
    ]


def carry_out(
    planned: RepairPlan, objects: list[StoredObject], nodes: dict[NodeId, StoreNode]
) -> tuple[list[StoredObject], dict[NodeId, StoreNode]]:
    """Return the objects and nodes after all tasks of a plan were carried out."""
    by_hash = {found.object_hash: found for found in objects}
    nodes = dict(nodes)
    for copy in planned.copies:
        found = by_hash[copy.object_hash]
        assert copy.target not in found.replicas, "never two replicas on one node"
        assert set(copy.sources) <= set(found.replicas), "only a holder is a source"
        node = nodes[copy.target]
        assert node.free_bytes >= copy.size_bytes, "only where there is room"
        nodes[copy.target] = msgspec.structs.replace(node, free_bytes=node.free_bytes - copy.size_bytes)
        replicas = tuple(sorted((*found.replicas, copy.target)))
        by_hash[copy.object_hash] = msgspec.structs.replace(found, replicas=replicas)
    for drop in planned.drops:
        found = by_hash[drop.object_hash]
        node = nodes[drop.node_id]
        nodes[drop.node_id] = msgspec.structs.replace(node, free_bytes=node.free_bytes + found.size_bytes)
        replicas = tuple(node_id for node_id in found.replicas if node_id != drop.node_id)
        by_hash[drop.object_hash] = msgspec.structs.replace(found, replicas=replicas)
    return list(by_hash.values()), nodes


@given(object_lists(), clusters(), st.integers(1, 3), st.integers(1, 3))
@settings(max_examples=200, deadline=None)
def test_healing_ends_with_empty_plan(
    objects: list[StoredObject], nodes: dict[NodeId, StoreNode], copies_per_node: int, reads_per_node: int
) -> None:
    budget = RepairBudget(copies_per_node=copies_per_node, reads_per_node=reads_per_node)
    ring = ring_of(nodes)
    before = {found.object_hash: len(counted(found, nodes)) for found in objects}
    for _ in range(200):
        planned = plan(objects, nodes, ring, budget, G)
        if planned.is_empty:
            break
        objects, nodes = carry_out(planned, objects, nodes)
    else:
        raise AssertionError("healing does not end")
    assert plan(objects, nodes, ring, budget, G).is_empty
    for found in objects:
        replica_count = len(counted(found, nodes))
        assert replica_count >= min(before[found.object_hash], found.replicas_wanted), "healing loses no replica"
        can_be_read = any(nodes[node_id].gives for node_id in found.replicas if node_id in nodes)
        if can_be_read:
            assert health(found, nodes) is Health.HEALTHY


@given(object_lists(), clusters())
@settings(max_examples=100, deadline=None)
def test_absent_object_is_never_in_plan(objects: list[StoredObject], nodes: dict[NodeId, StoreNode]) -> None:
    absent = {found.object_hash for found in objects if health(found, nodes) is Health.ABSENT}
    planned = plan(objects, nodes, ring_of(nodes), RepairBudget(), G)
    assert absent.isdisjoint(copy.object_hash for copy in planned.copies)
    assert absent.isdisjoint(drop.object_hash for drop in planned.drops)


@given(object_lists(), clusters())
@settings(max_examples=100, deadline=None)
def test_object_at_rest_is_never_in_plan(objects: list[StoredObject], nodes: dict[NodeId, StoreNode]) -> None:
    resting = [found for found in objects if is_at_rest(found, nodes)]
    assert plan(resting, nodes, ring_of(nodes), RepairBudget(), G).is_empty


def test_cluster_recovers_replicas_after_node_loss() -> None:
    nodes = nodes_of("abcde")
    objects = [make_object("abc", number=number) for number in range(30)]
    left = without("a", nodes)
    assert all(health(found, left) is Health.UNDER_REPLICATED for found in objects)
    ring = ring_of(left)
    rounds = 0
    while not (planned := plan(objects, left, ring, RepairBudget(), G)).is_empty:
        assert all(isinstance(copy, CopyReplica) for copy in planned.copies)
        objects, left = carry_out(planned, objects, left)
        rounds += 1
    assert rounds < 40
    assert all(len(counted(found, left)) == 3 for found in objects)


def test_deleted_object_is_dropped_by_reachable_holders() -> None:
    nodes = nodes_of("abcd", b=DRAINING, c=SUSPECT)
    found = msgspec.structs.replace(make_object("abcx"), deleting=True)
    planned = plan_for(found, nodes)
    assert planned.copies == ()
    assert [(drop.node_id, drop.object_hash) for drop in planned.drops] == [
        (NodeId("a"), found.object_hash),
        (NodeId("b"), found.object_hash),
    ]
    assert health(found, nodes) is Health.DELETING
    assert not is_at_rest(found, nodes)


def test_deletions_do_not_need_copy_budget() -> None:
    nodes = nodes_of("ab")
    short = [make_object("a", wanted=2, number=number) for number in range(4)]
    deleted = msgspec.structs.replace(make_object("ab", number=9), deleting=True)
    planned = plan([*short, deleted], nodes, ring_of(nodes), RepairBudget(copies_per_node=0, drops_per_node=1), G)
    assert planned.copies == ()
    assert [drop.node_id for drop in planned.drops] == ["a", "b"]
