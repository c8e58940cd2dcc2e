"""A node against the real coordinator: joining, holding extents, reconnecting and leaving."""

import asyncio
import math
import random
import time
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from harness.core import register_node
from tests.agent.local_cluster import (
    DEADLINE_S,
    MIB,
    FakeMemory,
    LocalCluster,
    found_coordinator,
    node_settings,
    until,
    wait_for_value,
)
from weft.agent.node import Agent
from weft.agent.status_log import StatusLog
from weft.api.client.call import ApiCall
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.client.flow import Flow
from weft.api.client.retry import perform
from weft.api.client.system_clock import AsyncSystemClock
from weft.api.cluster import ClusterDestroyedBody
from weft.api.heartbeat import BeatBody, BeatReply
from weft.coordinator.writer.writer import internal_cause
from weft.dataplane.peer_transports import PeerDistance
from weft.dataplane.rdma import RdmaRecord
from weft.model.commands import FoundCluster
from weft.model.endpoint import parse_gid
from weft.model.errors import CapacityExceeded, ClusterNotFound, IncarnationRetired, RegionNotReady, Unreachable


async def test_first_node_creates_cluster(local: LocalCluster) -> None:
    first = await local.start("a", lend_mib=4096)
    await local.start("b")

    cluster = await local.ask(local.questions.cluster())
    assert cluster.name == "weft"
    assert [member.node_id for member in cluster.members] == ["a", "b"]
    assert first.announced == ["weft node a lending 4.0 GiB at 127.0.0.1:50051"]


async def test_simultaneous_first_nodes_share_one_cluster(local: LocalCluster) -> None:
    nodes = [local.begin(name) for name in "abcd"]
    await until(lambda: all(node.announced for node in nodes))

    cluster = await local.ask(local.questions.cluster())
    assert cluster.nodes == 4


async def test_registered_endpoint_has_listening_port(local: LocalCluster) -> None:
    node = await local.start("a")

    endpoints = await local.ask(local.questions.endpoints())
    assert endpoints.endpoints["a"].tcp_port == node.memory.port


async def test_rdma_node_registers_queue_pair_and_tcp(local: LocalCluster) -> None:
    def with_rdma(memory: FakeMemory) -> None:
        memory.rdma = RdmaRecord(queue_pair=17, lid=0, gid="::ffff:10.0.2.15", packet_sequence=0xABCDEF)

    node = await local.start("a", prepare=with_rdma)
    await local.start("b")

    endpoints = (await local.ask(local.questions.endpoints())).endpoints
    published = endpoints["a"]
    assert published.transport_type == "rdma"
    assert (published.rdma_qpn, published.rdma_lid, published.rdma_psn) == (17, 0, 0xABCDEF)
    assert parse_gid(published.rdma_gid or "") == parse_gid("::ffff:10.0.2.15")
    assert published.tcp_port == node.memory.port
    assert endpoints["b"].transport_type == "tcp"


async def test_device_changes_update_endpoint(local: LocalCluster) -> None:
    record = RdmaRecord(queue_pair=17, lid=0, gid="::ffff:10.0.2.15", packet_sequence=1)

    def with_rdma(memory: FakeMemory) -> None:
        memory.rdma, memory.looks_for_rdma = record, True

    node = await local.start("a", prepare=with_rdma)

    async def is_registered_as(transport: str) -> None:
        await wait_for_value(
            lambda: local.ask(local.questions.endpoints()),
            lambda seen: seen.endpoints["a"].transport_type == transport,
        )

    await is_registered_as("rdma")
    node.memory.rdma = None
    await is_registered_as("tcp")
    node.memory.rdma = record
    await is_registered_as("rdma")
    await until(lambda: node.remarks.count("the device came or went") == 2)


async def test_planned_region_becomes_ready(local: LocalCluster) -> None:
    a, b = await local.start("a"), await local.start("b")
    await local.ask(local.questions.plan_region("scratch", 8 * MIB))

    region = await local.ask(local.questions.ready_region("scratch"))
    assert region.state == "ready"
    assert sum(a.memory.held.values()) == sum(b.memory.held.values()) == 4 * MIB


