"""The original node service's routes (/v2/nodes), with its request bodies and its defects corrected."""

import json
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, node_body, running_coordinator
from weft.coordinator.limits import Limits

pytestmark = pytest.mark.coordinator(home=False)

SEED_NODE: dict[str, Any] = {
    "node_id": "gpu-node-1",
    "machine_id": "machine-alpha",
    "address": "http://192.168.1.100:9200",
    "pools": ["pool-0", "pool-1"],
    "capabilities": {
        "gpus": [
            {
                "device_id": 0,
                "name": "RTX 3090",
                "vram_total_bytes": 24000000000,
                "compute_capability": "8.6",
            }
        ],
        "cpu_cores": 16,
        "ram_total_bytes": 64000000000,
    },
    "version": "0.1.0",
}
SEED_HEARTBEAT: dict[str, Any] = {
    "timestamp": "2025-09-30T22:00:00Z",
    "pools": [
        {
            "pool_id": "pool-0",
            "ready": True,
            "draining": False,
            "slots_free": 3,
            "slots_total": 4,
            "vram_free_bytes": 18000000000,
            "engine": "llamacpp",
        }
    ],
}
HEARTBEAT_PATH = "/v2/nodes/gpu-node-1/heartbeat"


async def listed(client: ApiClient, query: str = "") -> dict[str, Any]:
    body = await client.ok("GET", f"/v2/nodes{query}")
    assert body["count"] == len(body["nodes"])
    return {node["node_id"]: node for node in body["nodes"]}


def refused(answer: Any, status: int, code: str) -> dict[str, Any]:
    body = answer.json()
    assert (answer.status_code, body["code"], body["success"]) == (status, code, False), body
    assert set(body) == {"success", "message", "node_id", "code"}
    return dict(body)


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("POST", "/v2/nodes/register", SEED_NODE),
        ("POST", HEARTBEAT_PATH, SEED_HEARTBEAT),
        ("DELETE", "/v2/nodes/gpu-node-1", None),
        ("GET", "/v2/nodes", None),
    ],
)
@pytest.mark.coordinator(home=True)
async def test_home_profile_answers_503_with_variable(client: ApiClient, method: str, path: str, body: Any) -> None:
    answer = refused(await client(method, path, body), 503, "CLOUD_PROFILE_OFF")
    assert "ORCHESTRATORD_CLOUD_PROFILE" in answer["message"]
    assert answer["node_id"] == (None if method == "GET" else "gpu-node-1")


async def test_registered_node_is_listed_with_its_fields(client: ApiClient) -> None:
    reply = await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    assert reply == {"success": True, "message": "node registered", "node_id": "gpu-node-1"}
    node = (await listed(client))["gpu-node-1"]
    assert {name: node[name] for name in SEED_NODE} == SEED_NODE
    assert node["status"] == "Registering"
    assert node["registered_at_ms"] == node["last_heartbeat_ms"] == client.clock.now_ms()


async def test_empty_registry_lists_no_nodes(client: ApiClient) -> None:
    assert await client.ok("GET", "/v2/nodes") == {"nodes": [], "count": 0}


