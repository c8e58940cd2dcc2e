"""Nodes: joining, leaving and restarting."""

import pytest

from harness.core import CoreHarness, register_node
from weft.ledger.core.holdings import target_generation
from weft.model.commands import (
    AdmitBeat,
    DestroyCluster,
    FoundCluster,
    GiveUpNode,
    PlanRegion,
    RegisterEndpoint,
    RegisterNode,
    RemoveNode,
)
from weft.model.endpoint import TcpHalf
from weft.model.errors import ClusterExists, ClusterNotFound, IncarnationRetired, NodeExists, NodeNotFound
from weft.model.events import LendingChanged, NodeIncarnated, NodeLost, NodeReturned
from weft.model.ids import Incarnation, NodeId, RegionName
from weft.model.node import NodeStatus
from weft.model.stripes import STRIPE_BYTES

A = NodeId("a")


def heartbeat(core: CoreHarness, incarnation: int) -> tuple[type, ...]:
    events = core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(incarnation)))
    return tuple(type(event) for event in events)


def test_only_one_cluster_can_exist() -> None:
    core = CoreHarness.with_cluster()
    with pytest.raises(ClusterExists):
        core.execute(FoundCluster(name="other", nodes=()))


def test_duplicate_node_prevents_founding() -> None:
    core = CoreHarness()
    with pytest.raises(NodeExists):
        core.execute(FoundCluster(name="c", nodes=(register_node("a"), register_node("a"))))
    assert core.state.cluster is None


@pytest.mark.parametrize(
    "command",
    [register_node("a"), RemoveNode(node_id=A), DestroyCluster(), AdmitBeat(node_id=A, incarnation=Incarnation(1))],
)
def test_commands_need_a_cluster(command: RegisterNode) -> None:
    with pytest.raises(ClusterNotFound):
        CoreHarness().execute(command)


def test_node_joins_only_once() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    with pytest.raises(NodeExists) as refusal:
        core.execute(register_node("a"))
    assert refusal.value.node_id == "a"


def test_removing_node_removes_endpoint() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    core.execute(RegisterEndpoint(node_id=A, half=TcpHalf(address="10.0.0.1", port=1)))
    core.execute(RemoveNode(node_id=A))
    assert A not in core.state.nodes
    assert A not in core.state.endpoints
    with pytest.raises(NodeNotFound):
        core.execute(RemoveNode(node_id=A))


def test_target_generation_grows_when_node_rejoins() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    heartbeat(core, 1)
    before = target_generation(core.state, A)
    core.execute(RemoveNode(node_id=A))
    core.execute(register_node("a"))
    assert target_generation(core.state, A) > before


@pytest.mark.parametrize(
    ("joined_as", "after_heartbeat"),
    [
        (NodeStatus.JOINING, NodeStatus.ONLINE),
        (NodeStatus.ONLINE, NodeStatus.ONLINE),
        (NodeStatus.OFFLINE, NodeStatus.ONLINE),
        (NodeStatus.DRAINING, NodeStatus.DRAINING),
    ],
)
def test_first_heartbeat_brings_node_online(joined_as: NodeStatus, after_heartbeat: NodeStatus) -> None:
    core = CoreHarness.with_cluster(register_node("a", status=joined_as))
    assert heartbeat(core, 1) == (NodeIncarnated,)
    row = core.state.nodes.get(A)
    assert row is not None
    assert (row.status, row.incarnation) == (after_heartbeat, 1)


def test_repeated_heartbeat_has_no_event() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    heartbeat(core, 1)
    assert heartbeat(core, 1) == ()


def test_heartbeat_revives_offline_node() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    heartbeat(core, 1)
    lost = core.execute(GiveUpNode(node_id=A, incarnation=Incarnation(1)))
    assert [type(event) for event in lost] == [NodeLost]
    assert core.execute(GiveUpNode(node_id=A, incarnation=Incarnation(1))) == ()
    assert heartbeat(core, 1) == (NodeReturned,)


def test_lending_less_keeps_planned_extents() -> None:
    core = CoreHarness.with_cluster(register_node("a", 4))
    core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(1), lend_bytes=4 * STRIPE_BYTES))
    core.execute(PlanRegion(name=RegionName("r"), size_bytes=3 * STRIPE_BYTES))
    lend_less = AdmitBeat(node_id=A, incarnation=Incarnation(1), lend_bytes=2 * STRIPE_BYTES)
    assert core.execute(lend_less) == (LendingChanged(node_id=A, lend_bytes=2 * STRIPE_BYTES),)
    assert core.execute(lend_less) == ()
    row = core.state.nodes.get(A)
    assert row is not None
    assert (row.reserved_bytes, row.free_bytes) == (3 * STRIPE_BYTES, 0)


def test_silence_of_old_incarnation_is_ignored() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    heartbeat(core, 1)
    heartbeat(core, 2)
    assert core.execute(GiveUpNode(node_id=A, incarnation=Incarnation(1))) == ()


def test_heartbeat_of_retired_incarnation_is_refused() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    for incarnation in (1, 2, 3):
        heartbeat(core, incarnation)
    for ended in (1, 2):
        for lend_bytes, remedy in ((1, "--name NAME$"), (0, "`Cluster.join`"), (None, "each pager its own node_id")):
            with pytest.raises(IncarnationRetired, match=remedy):
                core.execute(AdmitBeat(node_id="a", incarnation=ended, lend_bytes=lend_bytes))


def test_remembered_incarnations_are_bounded() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    for incarnation in range(1, 40):
        heartbeat(core, incarnation)
    row = core.state.nodes.get(A)
    assert row is not None
    assert row.retired == tuple(range(23, 39))


def test_commands_in_one_batch_are_decided_in_order() -> None:
    core = CoreHarness.with_cluster()
    first, second, third = core.execute_batch(register_node("a"), register_node("a"), RemoveNode(node_id=A))
    assert isinstance(second, NodeExists)
    assert not isinstance(first, Exception)
    assert not isinstance(third, Exception)
    assert A not in core.state.nodes


def test_destroying_cluster_clears_all_tables() -> None:
    core = CoreHarness.with_cluster(register_node("a", 4), register_node("b"))
    core.execute(DestroyCluster())
    state = core.state
    tables = (state.nodes, state.endpoints, state.regions, state.region_ids, state.attachments, state.holdings)
    assert [len(table) for table in tables] == [0] * 6
    assert state.cluster is None
    assert state.ledger is not None
