"""Snapshots: a restored state equals the original one."""

import msgspec
import pytest

from harness.core import CoreHarness, register_node, replay
from weft.ledger.core.replay import follow
from weft.ledger.core.snapshot import Snapshot, capture, describe, parse_snapshot, restore, snapshot_bytes
from weft.ledger.core.state import State, state_digest
from weft.model.commands import AdmitBeat, DrainNode, NameObject, PlanRegion, RegisterEndpoint, RegisterObject
from weft.model.endpoint import TcpHalf
from weft.model.errors import SnapshotDamaged
from weft.model.ids import Incarnation, NodeId, Position, RegionName
from weft.model.object import ObjectHash
from weft.model.object_name import ObjectName


def populated_core() -> CoreHarness:
    """Return a core with rows in most tables."""
    core = CoreHarness.with_cluster(*(register_node(str(number), lend_stripes=8) for number in range(4)))
    for number in range(4):
        core.execute(AdmitBeat(node_id=NodeId(str(number)), incarnation=Incarnation(number + 1)))
    core.execute(RegisterEndpoint(node_id=NodeId("1"), half=TcpHalf(address="10.0.0.1", port=50051)))
    core.execute(PlanRegion(name=RegionName("scratch"), size_bytes=4 << 21))
    core.execute(RegisterObject(object_hash=ObjectHash("1" * 64), size_bytes=1, replicas_wanted=1))
    core.execute(NameObject(name=ObjectName("data/one"), object_hash=ObjectHash("1" * 64)))
    core.execute(DrainNode(node_id=NodeId("2")))
    return core


def tables(state: State) -> dict[str, object]:
    rows = {name: getattr(state, name) for name in State.__slots__}
    return {name: dict(table.rows) if hasattr(table, "rows") else table for name, table in rows.items()}


def test_restored_state_equals_original() -> None:
    core = populated_core()
    snapshot = parse_snapshot(snapshot_bytes(describe(core.state)), core.state.marks.position)
    restored = restore(snapshot)
    assert tables(restored) == tables(core.state)
    assert state_digest(restored) == state_digest(core.state) == snapshot.state_digest


@pytest.mark.parametrize("cut", range(1, len(populated_core().log)))
def test_snapshot_and_later_log_equal_whole_log(cut: int) -> None:
    log = populated_core().log
    state = restore(describe(replay(log[:cut])))
    for sealed in log[cut:]:
        state.merge(follow(state, sealed))
    assert tables(state) == tables(replay(log))


def test_equal_states_have_equal_snapshots() -> None:
    core = populated_core()
    again = restore(describe(replay(core.log)))
    assert snapshot_bytes(describe(again)) == snapshot_bytes(describe(core.state))


def test_captured_state_does_not_change_later() -> None:
    core = populated_core()
    before = snapshot_bytes(describe(core.state))
    held = capture(core.state)
    core.execute(register_node("new"))
    assert snapshot_bytes(describe(held)) == before


def test_modified_snapshot_is_refused() -> None:
    snapshot = describe(populated_core().state)
    forged = msgspec.structs.replace(snapshot, nodes=snapshot.nodes[1:])
    with pytest.raises(SnapshotDamaged, match="digest"):
        restore(forged)


@pytest.mark.parametrize(
    "body", [b"", b"\x80", b"not msgpack", b"\x81\xa1\xff\x00", snapshot_bytes(describe(populated_core().state))[:-1]]
)
def test_invalid_snapshot_bytes_are_refused(body: bytes) -> None:
    with pytest.raises(SnapshotDamaged):
        parse_snapshot(body, Position(3))


def test_snapshot_has_every_table() -> None:
    derived = {
        "attributes_footprint",
        "claim_numbers",
        "free_memory",
        "marks",
        "memory_uses",
        "name_counts",
        "receipt_marks",
        "region_ids",
    }
    assert set(State.__slots__) - derived <= set(Snapshot.__struct_fields__)
