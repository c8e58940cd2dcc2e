"""The original storage service's routes for nodes, with its request bodies, and the record shared by all interfaces."""

from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, node_body, tcp_endpoint

SEED_NODE = {"id": "node-1", "zone": "zone-a", "addr": "10.0.0.1:50051", "capacity_gb": 100}
SEED_STATS = {"cpu_free": 0.75, "ram_free_mb": 8192.0, "gpu_free": 0.5, "latency_ms": 5.0, "io_pressure": 0.1}


async def test_node_is_registered_without_cluster(client: ApiClient) -> None:
    assert await client.ok("GET", "/nodes") == []
    assert await client.ok("POST", "/register", SEED_NODE) == {"ok": True}
    assert await client.ok("GET", "/nodes") == [{**SEED_NODE, "meta": {}}]
    assert await client.ok("GET", "/node/node-1") == {**SEED_NODE, "meta": {}}


async def test_capacity_defaults_to_100_gb(client: ApiClient) -> None:
    await client.ok("POST", "/register", {"id": "a", "zone": "z", "addr": "a:1"})
    assert (await client.ok("GET", "/node/a"))["capacity_gb"] == 100


async def test_registering_again_updates_node_only_if_changed(client: ApiClient) -> None:
    await client.ok("POST", "/register", SEED_NODE)
    position = client.coordinator.writer.state.marks.position
    await client.ok("POST", "/register", SEED_NODE)
    assert client.coordinator.writer.state.marks.position == position
    await client.ok("POST", "/register", {**SEED_NODE, "zone": "zone-b"})
    assert [node["zone"] for node in await client.ok("GET", "/nodes")] == ["zone-b"]


async def test_nodes_are_sorted_by_id(client: ApiClient) -> None:
    for name in ("c", "a", "b"):
        await client.ok("POST", "/register", {**SEED_NODE, "id": name})
    assert [node["id"] for node in await client.ok("GET", "/nodes")] == ["a", "b", "c"]


async def test_unknown_node_gives_original_error_text(client: ApiClient) -> None:
    answer = await client("GET", "/node/nobody")
    body = answer.json()
    assert answer.status_code == 404
    assert (body["error"], body["node_id"], body["code"]) == ("node not found", "nobody", "NODE_NOT_FOUND")


@pytest.mark.parametrize(
    "wrong",
    [
        {"id": ""},
        {"id": "a b"},
        {"zone": ""},
        {"addr": "10.0.0.1"},
        {"addr": ":50051"},
        {"addr": "10.0.0.1:0"},
        {"addr": "10.0.0.1:65536"},
        {"addr": "a b:1"},
        {"capacity_gb": 0},
        {"capacity_gb": -5},
        {"capacity_gb": 1.5},
    ],
)
async def test_invalid_registration_is_refused(client: ApiClient, wrong: dict[str, Any]) -> None:
    answer = await client("POST", "/register", {**SEED_NODE, **wrong})
    assert (answer.status_code, answer.json()["code"]) == (422, "INVALID_FIELD")
    assert await client.ok("GET", "/nodes") == []


async def test_posted_stats_are_returned(client: ApiClient) -> None:
    await client.ok("POST", "/register", SEED_NODE)
    assert await client.ok("POST", "/node/node-1/stats", SEED_STATS) == {"ok": True, "node_id": "node-1"}
    shown = await client.ok("GET", "/node/node-1/stats")
    assert shown == {"node_id": "node-1", "found": True, "stats": SEED_STATS}


async def test_omitted_stats_take_original_defaults(client: ApiClient) -> None:
    await client.ok("POST", "/register", SEED_NODE)
    await client.ok("POST", "/node/node-1/stats", {"cpu_free": 1, "ram_free_mb": 1})
    stats = (await client.ok("GET", "/node/node-1/stats"))["stats"]
    assert stats == {"cpu_free": 1, "ram_free_mb": 1, "gpu_free": 0, "latency_ms": 10, "io_pressure": 0}


async def test_missing_stats_are_not_an_error(client: ApiClient) -> None:
    nothing = {"node_id": "node-1", "found": False, "stats": None}
    assert await client.ok("GET", "/node/node-1/stats") == nothing
    await client.ok("POST", "/register", SEED_NODE)
    assert await client.ok("GET", "/node/node-1/stats") == nothing
    assert (await client("POST", "/node/nobody/stats", SEED_STATS)).status_code == 404