async def test_registering_again_updates_node(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    before = (await listed(client))["gpu-node-1"]
    position = client.coordinator.writer.state.marks.position
    client.clock.advance(1_000)
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    assert client.coordinator.writer.state.marks.position == position
    await client.ok("POST", "/v2/nodes/register", {**SEED_NODE, "version": "0.2.0", "address": "10.0.0.9:9200"})
    after = await listed(client)
    assert list(after) == ["gpu-node-1"]
    node = after["gpu-node-1"]
    assert node["registered_at_ms"] == before["registered_at_ms"]
    assert (node["version"], node["address"]) == ("0.2.0", "http://10.0.0.9:9200")


async def test_registering_again_keeps_node_online(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, SEED_HEARTBEAT)
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    assert (await listed(client))["gpu-node-1"]["status"] == "Online"


async def test_unregistered_pool_is_forgotten(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, SEED_HEARTBEAT)
    await client.ok("POST", "/v2/nodes/register", {**SEED_NODE, "pools": ["pool-1"]})
    node = (await listed(client))["gpu-node-1"]
    assert (node["pools"], node["pool_status"]) == (["pool-1"], [])
    refused(await client("POST", HEARTBEAT_PATH, SEED_HEARTBEAT), 400, "INVALID_PARAMS")


async def test_heartbeat_updates_slots_and_returns_interval(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    assert await client.ok("POST", HEARTBEAT_PATH, SEED_HEARTBEAT) == {"success": True, "next_heartbeat_ms": 10_000}
    node = (await listed(client))["gpu-node-1"]
    (pool,) = node["pool_status"]
    assert {name: pool[name] for name in SEED_HEARTBEAT["pools"][0]} == SEED_HEARTBEAT["pools"][0]
    assert node["status"] == "Online"


@pytest.mark.coordinator(limits=Limits(sweep_ms=3_600_000, node_lost_ms=60_000))
async def test_heartbeat_interval_follows_timeout(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    assert (await client.ok("POST", HEARTBEAT_PATH, SEED_HEARTBEAT))["next_heartbeat_ms"] == 20_000


async def test_heartbeat_of_unknown_node_is_404(client: ApiClient) -> None:
    refused(await client("POST", "/v2/nodes/nobody/heartbeat", SEED_HEARTBEAT), 404, "CLUSTER_NOT_FOUND")
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    answer = refused(await client("POST", "/v2/nodes/nobody/heartbeat", SEED_HEARTBEAT), 404, "NODE_NOT_FOUND")
    assert answer["node_id"] == "nobody"


async def test_pool_missing_from_heartbeat_is_removed(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, SEED_HEARTBEAT)
    await client.ok("POST", HEARTBEAT_PATH, {"timestamp": "x", "pools": []})
    assert (await listed(client))["gpu-node-1"]["pool_status"] == []


async def test_pools_of_same_name_are_separate_per_node(client: ApiClient) -> None:
    for name, free in (("a", 1), ("b", 2)):
        await client.ok("POST", "/v2/nodes/register", {**SEED_NODE, "node_id": name})
        pool = {**SEED_HEARTBEAT["pools"][0], "slots_free": free}
        await client.ok("POST", f"/v2/nodes/{name}/heartbeat", {"pools": [pool]})
    assert (await client("DELETE", "/v2/nodes/b")).status_code == 204
    nodes = await listed(client)
    assert nodes["a"]["pool_status"][0]["slots_free"] == 1
    assert "b" not in nodes


async def test_deregistering_removes_everything_and_works_once(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, SEED_HEARTBEAT)
    answer = await client("DELETE", "/v2/nodes/gpu-node-1")
    assert (answer.status_code, answer.content) == (204, b"")
    refused(await client("DELETE", "/v2/nodes/gpu-node-1"), 404, "NODE_NOT_FOUND")
    assert await listed(client) == {}
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    assert (await listed(client))["gpu-node-1"]["pool_status"] == []


async def test_nodes_are_sorted_and_filtered_by_status(client: ApiClient) -> None:
    for name in ("d", "a", "c", "b"):
        await client.ok("POST", "/v2/nodes/register", {**SEED_NODE, "node_id": name, "pools": []})
    for name in ("a", "b", "c"):
        await client.ok("POST", f"/v2/nodes/{name}/heartbeat", {"pools": []})
    await client.ok("POST", "/nodes/b/drain")
    client.clock.advance(20_000)
    await client.ok("POST", "/v2/nodes/a/heartbeat", {"pools": []})
    await client.ok("POST", "/v2/nodes/b/heartbeat", {"pools": []})
    await client.ok("POST", "/v2/nodes/d/heartbeat", {"pools": []})
    client.clock.advance(10_001)
    await client.ok("POST", "/v2/nodes/register", {**SEED_NODE, "node_id": "e"})
    nodes = await listed(client)
    statuses = {name: node["status"] for name, node in nodes.items()}
    assert list(nodes) == ["a", "b", "c", "d", "e"]
    assert statuses == {"a": "Online", "b": "Draining", "c": "Offline", "d": "Online", "e": "Registering"}
    assert list(await listed(client, "?status=Offline")) == ["c"]
    assert list(await listed(client, "?status=online")) == ["a", "d"]
    assert nodes["c"]["last_heartbeat_age_ms"] == 30_001
    refused(await client("GET", "/v2/nodes?status=asleep"), 400, "INVALID_PARAMS")


async def test_nodes_of_other_interfaces_are_listed(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(7)]})
    await client.ok("POST", "/register", {"id": "s", "zone": "z", "addr": "10.0.0.1:1"})
    nodes = await listed(client)
    assert nodes["7"]["machine_id"] == "node7"
    assert nodes["7"]["capabilities"]["ram_total_bytes"] == 8192 << 20
    assert (nodes["s"]["status"], nodes["s"]["last_heartbeat_ms"]) == ("Online", None)


BAD_NODES: list[Any] = [
    {**SEED_NODE, "node_id": ""},
    {**SEED_NODE, "node_id": "a/b"},
    {**SEED_NODE, "node_id": "x" * 257},
    {**SEED_NODE, "node_id": 7},
    {**SEED_NODE, "machine_id": ""},
    {**SEED_NODE, "address": ""},
    {**SEED_NODE, "address": "ftp://a"},
    {**SEED_NODE, "address": "http://"},
    {**SEED_NODE, "address": "http://a:99999"},
    {**SEED_NODE, "pools": ["p", "p"]},
    {**SEED_NODE, "pools": ["a b"]},
    {**SEED_NODE, "pools": "pool-0"},
    {**SEED_NODE, "capabilities": {"gpus": [{"device_id": 0, "name": "x", "vram_total_bytes": 0}]}},
    {**SEED_NODE, "capabilities": {"gpus": [{"device_id": -1, "name": "x", "vram_total_bytes": 1}]}},
    {**SEED_NODE, "capabilities": {"cpu_cores": -1}},
    {name: value for name, value in SEED_NODE.items() if name != "address"},
]


@pytest.mark.parametrize("body", BAD_NODES)
async def test_invalid_registration_is_refused(client: ApiClient, body: Any) -> None:
    refused(await client("POST", "/v2/nodes/register", body), 400, "INVALID_PARAMS")
    assert await listed(client) == {}


async def test_body_with_other_content_type_is_refused(client: ApiClient) -> None:
    answer = await client("POST", "/v2/nodes/register", SEED_NODE, content_type="text/plain")
    refused(answer, 415, "UNSUPPORTED_MEDIA")
    answer = await client("POST", "/v2/nodes/register", SEED_NODE, content_type="application/json; charset=utf-8")
    assert answer.status_code == 200
    refused(await client("POST", "/v2/nodes/register", b"{"), 400, "MALFORMED_JSON")


async def test_address_without_scheme_and_unknown_fields_are_accepted(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", {**SEED_NODE, "address": "10.0.0.1:9200", "colour": "blue"})
    assert (await listed(client))["gpu-node-1"]["address"] == "http://10.0.0.1:9200"


async def test_engine_is_bound_while_ready(client: ApiClient) -> None:
    pool = {**SEED_HEARTBEAT["pools"][0], "url": "http://10.0.0.1:8081", "replica_id": "r7"}
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, {"pools": [pool]})
    (first,) = (await listed(client))["gpu-node-1"]["bindings"]
    client.clock.advance(5_000)
    await client.ok("POST", HEARTBEAT_PATH, {"pools": [pool]})
    (second,) = (await listed(client))["gpu-node-1"]["bindings"]
    assert first == second
    assert set(first) == {"pool", "replica", "url", "bound_at"}
    assert (first["pool"], first["replica"]) == ("pool-0", "r7")
    await client.ok("POST", HEARTBEAT_PATH, {"pools": [{**pool, "url": "http://10.0.0.1:8082"}]})
    (moved,) = (await listed(client))["gpu-node-1"]["bindings"]
    assert (moved["url"], moved["bound_at"] > first["bound_at"]) == ("http://10.0.0.1:8082", True)
    await client.ok("POST", HEARTBEAT_PATH, {"pools": [{**pool, "ready": False}]})
    assert (await listed(client))["gpu-node-1"]["bindings"] == []


async def test_every_replica_of_pool_is_bound(client: ApiClient) -> None:
    replicas = [
        {**SEED_HEARTBEAT["pools"][0], "url": f"http://10.0.0.1:{8081 + number}", "replica_id": f"r{number}"}
        for number in range(3)
    ]
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, {"pools": replicas})
    node = (await listed(client))["gpu-node-1"]
    assert [(one["pool"], one["replica"], one["url"]) for one in node["bindings"]] == [
        ("pool-0", f"r{number}", f"http://10.0.0.1:{8081 + number}") for number in range(3)
    ]
    assert node["pools"] == ["pool-0", "pool-1"]
    assert [pool["replica_id"] for pool in node["pool_status"]] == ["r0", "r1", "r2"]
    text = (await client("GET", "/metrics", accept="text/plain")).text
    assert 'orchd_pool_slots_free{node_id="gpu-node-1",pool_id="pool-0"} 9' in text
    client.clock.advance(5_000)
    await client.ok("POST", HEARTBEAT_PATH, {"pools": replicas[1:]})
    remaining = (await listed(client))["gpu-node-1"]["bindings"]
    assert remaining == node["bindings"][1:], "the other bindings do not change"


