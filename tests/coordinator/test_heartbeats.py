"""Heartbeats as long polls: answered at once when there is news, held while there is none, dropped when the caller
leaves.
"""

import asyncio
import json
from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, node_body, running_coordinator, tcp_endpoint
from weft.coordinator.limits import Limits
from weft.coordinator.writer.writer import internal_cause
from weft.ledger.core.node import existing_node
from weft.ledger.journal import SqliteJournal
from weft.model.commands import GiveUpNode
from weft.model.ids import NodeId
from weft.model.node import NodeStatus
from weft.model.stripes import STRIPE_BYTES


async def waiting_heartbeat(client: ApiClient, lender: FakeLender) -> "asyncio.Task[Any]":
    """Return a heartbeat that the coordinator is holding."""
    await lender.send_heartbeat()
    task = asyncio.ensure_future(lender.send_heartbeat(wait_ms=30_000))
    await client.settle()
    assert not task.done()
    assert client.coordinator._beats.waiting_count == 1
    return task


async def test_heartbeat_with_news_is_answered_at_once(client: ApiClient) -> None:
    lender = FakeLender(client, "a")
    await client.create_cluster()
    await client.ok("POST", "/nodes", node_body("a"))
    reply = await asyncio.wait_for(lender.send_heartbeat(wait_ms=30_000), 5)
    assert reply["cluster_name"] == "c"
    assert reply["generation"] > 0
    assert reply["extents"] == []


async def test_heartbeat_without_news_is_answered_after_its_wait(client: ApiClient, lender: FakeLender) -> None:
    await lender.send_heartbeat()
    generation = lender.generation
    reply = await asyncio.wait_for(lender.send_heartbeat(wait_ms=20), 5)
    assert reply["generation"] == generation


async def test_offline_node_is_revived_before_heartbeat_answer(client: ApiClient, lender: FakeLender) -> None:
    waiting = await waiting_heartbeat(client, lender)
    writer = client.coordinator.writer
    # The sweep decided this before the heartbeat came, and only now is it in the log.
    incarnation = existing_node(writer.state, NodeId("a")).incarnation
    assert incarnation is not None
    await writer.submit(GiveUpNode(node_id=NodeId("a"), incarnation=incarnation), internal_cause("sweep"))
    assert existing_node(writer.state, NodeId("a")).status is NodeStatus.OFFLINE

    client.coordinator._beats.answer(NodeId("a"))
    await asyncio.wait_for(waiting, 5)
    assert existing_node(writer.state, NodeId("a")).status is NodeStatus.ONLINE


async def test_new_region_answers_waiting_heartbeat(client: ApiClient, lender: FakeLender) -> None:
    waiting = await waiting_heartbeat(client, lender)
    region = await client.ok("POST", "/regions", {"name": "r", "size_bytes": 3 * STRIPE_BYTES})
    (extent,) = (await asyncio.wait_for(waiting, 5))["extents"]
    assert extent == {
        "region_id": region["region_id"],
        "name": "r",
        "index": 0,
        "size_bytes": 3 * STRIPE_BYTES,
        "generation": 1,
        "used_at_ms": client.clock.now_ms(),
    }


async def test_endpoint_change_answers_waiting_heartbeat(client: ApiClient, lender: FakeLender) -> None:
    await client.ok("POST", "/nodes", node_body("b"))
    waiting = await waiting_heartbeat(client, lender)
    await client.ok("POST", "/nodes/b/endpoint", tcp_endpoint())
    await asyncio.wait_for(waiting, 5)


async def test_unrelated_change_keeps_heartbeat_waiting(client: ApiClient, lender: FakeLender) -> None:
    waiting = await waiting_heartbeat(client, lender)
    await client.ok("POST", "/nodes", node_body("b"))
    await client.settle()
    assert not waiting.done()
    waiting.cancel()


async def test_new_heartbeat_replaces_waiting_one(client: ApiClient, lender: FakeLender) -> None:
    first = await waiting_heartbeat(client, lender)
    second = asyncio.ensure_future(lender.send_heartbeat(wait_ms=30_000))
    await asyncio.wait_for(first, 5)
    await client.settle()
    assert not second.done()
    assert client.coordinator._beats.waiting_count == 1
    second.cancel()


@pytest.mark.parametrize(("path", "code"), [("/nodes/a", "NODE_NOT_FOUND"), ("/cluster", "CLUSTER_NOT_FOUND")])
async def test_removal_answers_waiting_heartbeat(client: ApiClient, lender: FakeLender, path: str, code: str) -> None:
    await lender.send_heartbeat()
    waiting = asyncio.ensure_future(client("POST", "/nodes/a/beat", lender.heartbeat_body(wait_ms=30_000)))
    await client.settle()
    await client.ok("DELETE", path)
    answer = await asyncio.wait_for(waiting, 5)
    assert (answer.status_code, answer.json()["code"]) == (404, code)


async def test_second_incarnation_is_refused_while_heartbeat_waits(client: ApiClient, lender: FakeLender) -> None:
    await lender.send_heartbeat()
    waiting = asyncio.ensure_future(client("POST", "/nodes/a/beat", lender.heartbeat_body(wait_ms=30_000)))
    await client.settle()
    refused = await client("POST", "/nodes/a/beat", lender.heartbeat_body() | {"incarnation": "00000000000000ff"})
    assert (refused.status_code, refused.json()["code"]) == (409, "INCARNATION_RETIRED")
    assert "is already running" in refused.json()["error"]
    assert not waiting.done()
    waiting.cancel()


