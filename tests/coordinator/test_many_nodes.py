"""With many nodes, the amount that each node reports and receives stays as small as with few."""

import asyncio
from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, node_body, running_coordinator, tcp_endpoint
from tests.coordinator.test_heartbeats import waiting_heartbeat
from weft.api.heartbeat import BEAT_WAIT_MS, PEERS_REPORTED_MAX
from weft.coordinator.handlers import endpoints
from weft.coordinator.liveness.heartbeats import BEATS_PER_S_MAX, NEWS_NODES_MAX
from weft.coordinator.writer.changes import Changes
from weft.model.ids import NodeId


def peers(count: int) -> list[dict[str, Any]]:
    """Return peers as a node of an earlier version reports them: all there are."""
    return [{"node_id": str(number), "transport": "tcp", "rtt_us": 40.5, "tier": "fast"} for number in range(count)]


async def heartbeat_with_peers(client: ApiClient, lender: FakeLender, reported: Any) -> Any:
    body = lender.heartbeat_body()
    body["observations"]["peers"] = reported
    return await client("POST", f"/nodes/{lender.node_id}/beat", body)


async def test_only_a_few_reported_peers_are_stored(client: ApiClient, lender: FakeLender) -> None:
    assert (await heartbeat_with_peers(client, lender, peers(1_000))).status_code == 200
    (member,) = (await client.ok("GET", "/cluster"))["members"]
    assert len(member["peers"]) == PEERS_REPORTED_MAX
    first = {"node_id": 0, "transport": "tcp", "tls": False, "rtt_us": 40.5, "tier": "fast"}
    assert member["peers"][0] == first | {"moved_bytes": {}, "reasons": []}


async def test_invalid_peer_is_refused_with_its_field(client: ApiClient, lender: FakeLender) -> None:
    for reported, field in (([{"node_id": "b"}], "observations.peers.transport"), ("far", "observations.peers")):
        answer = await heartbeat_with_peers(client, lender, reported)
        assert (answer.status_code, answer.json()["fields"]["field"]) == (422, field)


async def test_cluster_can_be_read_without_members(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0), node_body(1, status="failed")]})
    whole, short = await client.ok("GET", "/cluster"), await client.ok("GET", "/cluster?members=0")
    assert short == whole | {"members": []}
    assert (short["nodes"], short["active_nodes"], short["total_memory_mb"]) == (2, 1, 8192)
    await client.ok("DELETE", "/nodes/0")
    assert (await client.ok("GET", "/cluster"))["total_vcpus"] == 0


async def test_endpoints_since_a_version_lists_only_changes(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(number) for number in range(4)]})
    for number in range(3):
        await client.ok("POST", f"/nodes/{number}/endpoint", tcp_endpoint())
    known = await client.ok("GET", "/endpoints?since=0")
    assert sorted(known["endpoints"]) == ["0", "1", "2"]
    assert "since" not in known
    await client.ok("POST", "/nodes/3/endpoint", tcp_endpoint())
    await client.ok("POST", "/nodes/1/endpoint", tcp_endpoint("10.0.0.9"))
    await client.ok("DELETE", "/nodes/2")

    later = await client.ok("GET", f"/endpoints?since={known['version']}&source={known['source']}")

    assert {node_id: one["tcp_addr"] for node_id, one in later["endpoints"].items()} == {
        "1": "10.0.0.9",
        "3": "192.168.1.10",
    }
    assert (later["since"], later["removed"]) == (known["version"], ["2"])
    again = await client.ok("GET", f"/endpoints?since={later['version']}&source={later['source']}")
    assert (again["endpoints"], again.get("removed")) == ({}, None)
    # Versions are valid only for the coordinator that gave them out.
    other = await client.ok("GET", f"/endpoints?since={known['version']}&source=other")
    assert (sorted(other["endpoints"]), "since" in other) == (["0", "1", "3"], False)


async def test_remembered_removed_endpoints_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoints, "ENDPOINTS_GONE_MAX", 2)
    async with running_coordinator() as client:
        await client.ok(
            "POST", "/cluster", {"name": "c", "nodes": [node_body(n, endpoint=tcp_endpoint()) for n in range(4)]}
        )
        known = await client.ok("GET", "/endpoints?since=0")
        since = f"/endpoints?since={known['version']}&source={known['source']}"
        for number in range(2):
            await client.ok("DELETE", f"/nodes/{number}")
        assert (await client.ok("GET", since))["removed"] == ["0", "1"]
        await client.ok("DELETE", "/nodes/2")
        assert await client.ok("GET", since) == await client.ok("GET", "/endpoints?since=0")


async def test_heartbeat_wakes_only_waiters_for_its_node(client: ApiClient) -> None:
    changes, checks = Changes(client.clock), {"a": 0, "merges": 0}

    def check(name: str) -> bool:
        checks[name] += 1
        return False

    waiting = [
        asyncio.ensure_future(changes.until(lambda: check("a"), 60_000, frozenset({NodeId("a")}))),
        asyncio.ensure_future(changes.until(lambda: check("merges"), 60_000)),
    ]
    for noticed, expected in (("b", (1, 1)), ("a", (2, 1)), (None, (3, 2))):
        await client.settle()
        changes.notice() if noticed is None else changes.notice_beat(NodeId(noticed))
        await client.settle()
        assert (checks["a"], checks["merges"]) == expected
    changes.drain()
    assert await asyncio.gather(*waiting) == [False, False]


async def test_heartbeat_interval_grows_with_node_count(client: ApiClient, lender: FakeLender) -> None:
    assert (await lender.send_heartbeat())["next_wait_ms"] == BEAT_WAIT_MS
    beats = client.coordinator._beats
    beats._heard_at_ms.update({NodeId(f"n{number}"): client.clock.ms for number in range(10 * BEATS_PER_S_MAX - 1)})
    assert (await lender.send_heartbeat())["next_wait_ms"] == 10_000


async def test_endpoint_changes_wait_in_large_cluster(client: ApiClient, lender: FakeLender) -> None:
    waiting = await waiting_heartbeat(client, lender)
    beats = client.coordinator._beats
    others = {NodeId(f"n{number}"): asyncio.get_running_loop().create_future() for number in range(NEWS_NODES_MAX)}
    beats._waiting.update(others)
    await client.ok("POST", "/nodes", node_body("b", endpoint=tcp_endpoint()))
    await client.settle()
    assert not waiting.done()
    await client.ok("POST", "/regions", {"name": "r", "size_bytes": 1})
    assert [extent["name"] for extent in (await asyncio.wait_for(waiting, 5))["extents"]] == ["r"]
