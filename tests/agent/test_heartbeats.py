"""What heartbeats report: the load of the machine and the distance of peers."""

import json
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.agent.local_cluster import MIB, FakeMemory, LocalCluster, local_cluster, until, wait_for_value
from weft.agent.load import Load
from weft.api.client.interfaces import Request, Response
from weft.api.heartbeat import PEERS_REPORTED_MAX
from weft.dataplane import PeerDistance, TransportReport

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
        assert [peer.node_id for peer in member.peers] == [f"n{99 - place}" for place in range(PEERS_REPORTED_MAX)]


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


def refuse_field(local: LocalCluster, path: str) -> list[Request]:
    """Have the coordinator refuse a field as an earlier version does; returns the refused requests."""
    send, refused = local.wire.send, list[Request]()
    name = path.rpartition(".")[2]

    async def refusing(request: Request, timeout_s: float) -> Response:
        if f'"{name}"'.encode() not in (request.body or b""):
            return await send(request, timeout_s)
        refused.append(request)
        body = {"error": "there is no such field here", "code": "INVALID_FIELD", "fields": {"field": path}}
        return Response(status=422, headers={}, body=json.dumps(body | {"temporary": False}).encode())

    local.wire.send = refusing  # type: ignore[method-assign]
    return refused


async def test_stats_are_omitted_for_older_coordinator(local: LocalCluster) -> None:
    local.load = LOAD
    refused = refuse_field(local, "observations.stats")
    node = await local.start("a")
    assert node.announced
    assert len(refused) == 1


@pytest.mark.parametrize("name", ["torn", "provisional"])
async def test_marks_of_extents_are_omitted_for_older_coordinator(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FakeMemory, "torn_extents", lambda memory: dict.fromkeys(memory.held, 7))
    monkeypatch.setattr(FakeMemory, "provisional_extents", lambda memory: list(memory.held))
    async with local_cluster() as local:
        refused = refuse_field(local, f"observations.extents[0].{name}")
        await local.start("a")
        await local.ask(local.questions.plan_region("scratch", 4 * MIB))

        async def state() -> str:
            return str((await local.ask(local.questions.region("scratch"))).state)

        await wait_for_value(state, lambda state: state == "ready")
        assert len(refused) == 1