async def test_lost_node_has_no_bindings(client: ApiClient) -> None:
    pool = {**SEED_HEARTBEAT["pools"][0], "url": "http://10.0.0.1:8081"}
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, {"pools": [pool]})
    assert len((await client.ok("GET", "/engines"))["engines"]) == 1
    client.clock.advance(30_001)
    await client.coordinator.sweep.run()
    assert (await client.ok("GET", "/engines"))["engines"] == []


async def test_returning_node_is_bound_by_repeated_heartbeat(client: ApiClient) -> None:
    pool = {**SEED_HEARTBEAT["pools"][0], "url": "http://10.0.0.1:8081"}
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    for _ in range(2):
        await client.ok("POST", HEARTBEAT_PATH, {"pools": [pool]})
    client.clock.advance(30_001)
    await client.coordinator.sweep.run()
    await client.ok("POST", HEARTBEAT_PATH, {"pools": [pool]})
    assert len((await client.ok("GET", "/engines"))["engines"]) == 1


@pytest.mark.coordinator(limits=Limits(sweep_ms=3_600_000))
async def test_silent_node_has_no_bindings_before_sweep(client: ApiClient) -> None:
    pool = {**SEED_HEARTBEAT["pools"][0], "url": "http://10.0.0.1:8081"}
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, {"pools": [pool]})
    client.clock.advance(30_000)
    assert len((await client.ok("GET", "/engines"))["engines"]) == 1
    client.clock.advance(1)
    assert (await client.ok("GET", "/engines"))["engines"] == []
    assert (await listed(client))["gpu-node-1"]["bindings"] == []


