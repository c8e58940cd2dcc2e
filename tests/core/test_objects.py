"""Records of objects: the first registration counts, and a replica exists once its holder reports it."""

import msgspec
import pytest

from harness.core import CoreHarness, register_node, replay
from weft.ledger.core.object import existing_object
from weft.ledger.core.state import state_digest
from weft.model.commands import (
    AdmitBeat,
    DeleteObject,
    DestroyCluster,
    GiveUpNode,
    MarkHealed,
    MarkMissing,
    RegisterNode,
    RegisterObject,
    RemoveNode,
    ReportReplicas,
)
from weft.model.constants import LEFT_NODES_MAX, LedgerPolicy
from weft.model.errors import InvalidField, NodeNotFound, ObjectBeingDeleted, ObjectNotFound
from weft.model.events import ObjectDeleted, ObjectRegistered, ReplicaAdded, ReplicaRemoved
from weft.model.ids import Incarnation, NodeId
from weft.model.object import (
    CHUNK_BYTES,
    ObjectHash,
    StoredObject,
    chunk_count,
    chunk_size,
    is_content_hash,
    parse_object_hash,
)

A, B = NodeId("a"), NodeId("b")
ONE, OTHER = ObjectHash("1" * 64), ObjectHash("2" * 64)
INCARNATION = Incarnation(1)


def build_core(*names: str) -> CoreHarness:
    """Return a core with nodes that sent heartbeats, and one object of 100 bytes that needs three replicas."""
    core = CoreHarness.with_cluster(*(register_node(name) for name in names))
    for name in names:
        core.execute(AdmitBeat(node_id=NodeId(name), incarnation=INCARNATION))
    core.execute(RegisterObject(object_hash=ONE, size_bytes=100, replicas_wanted=3))
    return core


def stored_object(core: CoreHarness, object_hash: ObjectHash = ONE) -> StoredObject:
    found = core.state.objects.get(object_hash)
    assert found is not None
    return found


def test_second_registration_keeps_first_size() -> None:
    core = build_core()
    assert core.execute(RegisterObject(object_hash=ONE, size_bytes=7, replicas_wanted=1)) == ()
    assert (stored_object(core).size_bytes, stored_object(core).replicas_wanted) == (100, 3)


def test_later_registration_can_raise_number_of_copies() -> None:
    core = build_core("a")
    core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,)))
    before = stored_object(core)
    (event,) = core.execute(RegisterObject(object_hash=ONE, size_bytes=7, replicas_wanted=5))
    assert stored_object(core) == msgspec.structs.replace(before, replicas_wanted=5)
    assert isinstance(event, ObjectRegistered)
    assert core.execute(RegisterObject(object_hash=ONE, size_bytes=100, replicas_wanted=5)) == ()


def test_later_registration_of_other_name_changes_nothing() -> None:
    core = build_core()
    name = ObjectHash("abc123def456...")
    core.execute(RegisterObject(object_hash=name, size_bytes=1, replicas_wanted=1))
    assert core.execute(RegisterObject(object_hash=name, size_bytes=1, replicas_wanted=3)) == ()


def test_replica_exists_once_holder_reports_it() -> None:
    core = build_core("a")
    assert stored_object(core).replicas == ()
    (event,) = core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,)))
    assert event == ReplicaAdded(object_hash=ONE, node_id=A)
    assert stored_object(core).replicas == (A,)


def test_repeated_report_adds_one_replica() -> None:
    core = build_core("a")
    core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE, ONE)))
    assert core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,))) == ()
    assert stored_object(core).replicas == (A,)


def test_replicas_are_sorted_by_node() -> None:
    one, other = build_core("a", "b"), build_core("a", "b")
    for core, order in ((one, (A, B)), (other, (B, A))):
        for node_id in order:
            core.execute(ReportReplicas(node_id=node_id, incarnation=INCARNATION, held=(ONE,)))
    assert stored_object(one) == stored_object(other)


