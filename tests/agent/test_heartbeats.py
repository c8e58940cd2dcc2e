"""What heartbeats report: the load of the machine and the distance of peers."""

import json
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.agent.local_cluster import MIB, FakeMemory, LocalCluster, local_cluster, until, wait_for_value
from weft.agent.load import Load
from weft.api.client.interfaces import Request, Response
from weft.api.heartbeat import PEERS_REPORTED_MAX
from weft.dataplane.peer_transports import PeerDistance, TransportReport

LOAD = Load(cpu_free=0.5, ram_free_mb=1_024.0, io_pressure=0.25)


def members(local: LocalCluster) -> Callable[[], Awaitable[Any]]:
    async def read() -> Any:
        return (await local.ask(local.questions.cluster())).members

    return read


async def test_heartbeat_reports_peers_with_most_traffic(monkeypatch: pytest.MonkeyPatch) -> None:
    transports = [
        TransportReport(
            name=f"n{number}",
            transport="rdma",
            moved_bytes={"rdma": number},
            reasons=(),
            distance=PeerDistance(rtt_us=7.0, tier="fast"),
        )
        for number in range(100)
    ]
    monkeypatch.setattr(FakeMemory, "transports", lambda memory: transports)
    async with local_cluster() as local:
        await local.start("a")
        (member,) = await wait_for_value(members(local), lambda seen: bool(seen[0].peers))
        assert [peer.node_id for peer in member.peers] == [f"n{99 - index}" for index in range(PEERS_REPORTED_MAX)]


async def test_heartbeat_reports_load_and_latency(local: LocalCluster) -> None:
    local.load = LOAD
    a = await local.start("a")
    await local.start("b")
    await until(lambda: bool(a.memory.measured))
    await local.ask(local.questions.plan_region("scratch", 4 * MIB))  # Makes the next heartbeat go out now.
    expected = {"cpu_free": 0.5, "ram_free_mb": 1_024.0, "io_pressure": 0.25, "gpu_free": 0.0}

    async def stats() -> Any:
        response = await local.wire.send(Request(method="GET", target="/node/a/stats", headers={}, body=b""), 5.0)
        return json.loads(response.body)["stats"]

    assert await wait_for_value(stats, lambda seen: seen["latency_ms"] == 0.03) == expected | {"latency_ms": 0.03}


async def test_heartbeats_for_a_new_region_name_no_other(local: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    await local.start("a")
    for number in range(8):
        await local.ask(local.questions.find_or_plan_region(f"old{number}", 2 * MIB))
    await local.ask(local.questions.ready_region("old7"))
    send, named = local.wire.send, []

    async def record(request: Request, timeout_s: float) -> Response:
        if request.target.endswith("/beat"):
            named.append(len(json.loads(request.body)["observations"].get("extents", [])))
        return await send(request, timeout_s)

    monkeypatch.setattr(local.wire, "send", record)
    await local.ask(local.questions.plan_region("new", 2 * MIB))
    await local.ask(local.questions.ready_region("new"))
    assert 1 in named
    assert max(named) == 1
