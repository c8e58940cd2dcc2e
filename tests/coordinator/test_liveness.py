"""Liveness in a whole coordinator: timeouts, the delay when most nodes are silent at once, and purging."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, running_coordinator
from weft.coordinator.limits import Limits
from weft.ledger.journal import SqliteJournal

pytestmark = pytest.mark.coordinator(home=False)

LATE_MS = 30_001


async def register(client: ApiClient, *names: str, pools: tuple[str, ...] = ()) -> None:
    for name in names:
        body = {"node_id": name, "machine_id": "m", "address": "a:1", "pools": pools}
        await client.ok("POST", "/v2/nodes/register", body)


async def heartbeat(client: ApiClient, *names: str) -> None:
    for name in names:
        await client.ok("POST", f"/v2/nodes/{name}/heartbeat", {"pools": []})


async def statuses(client: ApiClient) -> dict[str, str]:
    return {node["node_id"]: node["status"] for node in (await client.ok("GET", "/v2/nodes"))["nodes"]}


async def test_timeout_applies_before_sweep(client: ApiClient) -> None:
    await register(client, "a")
    await heartbeat(client, "a")
    client.clock.advance(LATE_MS - 1)
    assert await statuses(client) == {"a": "Online"}
    client.clock.advance(1)
    assert await statuses(client) == {"a": "Offline"}
    assert (await client.ok("GET", "/cluster"))["members"][0]["status"] == "failed"
    assert (await client.ok("GET", "/metrics", accept="application/json"))["active_nodes"] == 0


@pytest.mark.coordinator(limits=Limits(sweep_ms=3_600_000, node_lost_ms=60_000))
async def test_configured_timeout_applies(client: ApiClient) -> None:
    await register(client, "a")
    await heartbeat(client, "a")
    client.clock.advance(LATE_MS)
    assert await statuses(client) == {"a": "Online"}
    client.clock.advance(30_000)
    assert await statuses(client) == {"a": "Offline"}


async def test_node_without_heartbeat_goes_offline(client: ApiClient) -> None:
    await register(client, "a")
    assert await statuses(client) == {"a": "Registering"}
    client.clock.advance(LATE_MS)
    await client.coordinator.sweep.run()
    assert await statuses(client) == {"a": "Offline"}


@pytest.mark.parametrize("step_ms", [-3_600_000, 3_600_000])
async def test_wall_clock_step_changes_no_status(client: ApiClient, step_ms: int) -> None:
    await register(client, "a")
    await heartbeat(client, "a")
    client.clock.wall_offset_ms = step_ms
    await client.coordinator.sweep.run()
    assert await statuses(client) == {"a": "Online"}
    client.clock.advance(LATE_MS)
    assert await statuses(client) == {"a": "Offline"}


async def test_mass_silence_delays_offline_status(client: ApiClient) -> None:
    names = ("a", "b", "c", "d")
    await register(client, *names)
    await heartbeat(client, *names)
    client.clock.advance(LATE_MS)
    await heartbeat(client, "d")
    await client.coordinator.sweep.run()
    assert set((await statuses(client)).values()) == {"Online"}
    assert "none is marked offline yet" in client.log.getvalue()
    client.clock.advance(29_998)
    await heartbeat(client, "d")
    assert set((await statuses(client)).values()) == {"Online"}
    client.clock.advance(2)
    await client.coordinator.sweep.run()
    assert await statuses(client) == {"a": "Offline", "b": "Offline", "c": "Offline", "d": "Online"}


async def test_returning_heartbeats_end_delay(client: ApiClient) -> None:
    names = ("a", "b", "c", "d")
    await register(client, *names)
    await heartbeat(client, *names)
    client.clock.advance(LATE_MS)
    await heartbeat(client, "d")
    assert set((await statuses(client)).values()) == {"Online"}
    await heartbeat(client, "b")
    assert await statuses(client) == {"a": "Offline", "b": "Online", "c": "Offline", "d": "Online"}


async def test_silent_minority_goes_offline_at_once(client: ApiClient) -> None:
    names = [f"n{number}" for number in range(10)]
    await register(client, *names)
    await heartbeat(client, *names)
    client.clock.advance(LATE_MS - 1)
    await heartbeat(client, *names[4:])
    client.clock.advance(1)
    assert sorted((await statuses(client)).values()) == ["Offline"] * 4 + ["Online"] * 6


async def test_restarted_coordinator_gives_nodes_full_timeout(tmp_path: Any) -> None:
    async with running_coordinator(SqliteJournal(tmp_path), home=False) as client:
        await register(client, "a")
        await heartbeat(client, "a")
    async with running_coordinator(SqliteJournal(tmp_path), home=False) as client:
        assert await statuses(client) == {"a": "Online"}
        client.clock.advance(LATE_MS - 1)
        await client.coordinator.sweep.run()
        assert await statuses(client) == {"a": "Online"}
        client.clock.advance(1)
        assert await statuses(client) == {"a": "Offline"}


async def test_pause_of_coordinator_is_not_node_silence(client: ApiClient) -> None:
    await register(client, "a")
    await heartbeat(client, "a")
    client.clock.advance(120_000)
    client.coordinator._beats.discount(119_000)
    assert await statuses(client) == {"a": "Online"}
    client.clock.advance(LATE_MS)
    assert await statuses(client) == {"a": "Offline"}


@pytest.mark.coordinator(limits=Limits(sweep_ms=3_600_000, node_purge_ms=60_000))
async def test_offline_node_is_purged(client: ApiClient) -> None:
    await register(client, "a", "b")
    await heartbeat(client, "a", "b")
    client.clock.advance(LATE_MS)
    await heartbeat(client, "b")
    await client.coordinator.sweep.run()
    client.clock.advance(59_998)
    await heartbeat(client, "b")
    await client.coordinator.sweep.run()
    assert await statuses(client) == {"a": "Offline", "b": "Online"}
    client.clock.advance(2)
    await client.coordinator.sweep.run()
    assert await statuses(client) == {"b": "Online"}


@pytest.mark.coordinator(home=True, limits=Limits(sweep_ms=3_600_000, node_purge_ms=60_000))
async def test_node_of_a_pager_is_not_purged(client: ApiClient) -> None:
    numbered, named, lender = FakeLender(client, "0", 0), FakeLender(client, "a", 0), FakeLender(client, "1", 4)
    await client.create_cluster(numbered, named, lender)
    for node in (numbered, named, lender):
        await node.send_heartbeat()
    for _ in range(2):
        client.clock.advance(10 * LATE_MS)
        await client.coordinator.sweep.run()
    listed = await client.ok("GET", "/cluster")
    assert [str(member["node_id"]) for member in listed["members"]] == ["0"]


@pytest.mark.coordinator(home=True, limits=Limits(sweep_ms=3_600_000, node_purge_ms=60_000))
async def test_node_with_region_is_not_purged(client: ApiClient, lender: FakeLender) -> None:
    await client.create_ready_region("r", 1, lender)
    for _ in range(2):
        client.clock.advance(10 * LATE_MS)
        await client.coordinator.sweep.run()
    assert (await client.ok("GET", "/cluster"))["nodes"] == 1
    assert (await client.ok("GET", "/regions/r"))["state"] == "ready"


async def test_hundred_concurrent_heartbeats_are_received(client: ApiClient) -> None:
    names = [f"n{number}" for number in range(100)]
    await register(client, *names)
    await asyncio.gather(*(heartbeat(client, name) for name in names))
    assert set((await statuses(client)).values()) == {"Online"}


async def test_requests_during_pause_see_node_online(client: ApiClient) -> None:
    await register(client, "a", pools=("pool-0",))
    await client.ok("POST", "/register", {"id": "a", "zone": "z", "addr": "10.0.0.1:1"})
    pool = {"pool_id": "pool-0", "ready": True, "slots_free": 1, "slots_total": 1}
    await client.ok("POST", "/v2/nodes/a/heartbeat", {"pools": [pool]})
    placement = (await client.ok("POST", "/v2/placements", {}))["placement_id"]
    client.clock.suspend(5 * LATE_MS)
    # No timer has fired since the pause: these requests were already in the socket.
    assert (await client.ok("GET", f"/v2/placements/{placement}"))["node_id"] == "a"
    assert await client.ok("GET", "/placement/k") == ["a"]
    assert await statuses(client) == {"a": "Online"}
    assert client.log.getvalue().count("was paused") == 1
    client.clock.advance(LATE_MS)
    assert await statuses(client) == {"a": "Offline"}, "silence after the pause counts as usual"


async def test_all_status_reads_discount_pause(client: ApiClient) -> None:
    readers = {
        "/v2/nodes": lambda seen: seen["nodes"][0]["status"] == "Online",
        "/cluster": lambda seen: seen["members"][0]["status"] == "active",
        "/placement/k": lambda seen: seen == ["a"],
    }
    await register(client, "a")
    await client.ok("POST", "/register", {"id": "a", "zone": "z", "addr": "10.0.0.1:1"})
    for path, is_right in readers.items():
        await heartbeat(client, "a")
        client.clock.suspend(5 * LATE_MS)
        assert is_right(await client.ok("GET", path)), path
    await heartbeat(client, "a")
    client.clock.suspend(5 * LATE_MS)
    assert (await client.ok("POST", "/schedule", {}))["node_id"] == "a"


async def test_waiting_heartbeat_keeps_node_online_after_pause(client: ApiClient, lender: FakeLender) -> None:
    waiting = asyncio.ensure_future(lender.send_heartbeat(wait_ms=3_000))
    await client.settle()
    client.clock.advance(LATE_MS - 1)
    client.clock.suspend(LATE_MS)
    assert await statuses(client) == {"a": "Online"}
    waiting.cancel()
    await client.settle()
    assert await statuses(client) == {"a": "Online"}


async def test_attachment_lease_survives_pause(client: ApiClient, lender: FakeLender) -> None:
    await client.create_ready_region("r", 1, lender)
    opening = client.ok("POST", "/regions/r/attachments", {"mode": "exclusive", "holder": "me"})
    await client.advance_until_done(opening, lender)
    client.clock.suspend(2 * 3_600_000)
    await lender.send_heartbeat()
    client.coordinator.stall_detector.check()
    await client.coordinator.sweep.run()
    assert len((await client.ok("GET", "/regions/r"))["attachments"]) == 1


async def test_restarted_coordinator_expects_known_heartbeats(tmp_path: Path) -> None:
    async with running_coordinator(SqliteJournal(tmp_path), home=False) as client:
        await client.ok("POST", "/register", {"id": "s", "zone": "z", "addr": "10.0.0.1:1"})
        await client.ok("POST", "/register", {"id": "quiet", "zone": "z", "addr": "10.0.0.2:1"})
        position = client.coordinator.writer.state.marks.position
        await heartbeat(client, "s")
        await heartbeat(client, "s")
        assert client.coordinator.writer.state.marks.position == position + 1, (
            "the first heartbeat is logged, the next one is not"
        )
    async with running_coordinator(SqliteJournal(tmp_path), home=False) as client:
        client.clock.advance(LATE_MS)
        assert await statuses(client) == {"s": "Offline", "quiet": "Online"}
        assert await client.ok("GET", "/placement/k?rf=2") == ["quiet"]


async def test_node_gets_no_work_before_expected_heartbeat(client: ApiClient) -> None:
    await register(client, "promised")
    assert (await client("POST", "/schedule", {})).status_code == 404
    assert await client.ok("GET", "/placement/k") == []
    await client.ok("POST", "/register", {"id": "stores", "zone": "z", "addr": "10.0.0.1:1"})
    assert (await client.ok("POST", "/schedule", {}))["node_id"] == "stores", "this node needs no heartbeats"
    assert await client.ok("GET", "/placement/k") == ["stores"]
    await heartbeat(client, "promised")
    await client.ok("POST", "/register", {"id": "promised", "zone": "z", "addr": "10.0.0.2:1"})
    assert sorted(await client.ok("GET", "/placement/k")) == ["promised", "stores"]