def test_marks_remove_and_add_replica() -> None:
    core = build_core("a")
    core.execute(MarkHealed(object_hash=ONE, node_id=A))
    assert stored_object(core).replicas == (A,)
    (event,) = core.execute(MarkMissing(object_hash=ONE, node_id=A))
    assert event == ReplicaRemoved(object_hash=ONE, node_id=A, reason="marked")
    assert stored_object(core).replicas == ()


@pytest.mark.parametrize(
    ("object_hash", "node_id"), [(OTHER, A), (ONE, A), (ONE, NodeId("nobody"))], ids=["object", "copy", "node"]
)
def test_marking_unknown_replica_missing_changes_nothing(object_hash: ObjectHash, node_id: NodeId) -> None:
    assert build_core("a").execute(MarkMissing(object_hash=object_hash, node_id=node_id)) == ()


def test_marking_unknown_object_healed_is_refused() -> None:
    core = build_core("a")
    with pytest.raises(ObjectNotFound):
        core.execute(MarkHealed(object_hash=OTHER, node_id=A))
    assert OTHER not in core.state.objects


def test_replica_on_unknown_node_is_refused() -> None:
    with pytest.raises(NodeNotFound):
        build_core("a").execute(MarkHealed(object_hash=ONE, node_id=NodeId("nobody")))


def test_removing_node_removes_its_replicas() -> None:
    core = build_core("a", "b")
    for node_id in (A, B):
        core.execute(ReportReplicas(node_id=node_id, incarnation=INCARNATION, held=(ONE,)))
    core.execute(RemoveNode(node_id=A))
    assert stored_object(core).replicas == (B,)


def test_rejoined_node_must_report_replicas_again() -> None:
    core = build_core("a")
    core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,)))
    core.execute(RemoveNode(node_id=A))
    rejoin: RegisterNode = register_node("a")
    core.execute(rejoin)
    assert stored_object(core).replicas == ()
    assert core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,))) == (), "no heartbeat yet"


def test_offline_node_keeps_its_replicas() -> None:
    core = build_core("a")
    core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,)))
    core.execute(GiveUpNode(node_id=A, incarnation=INCARNATION))
    assert stored_object(core).replicas == (A,)


def test_restarted_node_keeps_its_replicas() -> None:
    core = build_core("a")
    core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,)))
    core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(2)))
    assert stored_object(core).replicas == (A,)


def test_report_of_old_incarnation_is_ignored() -> None:
    core = build_core("a")
    core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(2)))
    assert core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,))) == ()


def test_report_of_unregistered_object_is_ignored() -> None:
    assert (
        build_core("a").execute(
            ReportReplicas(node_id=A, incarnation=INCARNATION, held=(OTHER,), gone=((OTHER, "missing"),))
        )
        == ()
    )


@pytest.mark.parametrize("reason", ["missing", "corrupt", "dropped"])
def test_reported_loss_removes_replica_with_reason(reason: str) -> None:
    core = build_core("a")
    core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,)))
    (event,) = core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, gone=((ONE, reason),)))
    assert event == ReplicaRemoved(object_hash=ONE, node_id=A, reason=reason)


def test_destroying_cluster_removes_objects() -> None:
    core = build_core("a")
    core.execute(DestroyCluster())
    assert len(core.state.objects) == 0


def test_replay_restores_objects() -> None:
    core = build_core("a", "b")
    core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(ONE,)))
    core.execute(MarkHealed(object_hash=ONE, node_id=B))
    core.execute(RemoveNode(node_id=A))
    assert state_digest(replay(core.log)) == state_digest(core.state)


def test_registration_is_one_complete_event() -> None:
    core = CoreHarness.with_cluster()
    (event,) = core.execute(RegisterObject(object_hash=ONE, size_bytes=0, replicas_wanted=2))
    assert event == ObjectRegistered(object_hash=ONE, size_bytes=0, replicas_wanted=2, at_ms=core.now_ms)


