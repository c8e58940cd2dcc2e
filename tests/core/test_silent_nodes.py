"""Liveness of nodes: the state table, the effect of silence, and the delay when most nodes are silent at once."""

import itertools
from pathlib import Path

import msgspec
import pytest

from harness.core import CoreHarness, register_node
from weft.ledger.core.silent_nodes import TABLE, NodeTimeouts, Signal, Standing, judge, standing, step
from weft.model.commands import AdmitBeat, DescribeNode, DrainNode, GiveUpNode, PurgeNode, ResumeNode
from weft.model.events import (
    NodeAppeared,
    NodeDescribed,
    NodeDrained,
    NodeLost,
    NodeRegistered,
    NodeRemoved,
    NodeResumed,
    NodeReturned,
)
from weft.model.ids import Incarnation, NodeId
from weft.model.node import Capabilities, EngineHost, Node, NodeStatus, StorageHost

A = NodeId("a")
PAGE = Path(__file__).parents[2] / "docs" / "reference" / "nodes.md"
J, N, S, D, X, G = Standing
"""joining, online, suspect, draining, offline, gone"""

ROWS = [
    # state    register beat silence timeout drain resume purge remove
    (J, [J, N, J, X, D, J, J, G]),
    (N, [N, N, S, X, D, N, N, G]),
    (S, [N, N, S, X, D, S, S, G]),
    (D, [N, D, D, X, D, N, D, G]),
    (X, [N, N, X, X, X, X, G, G]),
    (G, [J, G, G, G, G, G, G, G]),
]


def engines(*pools: str, machine: str = "m") -> EngineHost:
    return EngineHost(
        machine_id=machine, address="http://10.0.0.1:9200", pool_ids=pools, capabilities=Capabilities(), version="1"
    )


def describe(**fields: object) -> DescribeNode:
    return DescribeNode(node_id=A, cluster_name="weft", **fields)  # type: ignore[arg-type]


def row(core: CoreHarness) -> Node:
    found = core.state.nodes.get(A)
    assert found is not None
    return found


@pytest.mark.parametrize(("state", "nexts"), ROWS, ids=[row[0].value for row in ROWS])
def test_state_table_of_nodes(state: Standing, nexts: list[Standing]) -> None:
    assert [step(state, signal) for signal in Signal] == nexts


def test_documentation_has_current_state_table() -> None:
    rows = [line.strip("| ").split("|") for line in PAGE.read_text().splitlines() if line.startswith("| **")]
    drawn = {cells[0].strip("* "): [cell.strip() for cell in cells[1:]] for cells in rows}
    for state, signals in TABLE.items():
        expected = [signals[signal].value if signal in signals else "·" for signal in Signal]
        assert drawn[state.value] == expected, state


def test_only_registering_leaves_gone() -> None:
    assert [signal for signal in Signal if step(Standing.GONE, signal) is not Standing.GONE] == [Signal.REGISTER]


@pytest.mark.parametrize(
    ("stored", "incarnated", "silence_ms", "expected"),
    [
        (NodeStatus.ONLINE, True, None, Standing.ONLINE),
        (NodeStatus.ONLINE, True, 10_000, Standing.ONLINE),
        (NodeStatus.ONLINE, True, 10_001, Standing.SUSPECT),
        (NodeStatus.ONLINE, True, 30_000, Standing.SUSPECT),
        (NodeStatus.ONLINE, True, 30_001, Standing.OFFLINE),
        (NodeStatus.ONLINE, False, 20_000, Standing.ONLINE),
        (NodeStatus.ONLINE, False, 20_001, Standing.SUSPECT),
        (NodeStatus.JOINING, False, 25_000, Standing.JOINING),
        (NodeStatus.JOINING, False, 30_001, Standing.OFFLINE),
        (NodeStatus.DRAINING, True, 29_000, Standing.DRAINING),
        (NodeStatus.DRAINING, True, 30_001, Standing.OFFLINE),
        (NodeStatus.OFFLINE, True, 0, Standing.OFFLINE),
    ],
)
def test_standing_after_silence(
    stored: NodeStatus, incarnated: bool, silence_ms: int | None, expected: Standing
) -> None:
    core = CoreHarness.with_cluster(register_node("a", status=stored))
    record = row(core)
    if incarnated:
        record = msgspec.structs.replace(record, incarnation=Incarnation(1))
    assert standing(record, silence_ms, NodeTimeouts()) is expected


def test_node_without_expected_heartbeats_is_never_silent() -> None:
    record = row(CoreHarness.with_cluster(register_node("a")))
    assert not record.is_watched
    assert standing(record, None, NodeTimeouts()) is Standing.ONLINE


def silences(*ms: int) -> dict[NodeId, int]:
    return {NodeId(f"n{index}"): silence for index, silence in enumerate(ms)}