@pytest.mark.parametrize("deregisters", [False, True], ids=["lost", "deregistered"])
async def test_node_is_bound_again_only_by_new_heartbeat(client: ApiClient, deregisters: bool) -> None:
    pool = {**SEED_HEARTBEAT["pools"][0], "url": "http://10.0.0.1:8081"}
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, {"pools": [pool]})
    (before,) = (await listed(client))["gpu-node-1"]["bindings"]
    client.clock.advance(30_001)
    if deregisters:
        assert (await client("DELETE", "/v2/nodes/gpu-node-1")).status_code == 204
    else:
        await client.coordinator.sweep.run()
    assert '"adapter unbound"' in client.log.getvalue()
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    assert (await listed(client))["gpu-node-1"]["bindings"] == [], "no heartbeat has reported an engine yet"
    await client.ok("POST", HEARTBEAT_PATH, {"pools": [pool]})
    (after,) = (await listed(client))["gpu-node-1"]["bindings"]
    assert after["bound_at"] > before["bound_at"]


async def test_repeated_heartbeat_with_unregistered_pool_is_refused(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    for _ in range(2):
        await client.ok("POST", HEARTBEAT_PATH, SEED_HEARTBEAT)
    await client.ok("POST", "/v2/nodes/register", {**SEED_NODE, "pools": ["pool-1"]})
    answer = refused(await client("POST", HEARTBEAT_PATH, SEED_HEARTBEAT), 400, "INVALID_PARAMS")
    assert "pool-0" in answer["message"]


async def test_weft_agent_reports_pools_in_its_heartbeats(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", {**SEED_NODE, "node_id": "a"})
    lender = FakeLender(client, "a")
    body = lender.heartbeat_body()
    body["observations"]["pools"] = SEED_HEARTBEAT["pools"]
    await client.ok("POST", "/nodes/a/beat", body)
    node = (await listed(client))["a"]
    assert node["pool_status"][0]["slots_free"] == 3
    assert node["status"] == "Online"
    body["observations"]["draining"] = True
    await client.ok("POST", "/nodes/a/beat", body)
    assert (await listed(client))["a"]["status"] == "Draining"


async def test_metrics_use_one_label_for_unknown_nodes(client: ApiClient) -> None:
    await client("POST", "/v2/nodes/register", SEED_NODE)
    await client("POST", "/v2/nodes/register", {**SEED_NODE, "address": "ftp://a"})
    await client("POST", HEARTBEAT_PATH, SEED_HEARTBEAT)
    for number in range(5):
        await client("POST", f"/v2/nodes/stranger-{number}/heartbeat", SEED_HEARTBEAT)
    text = (await client("GET", "/metrics", accept="text/plain")).text
    assert 'orchd_node_registrations_total{outcome="ok"} 1' in text
    assert 'orchd_node_registrations_total{outcome="invalid"} 1' in text
    assert 'orchd_node_heartbeats_total{node_id="gpu-node-1",outcome="ok"} 1' in text
    assert 'orchd_node_heartbeats_total{node_id="unknown",outcome="not_found"} 5' in text
    assert "stranger" not in text
    assert 'orchd_nodes{status="online"} 1' in text
    assert 'orchd_pool_slots_free{node_id="gpu-node-1",pool_id="pool-0"} 3' in text
    assert 'orchd_node_heartbeat_age_ms{node_id="gpu-node-1"} 0' in text
    await client("DELETE", "/v2/nodes/gpu-node-1")
    text = (await client("GET", "/metrics", accept="text/plain")).text
    assert 'orchd_node_deregistrations_total{outcome="ok"} 1' in text
    assert 'node_id="gpu-node-1"' not in text


async def test_node_events_are_logged_with_ids(client: ApiClient) -> None:
    await client("POST", "/v2/nodes/register", SEED_NODE, x_correlation_id="wish-1")
    await client("POST", HEARTBEAT_PATH, SEED_HEARTBEAT)
    client.clock.advance(30_001)
    await client.coordinator.sweep.run()
    lines = {line["event"]: line for line in map(json.loads, client.log.getvalue().splitlines())}
    registered = lines["node registered"]
    assert (registered["node_id"], registered["machine_id"]) == ("gpu-node-1", "machine-alpha")
    assert (registered["correlation_id"], registered["by"]) == ("wish-1", "localhost")
    assert lines["node online"]["node_id"] == "gpu-node-1"
    assert lines["node offline"]["age_ms"] == 30_001


REPLAY_GUARD = Limits(sweep_ms=3_600_000, beat_skew_ms=30_000)
NOW_S = 1_700_000_000


def at(seconds: float) -> str:
    """Return the time `seconds` after the start of each scenario."""
    return datetime.fromtimestamp(NOW_S + seconds, UTC).isoformat()


@pytest.mark.coordinator(limits=REPLAY_GUARD)
async def test_replayed_heartbeat_is_refused_with_guard(client: ApiClient) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    await client.ok("POST", HEARTBEAT_PATH, {**SEED_HEARTBEAT, "timestamp": at(0)})
    client.clock.advance(10_000)
    await client.ok("POST", HEARTBEAT_PATH, {**SEED_HEARTBEAT, "timestamp": at(10)})
    for recorded in (at(0), at(10)):
        answer = refused(
            await client("POST", HEARTBEAT_PATH, {**SEED_HEARTBEAT, "timestamp": recorded}), 409, "BEAT_REPLAYED"
        )
        assert answer["node_id"] == "gpu-node-1"
    client.clock.advance(25_000)
    refused(await client("POST", HEARTBEAT_PATH, {**SEED_HEARTBEAT, "timestamp": at(10)}), 409, "BEAT_REPLAYED")
    assert (await listed(client))["gpu-node-1"]["last_heartbeat_age_ms"] == 25_000, "a replay is no heartbeat"
    await client.ok("POST", HEARTBEAT_PATH, {**SEED_HEARTBEAT, "timestamp": at(35)})


@pytest.mark.parametrize("wrong", [None, "", "yesterday", "2023-11-14T22:13:20", at(-30.1), at(30.1)])
@pytest.mark.coordinator(limits=REPLAY_GUARD)
async def test_heartbeat_with_wrong_time_is_refused_with_guard(client: ApiClient, wrong: str | None) -> None:
    await client.ok("POST", "/v2/nodes/register", SEED_NODE)
    answer = refused(
        await client("POST", HEARTBEAT_PATH, {**SEED_HEARTBEAT, "timestamp": wrong}), 400, "INVALID_PARAMS"
    )
    assert "timestamp" in answer["message"]
    assert (await listed(client))["gpu-node-1"]["status"] == "Registering"
    for right in (at(-30), at(30)):
        await client.ok("POST", HEARTBEAT_PATH, {**SEED_HEARTBEAT, "timestamp": right})


@pytest.mark.coordinator(limits=REPLAY_GUARD)
async def test_reregistered_node_may_repeat_timestamp(client: ApiClient) -> None:
    for _ in range(2):
        await client.ok("POST", "/v2/nodes/register", SEED_NODE)
        await client.ok("POST", HEARTBEAT_PATH, {**SEED_HEARTBEAT, "timestamp": at(0)})
        assert (await client("DELETE", "/v2/nodes/gpu-node-1")).status_code == 204


@pytest.mark.parametrize("home", [True, False])
async def test_page_on_the_routes_of_orchestratord_is_right(home: bool) -> None:
    page = (Path(__file__).parents[2] / "docs" / "reference" / "originals.md").read_text()
    rows = [line.split(" | ") for line in page.partition("| Route |")[2].splitlines()[2:]]
    assert len(rows) > 10
    async with running_coordinator(home=home) as client:
        for row in rows:
            for method, path in re.findall(r"`([A-Z]+) (\S+)`", row[0]):
                answer = await client(method, path.replace("{id}", "x"), None if method != "POST" else {})
                found = "404" if "ROUTE_NOT_FOUND" in answer.text else "503" if answer.status_code == 503 else "served"
                assert row[1 if home else 2].startswith(found), (method, path, answer.text)


async def test_unsupported_routes_name_their_replacement(client: ApiClient) -> None:
    page = (Path(__file__).parents[2] / "docs" / "reference" / "originals.md").read_text()
    rows = re.findall(r"^\| (.+) \| 404 \| 404 \| (.+) \|$", page, re.MULTILINE)
    assert len(rows) >= 9
    for routes, replacement in rows:
        for method, path in re.findall(r"`(\w+) (/[^`]+)`", routes):
            answer = await client(method, path.replace("{id}", "x"))
            advice = refused(answer, 404, "ROUTE_NOT_FOUND")["message"].partition(": ")[2]
            assert advice, path
            assert all(route in advice for route in re.findall(r"`(\w+ /[^`]+)`", replacement)), path
    assert (await client("GET", "/v2/tasksx")).json()["message"] == "there is no route /v2/tasksx"