@pytest.mark.parametrize(
    ("written", "parsed"),
    [("AB" * 32, "ab" * 32), ("abc123def456...", "abc123def456..."), ("QmXyz", "QmXyz"), ("AB" * 31, "AB" * 31)],
)
def test_only_sha256_is_converted_to_lower_case(written: str, parsed: str) -> None:
    assert parse_object_hash(written) == parsed


@pytest.mark.parametrize("wrong", ["", "a b", "x" * 129, "a/b", "ü"])
def test_invalid_hash_is_refused(wrong: str) -> None:
    with pytest.raises(InvalidField):
        parse_object_hash(wrong)


def test_only_sha256_can_be_verified() -> None:
    assert is_content_hash(ONE)
    assert not is_content_hash(ObjectHash("abc123def456..."))


@pytest.mark.parametrize(
    ("size_bytes", "chunks", "last"),
    [(0, 0, None), (1, 1, 1), (CHUNK_BYTES, 1, CHUNK_BYTES), (CHUNK_BYTES + 5, 2, 5)],
)
def test_last_chunk_may_be_shorter(size_bytes: int, chunks: int, last: int | None) -> None:
    assert chunk_count(size_bytes) == chunks
    if last is not None:
        assert chunk_size(size_bytes, chunks - 1) == last


def report_held(core: CoreHarness, *names: str) -> None:
    for name in names:
        core.execute(ReportReplicas(node_id=NodeId(name), incarnation=INCARNATION, held=(ONE,)))


def report_dropped(core: CoreHarness, name: str) -> None:
    core.execute(ReportReplicas(node_id=NodeId(name), incarnation=INCARNATION, gone=((ONE, "dropped"),)))


def test_deleted_object_vanishes_with_last_replica() -> None:
    core = build_core("a", "b")
    report_held(core, "a", "b")
    assert core.execute(DeleteObject(object_hash=ONE)) == (ObjectDeleted(object_hash=ONE),)
    with pytest.raises(ObjectNotFound):
        existing_object(core.state, ONE)
    assert stored_object(core).deleting
    report_dropped(core, "a")
    assert stored_object(core).replicas == (B,)
    report_dropped(core, "b")
    assert core.state.objects.get(ONE) is None
    assert state_digest(replay(core.log)) == state_digest(core.state)


def test_deleting_object_without_replica_removes_it() -> None:
    core = build_core("a")
    core.execute(DeleteObject(object_hash=ONE))
    assert core.state.objects.get(ONE) is None
    with pytest.raises(ObjectNotFound):
        core.execute(DeleteObject(object_hash=ONE))


def test_second_delete_changes_nothing() -> None:
    core = build_core("a")
    report_held(core, "a")
    core.execute(DeleteObject(object_hash=ONE))
    assert core.execute(DeleteObject(object_hash=ONE)) == ()
    with pytest.raises(ObjectNotFound):
        core.execute(MarkHealed(object_hash=ONE, node_id=A))


def test_marked_replicas_do_not_delay_deletion() -> None:
    core = build_core("a")
    core.execute(register_node("b"))
    for name in (A, B):
        core.execute(MarkHealed(object_hash=ONE, node_id=name))
    core.execute(DeleteObject(object_hash=ONE))
    assert stored_object(core).replicas == (A,), "b never sent a heartbeat, so it keeps no object"
    core.execute(MarkMissing(object_hash=ONE, node_id=A))
    assert core.state.objects.get(ONE) is None, "a client may mark any replica missing"


def rejoin_node(core: CoreHarness, name: str) -> None:
    core.execute(register_node(name))
    core.execute(AdmitBeat(node_id=NodeId(name), incarnation=INCARNATION))


def test_removed_holder_drops_object_when_it_rejoins() -> None:
    core = build_core("a")
    report_held(core, "a")
    core.execute(DeleteObject(object_hash=ONE))
    core.execute(RemoveNode(node_id=A))
    found = stored_object(core)
    assert (found.deleting, found.replicas, found.left) == (True, (), (A,))
    rejoin_node(core, "a")
    report_held(core, "a")
    assert stored_object(core).replicas == (A,), "so the plan has it dropped"
    report_dropped(core, "a")
    assert core.state.objects.get(ONE) is None
    assert state_digest(replay(core.log)) == state_digest(core.state)


