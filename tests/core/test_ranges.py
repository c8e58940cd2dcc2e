"""The members of ranges: their order, their serials, and the limits."""

import pytest

from harness.core import CoreHarness, core_with_nodes, replay
from weft.ledger.core.snapshot import capture, describe, parse_snapshot, restore, snapshot_bytes
from weft.ledger.core.state import state_digest
from weft.model.commands import BanMachine, DestroyCluster, GiveUpNode, JoinRange, LeaveRange, RemoveNode
from weft.model.errors import InvalidField, NodeNotFound
from weft.model.ids import Incarnation, NodeId
from weft.model.range import MEMBERS_MAX, RANGES_MAX, RangeKey


def key(name: str = "r") -> RangeKey:
    return RangeKey(name=name, size_bytes=4_096, total_nodes=2)


def join(node: int, name: str = "r", incarnation: int = 1) -> JoinRange:
    return JoinRange(key=key(name), node_id=NodeId(str(node)), incarnation=Incarnation(incarnation), host="h", port=1)


def members(core: CoreHarness, name: str = "r") -> list[tuple[int, str]] | None:
    found = core.state.ranges.get(key(name).range_id)
    return None if found is None else [(member.serial, member.node_id) for member in found.members]


def test_serials_count_the_joins_of_all_ranges() -> None:
    core = core_with_nodes("0", "1")
    core.execute_batch(join(1), join(0, "other"), join(0))
    assert (members(core), members(core, "other")) == ([(1, "1"), (3, "0")], [(2, "0")])
    with pytest.raises(NodeNotFound):
        core.execute(join(2))


def test_only_a_new_incarnation_replaces_a_member() -> None:
    core = core_with_nodes("0", "1")
    core.execute_batch(join(0), join(1))
    assert core.execute(join(0)) == ()
    core.execute(join(0, incarnation=2))
    assert members(core) == [(2, "1"), (3, "0")]


def test_serial_survives_the_range_a_snapshot_and_the_cluster() -> None:
    core = core_with_nodes("0")
    core.execute_batch(join(0, "other"), join(0))
    leave = LeaveRange(range_id=key().range_id, serial=2)
    core.execute(leave)
    assert (members(core), core.execute(leave)) == (None, ())
    restored = restore(parse_snapshot(snapshot_bytes(describe(capture(core.state))), core.state.marks.position))
    assert (restored.range_serial, restored.ranges.rows) == (2, core.state.ranges.rows)
    assert state_digest(replay(core.log)) == state_digest(restored)
    core.execute(DestroyCluster())
    assert (core.state.range_serial, len(core.state.ranges)) == (2, 0)


@pytest.mark.parametrize("removal", [RemoveNode, BanMachine])
def test_removed_node_leaves_all_ranges(removal: type[RemoveNode | BanMachine]) -> None:
    core = core_with_nodes("0", "1")
    core.execute_batch(join(0), join(1), join(0, "other"))
    core.execute(removal(node_id=NodeId("0")))
    assert (members(core), members(core, "other")) == ([(2, "1")], None)


def test_full_range_takes_only_a_successor() -> None:
    core = core_with_nodes(*map(str, range(MEMBERS_MAX + 1)))
    core.execute_batch(*map(join, range(MEMBERS_MAX)))
    with pytest.raises(InvalidField, match="has 64 members"):
        core.execute(join(MEMBERS_MAX))
    core.execute(join(0, incarnation=2))
    assert (members(core) or [])[-1] == (MEMBERS_MAX + 1, "0")


def test_oldest_range_without_an_online_node_makes_space() -> None:
    core = core_with_nodes("0", "1")
    core.execute_batch(join(1, "0"), *(join(0, str(number)) for number in range(RANGES_MAX)))
    with pytest.raises(InvalidField, match="256 ranges in use"):
        core.execute(join(1))
    core.execute(GiveUpNode(node_id=NodeId("0"), incarnation=None))
    core.execute(join(1))
    assert [members(core, name) is not None for name in ("0", "1", "2", "r")] == [True, False, True, True]