@pytest.mark.parametrize(
    ("silent", "watched", "lost", "doubted"),
    [
        (silences(30_001), 1, 1, 0),
        (silences(30_001, 30_001), 2, 2, 0),
        (silences(31_000, 31_000, 31_000), 5, 0, 3),
        (silences(31_000, 31_000, 31_000), 6, 3, 0),
        (silences(60_000, 60_000, 60_000), 3, 0, 3),
        (silences(60_001, 60_001, 60_001), 3, 3, 0),
        (silences(60_001, 31_000, 31_000), 3, 1, 2),
    ],
)
def test_mass_silence_is_doubted_for_a_while(silent: dict[NodeId, int], watched: int, lost: int, doubted: int) -> None:
    verdict = judge(silent, watched, NodeTimeouts())
    assert (len(verdict.lost), len(verdict.doubted)) == (lost, doubted)
    assert not verdict.lost & verdict.doubted


def test_doubted_node_is_suspect() -> None:
    record = row(CoreHarness.with_cluster(register_node("a")))
    assert standing(record, 31_000, NodeTimeouts(), doubted=True) is Standing.SUSPECT


def test_first_registered_node_founds_cluster() -> None:
    core = CoreHarness()
    _, registered = core.execute(describe(engines=engines("p")))
    assert isinstance(registered, NodeRegistered)
    assert core.state.cluster is not None
    assert core.state.cluster.name == "weft"
    assert (row(core).status, row(core).is_watched) == (NodeStatus.JOINING, True)


def test_repeated_description_changes_nothing() -> None:
    core = CoreHarness.with_cluster()
    core.execute(describe(engines=engines("p")))
    core.execute(describe(storage=StorageHost(zone="z", addr="a:1", capacity_gb=7)))
    assert core.execute(describe(engines=engines("p"))) == ()
    assert core.execute(describe(storage=StorageHost(zone="z", addr="a:1", capacity_gb=7))) == ()


def test_each_interface_replaces_only_its_own_fields() -> None:
    core = CoreHarness.with_cluster(register_node("a", 4))
    core.execute(describe(engines=engines("p", "q")))
    core.execute(describe(storage=StorageHost(zone="z", addr="a:1", capacity_gb=7)))
    (changed,) = core.execute(describe(engines=engines("q")))
    assert changed == NodeDescribed(node_id=A, engines=engines("q"))
    record = row(core)
    assert record.machine is not None
    assert (record.machine.hostname, record.zone, record.capacity_gb) == ("host-a", "z", 7)
    assert record.engines == engines("q")


def test_cluster_interface_adds_missing_fields() -> None:
    core = CoreHarness.with_cluster()
    core.execute(describe(engines=engines("p")))
    core.execute(register_node("a", 4))
    record = row(core)
    assert (record.memory_mb, record.lend_bytes > 0, record.engines) == (8192, True, engines("p"))


def test_heartbeat_without_incarnation_brings_node_online() -> None:
    core = CoreHarness.with_cluster()
    core.execute(describe(engines=engines("p")))
    assert core.execute(AdmitBeat(node_id=A, incarnation=None)) == (NodeAppeared(node_id=A),)
    assert core.execute(AdmitBeat(node_id=A, incarnation=None)) == ()
    assert row(core).status is NodeStatus.ONLINE


def test_drained_node_stays_drained_after_silence() -> None:
    core = CoreHarness.with_cluster()
    core.execute(describe(engines=engines("p")))
    core.execute(AdmitBeat(node_id=A, incarnation=None))
    assert core.execute(DrainNode(node_id=A)) == (NodeDrained(node_id=A),)
    assert core.execute(DrainNode(node_id=A)) == ()
    assert core.execute(GiveUpNode(node_id=A, incarnation=None)) == (NodeLost(node_id=A),)
    assert row(core).status is NodeStatus.OFFLINE
    assert core.execute(AdmitBeat(node_id=A, incarnation=None)) == (NodeReturned(node_id=A),)
    assert row(core).status is NodeStatus.DRAINING
    assert core.execute(ResumeNode(node_id=A)) == (NodeResumed(node_id=A),)
    assert row(core).status is NodeStatus.ONLINE


def test_registering_again_ends_drain_and_silence() -> None:
    core = CoreHarness.with_cluster()
    core.execute(describe(engines=engines("p")))
    core.execute(DrainNode(node_id=A))
    core.execute(GiveUpNode(node_id=A, incarnation=None))
    events = core.execute(describe(engines=engines("p")))
    assert events == (NodeResumed(node_id=A), NodeReturned(node_id=A))
    assert row(core).status is NodeStatus.ONLINE


def test_heartbeat_of_leaving_node_drains_it() -> None:
    core = CoreHarness.with_cluster(register_node("a"))
    core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(1)))
    assert core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(1), draining=True)) == (NodeDrained(node_id=A),)


def test_only_offline_nodes_are_purged() -> None:
    core = CoreHarness.with_cluster()
    core.execute(describe(engines=engines("p")))
    assert core.execute(PurgeNode(node_id=A)) == ()
    core.execute(GiveUpNode(node_id=A, incarnation=None))
    assert core.execute(PurgeNode(node_id=A)) == (NodeRemoved(node_id=A),)
    assert core.execute(PurgeNode(node_id=A)) == ()


def test_every_stored_status_has_a_standing() -> None:
    for status, signal in itertools.product(NodeStatus, [Signal.BEAT, Signal.TIMEOUT, Signal.DRAIN, Signal.RESUME]):
        assert step(Standing(status), signal).status in NodeStatus