async def test_short_reservation_is_reported_by_the_next_heartbeat(
    local: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.agent.heartbeats._SHORT_STEPS_S", DEADLINE_S)
    await local.start("a")
    beat, reported = CoordinatorApi.beat, []

    def recording(api: CoordinatorApi, node_id: str, body: BeatBody) -> Flow[BeatReply]:
        reported.append((body.generation, len(body.observations.extents)))
        return beat(api, node_id, body)

    monkeypatch.setattr(CoordinatorApi, "beat", recording)
    await local.ask(local.questions.plan_region("scratch", 2 * MIB))
    await local.ask(local.questions.ready_region("scratch"))

    assert {extents for generation, extents in reported if generation == reported[-1][0]} == {1}


async def test_region_fails_when_lender_has_no_memory(local: LocalCluster) -> None:
    def fill(memory: FakeMemory) -> None:
        memory.full = True

    node = await local.start("a", prepare=fill)
    await local.ask(local.questions.plan_region("scratch", 8 * MIB))

    with pytest.raises(RegionNotReady, match="the machine has no memory left"):
        await local.ask(local.questions.ready_region("scratch"))
    assert any("cannot hold extent 0 of scratch" in remark for remark in node.remarks)


async def test_attach_waits_only_for_its_own_fence(local: LocalCluster) -> None:
    node = await local.start("a")
    await local.ask(local.questions.plan_region("quick", 2 * MIB))
    first = await local.ask(local.questions.attach("quick", "exclusive", "test"))
    await local.ask(local.questions.detach("quick", first.attachment_id))
    node.memory.gate.clear()
    await local.ask(local.questions.plan_region("slow", 2 * MIB))

    second = await local.ask(local.questions.attach("quick", "exclusive", "test"))

    assert second.generation > first.generation
    assert ("raise", second.generation) in node.memory.steps
    slow = await local.ask(local.questions.region("slow"))
    assert slow.state == "planned"
    node.memory.gate.set()


async def test_deleted_region_frees_memory(local: LocalCluster) -> None:
    node = await local.start("a")
    await local.ask(local.questions.plan_region("scratch", 8 * MIB))
    await local.ask(local.questions.ready_region("scratch"))

    await local.ask(local.questions.delete_region("scratch"))

    await until(lambda: node.memory.held == {})
    await wait_for_value(lambda: local.ask(local.questions.regions()), lambda listed: listed.free_bytes == 64 * MIB)


async def test_peers_measure_distance_to_new_node(local: LocalCluster) -> None:
    a = await local.start("a")
    b = await local.start("b")

    await until(lambda: ("127.0.0.1", b.memory.port) in a.memory.measured)
    await until(lambda: ("127.0.0.1", a.memory.port) in b.memory.measured)
    assert ("127.0.0.1", a.memory.port) not in a.memory.measured


async def test_node_of_a_large_cluster_knows_its_successor_and_its_sources(
    local: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.coordinator.liveness.peer_lists.ALL_ENDPOINTS_MAX", 0)
    monkeypatch.setattr("weft.coordinator.liveness.peer_lists.PEERS_REPORTED_MAX", 1)
    monkeypatch.setattr("weft.agent.heartbeats.Directory.refresh", lambda *_: pytest.fail("all endpoints were fetched"))
    known: dict[FakeMemory, set[str]] = {}
    monkeypatch.setattr(FakeMemory, "learn", lambda memory, records: known.update({memory: set(records)}))
    # The ring is c, b, a, and only a and c have space for the region.
    nodes = {name: await local.start(name, lend_mib=size) for name, size in (("a", 128), ("b", 0), ("c", 64))}
    await until(lambda: [known.get(node.memory) for node in nodes.values()] == [{*"ac"}, {*"ba"}, {*"cb"}])

    await local.ask(local.questions.plan_region("scratch", 2 * MIB, 1))
    assert (await local.ask(local.questions.region("scratch", wait_ms=5_000))).state == "ready"
    monkeypatch.setattr(
        FakeMemory, "fill_copy", AsyncMock(side_effect=lambda *_: filled.append(known[nodes["c"].memory]))
    )
    filled: list[set[str]] = []
    await local.ask(perform(ApiCall(operation="drain_node", reply=dict, path={"node_id": "a"}, body={}), math.inf))
    await until(lambda: bool(filled))
    assert filled[0] == {*"abc"}


async def test_slow_peer_is_logged(local: LocalCluster) -> None:
    def far(memory: FakeMemory) -> None:
        memory.distance = PeerDistance(rtt_us=900.0, tier="slow")

    a = await local.start("a", prepare=far)
    await local.start("b")

    await until(lambda: any("node b has a round-trip time of 900 us" in remark for remark in a.remarks))
    assert not a.task.done()


async def test_node_keeps_serving_without_coordinator(local: LocalCluster) -> None:
    node = await local.start("a")
    local.wire.cut()
    await until(lambda: len(node.remarks) == 1)
    await asyncio.sleep(0.5)  # Long enough for several attempts, none of which may log again.
    local.wire.restore()
    await until(lambda: len(node.remarks) == 2)

    # The message depends on whether a heartbeat was waiting when the connection ended.
    assert node.remarks[0].startswith(("the connection ended; ", "cannot reach the coordinator"))
    assert node.remarks[0].endswith("; trying again until it answers")
    assert node.remarks[1] == "the coordinator is responding again"
    assert not node.memory.closed


async def test_removed_node_rejoins_without_extents(local: LocalCluster) -> None:
    node = await local.start("a")
    await local.ask(local.questions.plan_region("scratch", 2 * MIB))
    await local.ask(local.questions.ready_region("scratch"))

    await local.ask(local.questions.leave("a"))

    await until(lambda: node.memory.held == {})
    listed = await wait_for_value(lambda: local.ask(local.questions.endpoints()), lambda found: "a" in found.endpoints)
    assert listed.endpoints["a"].tcp_port == node.memory.port
    assert "node a was removed from the cluster; rejoining" in node.remarks


async def test_node_waits_for_cluster_to_be_recreated(local: LocalCluster) -> None:
    node = await local.start("a")
    await local.ask(destroy(local))
    await until(lambda: any("the cluster was destroyed" in remark for remark in node.remarks))

    with pytest.raises(ClusterNotFound):
        await local.ask(local.questions.cluster())
    await local.ask(local.questions.found("again"))
    await wait_for_value(lambda: local.ask(local.questions.cluster()), lambda cluster: cluster.nodes == 1)
    await until(lambda: "the coordinator has a cluster again, and this node is joining it" in node.remarks)


async def test_node_joins_new_cluster_with_new_incarnation(local: LocalCluster) -> None:
    node = await local.start("a")
    other = await found_coordinator(seed=8)
    try:
        local.wire.cut()
        local.wire.app = other.app
        local.wire.restore()
        await local.ask(local.questions.found("other"))

        await until(lambda: len(node.memories) == 2)
        assert node.memories[0].closed
        await wait_for_value(lambda: local.ask(local.questions.cluster()), lambda cluster: cluster.active_nodes == 1)
        await local.end()
    finally:
        await other.stop()


@pytest.mark.parametrize("has_same_name", [False, True])
async def test_node_with_extents_waits_for_its_own_cluster(local: LocalCluster, has_same_name: bool) -> None:
    node = await local.start("a")
    await local.ask(local.questions.plan_region("kept", 2 * MIB))
    await local.ask(local.questions.ready_region("kept"))
    held, right, wrong = dict(node.memory.held), local.wire.app, await found_coordinator(seed=8)
    try:
        local.wire.cut()
        local.wire.app = wrong.app
        if has_same_name:  # Then its heartbeat is answered, with a target that has no extents.
            await wrong.writer.submit(FoundCluster(name="other", nodes=(register_node("a"),)), internal_cause("test"))
        local.wire.restore()
        if not has_same_name:
            await local.ask(local.questions.found("other"))
        await until(lambda: any("keeps its 2.0 MiB of regions" in remark for remark in node.remarks))

        local.wire.cut()
        local.wire.app = right
        local.wire.restore()
        await until(lambda: "the coordinator runs this node's cluster again" in node.remarks)
        assert (len(node.memories), node.memory.held) == (1, held)
        assert (await local.ask(local.questions.region("kept"))).state == "ready"
        await local.end()
    finally:
        await wrong.stop()


async def test_second_process_with_same_name_is_refused(local: LocalCluster) -> None:
    first = await local.start("a")

    with pytest.raises(IncarnationRetired, match="--name"):
        await local.start("a")

    assert not first.task.done()
    assert not first.memory.closed


async def test_restarted_node_loses_its_extents(local: LocalCluster) -> None:
    first = await local.start("a")
    await local.ask(local.questions.plan_region("scratch", 2 * MIB))
    await local.ask(local.questions.ready_region("scratch"))
    first.task.cancel()
    await asyncio.wait((first.task,))
    local.nodes.remove(first)

    second = await local.start("a")

    region = await local.ask(local.questions.region("scratch"))
    assert (region.state, region.lost_extents) == ("damaged", [0])
    assert second.memory.held == {}


async def test_stopping_node_leaves_and_names_lost_regions(local: LocalCluster) -> None:
    node = await local.start("a")
    await local.ask(local.questions.plan_region("scratch", 2 * MIB))
    await local.ask(local.questions.ready_region("scratch"))

    node.stop.set()
    await asyncio.wait_for(node.task, DEADLINE_S)

    assert node.remarks[-1] == "node a is leaving; regions that lose extents: scratch (1)"
    assert node.memory.closed
    cluster = await local.ask(local.questions.cluster())
    assert cluster.nodes == 0


async def test_stopping_node_offers_only_what_other_nodes_lack(local: LocalCluster) -> None:
    first, second = await local.start("a"), await local.start("b")
    await local.ask(local.questions.plan_region("safe", 4 * MIB, replicas=2))
    await local.ask(local.questions.ready_region("safe"))

    for node in (second, first):
        node.stop.set()
        await asyncio.wait_for(node.task, DEADLINE_S)

    assert second.remarks == []
    assert "migrating 4.0 MiB of regions to other nodes; a second signal discards them" in first.remarks


async def test_node_stops_without_coordinator(local: LocalCluster) -> None:
    node = await local.start("a")
    local.wire.cut()
    await until(lambda: len(node.remarks) == 1)

    node.stop.set()
    await asyncio.wait_for(node.task, DEADLINE_S)

    assert "could not notify the coordinator that this node is leaving" in node.remarks[-1]
    assert node.memory.closed


async def test_node_stops_before_first_connection(local: LocalCluster) -> None:
    local.wire.cut()
    node = local.begin("a")
    await until(lambda: len(node.remarks) == 1)

    node.stop.set()
    await asyncio.wait_for(node.task, DEADLINE_S)

    assert node.announced == []


async def test_restarted_node_may_lend_less(local: LocalCluster) -> None:
    first = await local.start("a", lend_mib=64)
    first.task.cancel()
    await asyncio.wait((first.task,))
    local.nodes.remove(first)
    await local.start("a", lend_mib=4)

    with pytest.raises(CapacityExceeded) as refused:
        await local.ask(local.questions.plan_region("scratch", 32 * MIB))
    assert refused.value.free_bytes == 4 * MIB


async def test_peer_distances_appear_in_cluster(local: LocalCluster) -> None:
    await local.start("a")
    b = await local.start("b")
    await until(lambda: bool(b.memory.measured))
    await local.ask(local.questions.plan_region("scratch", 4 * MIB))  # Makes the next heartbeat go out now.

    cluster = await wait_for_value(
        lambda: local.ask(local.questions.cluster()), lambda seen: all(member.peers for member in seen.members)
    )
    [peer] = cluster.members[1].peers
    assert (peer.node_id, peer.transport, peer.rtt_us, peer.tier) == ("a", "tcp", 30.0, "fast")


def destroy(local: LocalCluster) -> Flow[Any]:
    """Destroy the cluster."""
    call = ApiCall(operation="destroy_cluster", reply=ClusterDestroyedBody)
    return perform(call, time.monotonic() + DEADLINE_S)


def test_retry_pauses_grow_and_differ_between_nodes() -> None:
    async def never(*_: object) -> Any:
        raise AssertionError("this node must not connect")

    async def pauses(rng: int) -> list[float]:
        slept: list[float] = []

        class Recording(AsyncSystemClock):
            async def sleep(self, duration_s: float) -> None:
                slept.append(duration_s)

        node = Agent(
            node_settings("a"),
            token=None,
            http=SimpleNamespace(send=never),
            listen=never,
            clock=Recording(),
            rng=random.Random(rng),
            status_log=StatusLog(announce=[].append, remark=[].append),
        )
        for _ in range(12):
            await node._pause_after(Unreachable("no answer"))
        return slept

    first, other = asyncio.run(pauses(1)), asyncio.run(pauses(2))
    for attempt, pause_s in enumerate(first):
        whole_s = min(0.1 * 2**attempt, 5.0)
        assert whole_s / 2 <= pause_s <= whole_s, f"attempt {attempt}"
    assert not set(first) & set(other), "nodes retry at the same moments"