@pytest.mark.parametrize(
    "wrong",
    [
        b'{"cpu_free": NaN, "ram_free_mb": 1}',
        b'{"cpu_free": 1e999, "ram_free_mb": 1}',
        b'{"cpu_free": 1.5, "ram_free_mb": 1}',
        b'{"cpu_free": -0.1, "ram_free_mb": 1}',
        b'{"cpu_free": 1, "ram_free_mb": -1}',
        b'{"cpu_free": 1, "ram_free_mb": 1, "latency_ms": -1}',
        b'{"cpu_free": 1, "ram_free_mb": 1, "io_pressure": 2}',
        b'{"cpu_free": 1}',
    ],
)
async def test_invalid_stats_are_refused(client: ApiClient, wrong: bytes) -> None:
    await client.ok("POST", "/register", SEED_NODE)
    assert (await client("POST", "/node/node-1/stats", wrong)).status_code in (400, 422)
    assert (await client.ok("GET", "/node/node-1/stats"))["found"] is False


async def test_stats_count_as_heartbeat_only_if_expected(client: ApiClient, lender: FakeLender) -> None:
    await client.ok("POST", "/register", SEED_NODE)
    await client.ok("POST", "/node/node-1/stats", SEED_STATS)
    client.clock.advance(29_000)
    await client.ok("POST", "/node/a/stats", SEED_STATS)
    client.clock.advance(29_000)
    members = {member["node_id"]: member for member in (await client.ok("GET", "/cluster"))["members"]}
    assert members["a"]["status"] == "active"
    assert members["node-1"]["last_beat_ms_ago"] is None


async def test_missing_fields_come_from_other_interfaces(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body("a", memory_mb=65_536)]})
    shown = await client.ok("GET", "/node/a")
    assert shown == {"id": "a", "zone": "default", "addr": "", "capacity_gb": 64, "meta": {}}
    await client.ok("POST", "/nodes/a/endpoint", tcp_endpoint())
    assert (await client.ok("GET", "/node/a"))["addr"] == "192.168.1.10:50051"


@pytest.mark.parametrize("leaving", ["/nodes/node-1", "/v2/nodes/node-1"])
@pytest.mark.coordinator(home=False)
async def test_deregistering_at_any_interface_removes_node_everywhere(client: ApiClient, leaving: str) -> None:
    await client.ok("POST", "/register", SEED_NODE)
    await client.ok("POST", "/node/node-1/stats", SEED_STATS)
    body = {"node_id": "node-1", "machine_id": "m", "address": "a:1"}
    await client.ok("POST", "/v2/nodes/register", body)
    await client.ok("POST", "/nodes", node_body("node-1"))
    assert (await client("DELETE", leaving)).status_code in (200, 204)
    assert await client.ok("GET", "/nodes") == []
    assert (await client.ok("GET", "/v2/nodes"))["count"] == 0
    assert (await client.ok("GET", "/cluster"))["members"] == []
    assert (await client.ok("GET", "/node/node-1/stats"))["found"] is False


@pytest.mark.coordinator(home=False)
async def test_each_interface_replaces_only_its_own_fields(client: ApiClient) -> None:
    await client.ok("POST", "/register", SEED_NODE)
    await client.ok("POST", "/v2/nodes/register", {"node_id": "node-1", "machine_id": "m", "address": "a:1"})
    await client.ok("POST", "/nodes", node_body("node-1"))
    await client.ok("POST", "/register", {**SEED_NODE, "zone": "zone-b"})
    (member,) = (await client.ok("GET", "/cluster"))["members"]
    (listed,) = (await client.ok("GET", "/v2/nodes"))["nodes"]
    assert member["hostname"] == "nodenode-1"
    assert (listed["machine_id"], listed["address"]) == ("m", "http://a:1")
    assert (await client.ok("GET", "/node/node-1"))["zone"] == "zone-b"
    assert (await client("POST", "/nodes", node_body("node-1"))).json()["code"] == "NODE_EXISTS"