def test_deletion_remembers_holder_that_left_before() -> None:
    core = build_core("a", "b")
    report_held(core, "a", "b")
    core.execute(RemoveNode(node_id=B))
    assert (stored_object(core).replicas, stored_object(core).left) == ((A,), (B,))
    core.execute(DeleteObject(object_hash=ONE))
    report_dropped(core, "a")
    assert (stored_object(core).replicas, stored_object(core).left) == ((), (B,))
    core.execute(RegisterObject(object_hash=ONE, size_bytes=100, replicas_wanted=2))
    assert (stored_object(core).deleting, stored_object(core).left) == (False, (B,)), "registered without waiting for b"


def test_rejoined_node_without_replica_is_forgotten() -> None:
    core = build_core("a", "b")
    report_held(core, "a", "b")
    core.execute(RemoveNode(node_id=B))
    core.execute(DeleteObject(object_hash=ONE))
    report_dropped(core, "a")
    rejoin_node(core, "b")
    core.execute(ReportReplicas(node_id=B, incarnation=INCARNATION, gone=((ONE, "missing"),)))
    assert core.state.objects.get(ONE) is None


def test_departed_holder_can_be_marked_missing() -> None:
    core = build_core("a")
    report_held(core, "a")
    core.execute(DeleteObject(object_hash=ONE))
    core.execute(RemoveNode(node_id=A))
    core.execute(MarkMissing(object_hash=ONE, node_id=A))
    assert core.state.objects.get(ONE) is None


def test_remembered_departed_holders_are_bounded() -> None:
    names = [f"n{index:02}" for index in range(LEFT_NODES_MAX + 1)]
    core = build_core(*names)
    for name in names:
        report_held(core, name)
        core.execute(RemoveNode(node_id=NodeId(name)))
    assert stored_object(core).left == tuple(names[1:])


def test_deletions_waiting_for_departed_nodes_are_bounded() -> None:
    core = CoreHarness.with_cluster(register_node("a"), policy=LedgerPolicy(deleted_awaited_max=2))
    core.execute(AdmitBeat(node_id=A, incarnation=INCARNATION))
    names = [ObjectHash(f"{index:064x}") for index in range(4)]
    for name in reversed(names):
        core.execute(RegisterObject(object_hash=name, size_bytes=1, replicas_wanted=1))
        core.execute(ReportReplicas(node_id=A, incarnation=INCARNATION, held=(name,)))
        core.now_ms += 1
    for name in names[1:]:
        core.execute(DeleteObject(object_hash=name))
    core.execute(RemoveNode(node_id=A))
    assert sorted(one.object_hash for one in core.state.objects.values()) == names[:3], (
        "the object that is not deleted stays, and the two newest deletions"
    )
    assert state_digest(replay(core.log)) == state_digest(core.state)


def test_copy_finished_after_deletion_is_dropped_too() -> None:
    core = build_core("a", "b")
    report_held(core, "a")
    core.execute(DeleteObject(object_hash=ONE))
    report_held(core, "b")
    assert stored_object(core).replicas == (A, B)


def test_hash_is_reusable_once_online_holders_dropped_object() -> None:
    core = build_core("a", "b")
    report_held(core, "a", "b")
    core.execute(DeleteObject(object_hash=ONE))
    again = RegisterObject(object_hash=ONE, size_bytes=100, replicas_wanted=2)
    with pytest.raises(ObjectBeingDeleted) as refusal:
        core.execute(again)
    assert (refusal.value.nodes, refusal.value.temporary) == ([A, B], True)
    report_dropped(core, "a")
    core.execute(GiveUpNode(node_id=B, incarnation=INCARNATION))
    core.execute(again)
    found = stored_object(core)
    assert (found.deleting, found.replicas, found.replicas_wanted) == (False, (B,), 2), "b still has the same bytes"
    assert state_digest(replay(core.log)) == state_digest(core.state)
