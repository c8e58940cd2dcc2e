"""The replication index, which is updated with each change, equals a scan of all objects."""

from typing import Any

import msgspec
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.core.test_object_repair_plan import (
    DRAINING,
    FULL,
    KEEPER,
    SUSPECT,
    carry_out,
    clusters,
    letters,
    make_object,
    ring_of,
)
from weft.ledger.core.object_placement import counted
from weft.ledger.core.object_repair_index import Need, Replication
from weft.ledger.core.object_repair_plan import Health, RepairBudget, health, plan
from weft.ledger.core.object_stores import StoreNode, Stores
from weft.model.ids import Generation, NodeId
from weft.model.object import ObjectHash, StoredObject

G = Generation(1)

changes = st.one_of(
    st.tuples(letters, st.sampled_from([None, KEEPER, DRAINING, SUSPECT, FULL])),
    st.tuples(
        st.integers(0, 12),
        st.one_of(
            st.none(),
            st.tuples(st.sets(letters), st.integers(1, 4), st.sampled_from([0, 10, 20]), st.booleans()),
        ),
    ),
)


def apply_change(replication: Replication, nodes: Stores, objects: dict[ObjectHash, StoredObject], change: Any) -> None:
    """Replace one node or one object."""
    which, how = change
    if isinstance(which, str):
        nodes.put(NodeId(which), how)
        replication.review(NodeId(which))
        return
    object_hash = make_object("", number=which).object_hash
    if how is None:
        objects.pop(object_hash, None)
    else:
        holders, wanted, size_bytes, deleting = how
        found = make_object("".join(holders), wanted=wanted, number=which, size_bytes=size_bytes)
        objects[object_hash] = msgspec.structs.replace(found, deleting=deleting)
    replication.note(object_hash, objects.get(object_hash))


@given(clusters(), st.lists(changes, max_size=40))
@settings(max_examples=300, deadline=None)
def test_index_matches_scan_of_all_objects(first: dict[NodeId, StoreNode], steps: list[tuple[Any, Any]]) -> None:
    nodes, objects = Stores(first), dict[ObjectHash, StoredObject]()
    replication = Replication(nodes)
    for change in steps:
        apply_change(replication, nodes, objects, change)
        ordered = [objects[object_hash] for object_hash in sorted(objects)]
        by_health = {one: [found for found in ordered if health(found, dict(nodes)) is one] for one in Health}
        listed = [found for found in ordered if not found.deleting]
        short, absent = by_health[Health.UNDER_REPLICATED], by_health[Health.ABSENT]
        assert replication.page("", 100) == listed
        assert replication.under_replicated_count() == len(short)
        assert replication.count(Need.ABSENT) == len(absent)
        assert replication.deleted_count == len(by_health[Health.DELETING])
        for count_max in (1, 100):
            assert replication.page_of("", count_max, under_replicated=True) == short[:count_max]
        after = listed[0].object_hash if listed else ""
        both = [found for found in listed if found in short or found in absent]
        assert replication.page_of(after, 100, under_replicated=True, absent=True) == [
            found for found in both if found.object_hash > after
        ]
        held = {found.object_hash for found in ordered if "a" in found.replicas}
        assert set(replication.held_by(NodeId("a"))) == held


@given(clusters(), st.lists(changes, max_size=30))
@settings(max_examples=200, deadline=None)
def test_plans_from_index_repair_everything(first: dict[NodeId, StoreNode], steps: list[tuple[Any, Any]]) -> None:
    nodes, objects = Stores(first), dict[ObjectHash, StoredObject]()
    replication, budget = Replication(nodes), RepairBudget(copies_per_node=2, drops_per_node=2)
    for change in steps:
        apply_change(replication, nodes, objects, change)
    ring = ring_of(nodes)
    for _ in range(100):
        planned = plan(replication, nodes, ring, budget, G)
        if planned.is_empty:
            break
        found, now = carry_out(planned, list(objects.values()), dict(nodes))
        for node_id, node in now.items():
            nodes.put(node_id, node)
        for one in found:
            objects[one.object_hash] = one
            replication.note(one.object_hash, one)
    assert plan(replication, nodes, ring, budget, G).is_empty
    assert plan(objects.values(), nodes, ring, budget, G).is_empty, "the index missed nothing"


def test_plan_skips_objects_that_cannot_be_repaired() -> None:
    nodes = Stores({NodeId("a"): KEEPER})
    replication = Replication(nodes, [make_object("a", number=number) for number in range(1_000)])
    assert replication.count(Need.SHORT) == 1_000
    assert replication.under_replicated_count() == 0

    class Unreadable(dict[ObjectHash, StoredObject]):
        def __getitem__(self, object_hash: ObjectHash) -> StoredObject:
            raise AssertionError("the plan must not read this object")

    replication._rows = Unreadable(replication._rows)
    assert plan(replication, nodes, ring_of(nodes), RepairBudget(), G).is_empty


def test_plan_size_is_limited() -> None:
    nodes = Stores({NodeId(letter): KEEPER for letter in "abcdefgh"})
    replication = Replication(nodes, [make_object("a", wanted=2, number=number) for number in range(100)])
    planned = plan(replication, nodes, ring_of(nodes), RepairBudget(copies_planned=10), G)
    assert len(planned.copies) == 10
    assert all(len(counted(found, nodes)) == 1 for found in replication.page("", 100))