async def test_pager_does_not_take_the_place_of_a_lender(client: ApiClient) -> None:
    lender = FakeLender(client, "7")
    await client.create_cluster(lender)
    await lender.send_heartbeat()
    # No heartbeat of the lender waits now. A pager's heartbeat has only its faults.
    pager = {"incarnation": "00000000000000ff", "generation": 0, "observations": {"counters": {"local_faults": 1}}}
    refused = await client("POST", "/nodes/7/beat", pager)
    assert (refused.status_code, refused.json()["code"]) == (409, "INCARNATION_RETIRED")
    await lender.send_heartbeat()


async def test_shutdown_answers_all_heartbeats(client: ApiClient, lender: FakeLender) -> None:
    waiting = await waiting_heartbeat(client, lender)
    client.coordinator.drain()
    await asyncio.wait_for(waiting, 5)
    await asyncio.wait_for(lender.send_heartbeat(wait_ms=30_000), 5)


async def test_disconnect_drops_waiting_heartbeat(client: ApiClient, lender: FakeLender) -> None:
    await lender.send_heartbeat()
    disconnected = asyncio.Event()
    heartbeat = await _raw_heartbeat(client, lender, disconnected)
    await client.settle()
    assert client.coordinator._beats.waiting_count == 1
    disconnected.set()
    await asyncio.wait_for(heartbeat, 5)
    assert client.coordinator._beats.waiting_count == 0


@pytest.mark.parametrize("ended_by", ["node", "coordinator"])
async def test_silence_begins_when_heartbeat_stops_waiting(
    client: ApiClient, lender: FakeLender, ended_by: str
) -> None:
    beats = client.coordinator._beats
    await lender.send_heartbeat()
    disconnected = asyncio.Event()
    heartbeat = await _raw_heartbeat(client, lender, disconnected)
    await client.settle()
    client.clock.advance(20_000)

    if ended_by == "node":
        # A node with news closes the connection, and sends the next heartbeat on a new one.
        disconnected.set()
        await asyncio.wait_for(heartbeat, 5)
    else:
        # Other requests may be answered before the task of this heartbeat runs again.
        beats.answer(NodeId("a"))
    assert (beats.silence_ms(NodeId("a")), beats.late()) == (0, [])

    await asyncio.wait_for(heartbeat, 5)
    client.clock.advance(10_001)
    assert beats.silent() == {"a"}


async def _raw_heartbeat(client: ApiClient, lender: FakeLender, disconnected: asyncio.Event) -> "asyncio.Task[None]":
    """Send a waiting heartbeat over a connection that the test can close."""
    raw = json.dumps(lender.heartbeat_body(wait_ms=30_000)).encode()
    sent = False

    async def receive() -> dict[str, Any]:
        nonlocal sent
        if not sent:
            sent = True
            return {"type": "http.request", "body": raw, "more_body": False}
        await disconnected.wait()
        return {"type": "http.disconnect"}

    async def send(message: Any) -> None:
        pass

    scope = {
        "type": "http",
        "method": "POST",
        "path": "/nodes/a/beat",
        "query_string": b"",
        "headers": [],
    }
    return asyncio.ensure_future(client.coordinator.app(scope, receive, send))


async def test_generation_from_foreign_log_is_ignored(client: ApiClient, lender: FakeLender) -> None:
    await client.create_ready_region("r", 2, lender)
    lender.generation = 10**9
    await client.ok("POST", "/nodes/a/beat", lender.heartbeat_body())
    assert not client.coordinator._beats.holds("a", 1)  # type: ignore[arg-type]


async def test_restarted_node_may_change_lent_memory(client: ApiClient) -> None:
    lender = FakeLender(client, "a", lend_stripes=4)
    await client.create_cluster(lender)
    lender.restart()
    heartbeat = lender.heartbeat_body()
    heartbeat["observations"]["lend_bytes"] = 9 * STRIPE_BYTES
    await client.ok("POST", "/nodes/a/beat", heartbeat)
    assert (await client.ok("GET", "/regions"))["lent_bytes"] == 9 * STRIPE_BYTES


async def test_node_is_silent_after_ten_seconds_without_heartbeat(client: ApiClient) -> None:
    quiet, waiting = FakeLender(client, "quiet"), FakeLender(client, "waiting")
    await client.create_cluster(quiet, waiting)
    task = await waiting_heartbeat(client, waiting)
    client.clock.advance(10_001)
    assert client.coordinator._beats.silent() == {"quiet"}
    listed = await client.ok("GET", "/regions")
    assert (listed["lent_bytes"], listed["free_bytes"]) == (64 * STRIPE_BYTES, 64 * STRIPE_BYTES)
    members = {member["node_id"]: member for member in (await client.ok("GET", "/cluster"))["members"]}
    assert members["quiet"]["last_beat_ms_ago"] == 10_001
    assert members["waiting"]["last_beat_ms_ago"] == 0
    task.cancel()


async def test_restart_of_coordinator_resets_silence(tmp_path: Any) -> None:
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        await client.create_cluster(FakeLender(client, "a"))
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        assert client.coordinator._beats.silent() == frozenset()
        client.clock.advance(10_001)
        assert client.coordinator._beats.silent() == {"a"}


@pytest.mark.coordinator(limits=Limits(sweep_ms=1))
async def test_sweep_runs_periodically(client: ApiClient) -> None:
    await client.create_cluster(FakeLender(client, "a"))
    rows = client.coordinator.writer.state.nodes.values
    client.clock.advance(30_001)
    lost = client.coordinator._changes.until(lambda: not any(row.active for row in rows()), 60_000)
    assert await asyncio.wait_for(lost, 5)
