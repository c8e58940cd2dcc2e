"""Placement on the ring and the scheduler over HTTP, with request bodies from the original storage service's README."""

import math
from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, node_body, run_with_coordinator, tcp_endpoint
from weft.api.placement import WEIGHT_MAX
from weft.coordinator.limits import Limits
from weft.ledger.core.silent_nodes import NODE_LOST_MS
from weft.model.constants import COUNT_MAX

README_WORKLOAD = {
    "cpu_req": 0.2,
    "ram_req_mb": 1024.0,
    "gpu_req": None,
    "max_latency_ms": 10.0,
    "io_tolerance": None,
}
README_STATS = {"cpu_free": 0.75, "ram_free_mb": 8192.0, "gpu_free": 0.5, "latency_ms": 5.0, "io_pressure": 0.1}
README_WEIGHTS = {"w_cpu": 1.0, "w_ram": 1.5, "w_gpu": 0.5, "w_latency": 1.0, "w_io": 0.8}
KEYS = ["object-123", "k0", "k1", "abc123def456"]
HOUR = Limits(sweep_ms=3_600_000)


async def register(client: ApiClient, node_id: str, zone: str = "a", capacity_gb: int = 100, **more: Any) -> None:
    body = {"id": node_id, "zone": zone, "addr": "10.0.0.1:50051", "capacity_gb": capacity_gb, **more}
    assert await client.ok("POST", "/register", body) == {"ok": True}


async def report(client: ApiClient, node_id: str, **stats: float) -> None:
    await client.ok("POST", f"/node/{node_id}/stats", {**README_STATS, **stats})


def test_placements_match_pinned_values() -> None:
    async def scenario(client: ApiClient) -> None:
        assert await client.ok("GET", "/placement/object-123?rf=3") == []
        for node_id, zone, capacity_gb in (("n3", "a", 800), ("n0", "a", 100), ("n2", "c", 200), ("n1", "b", 400)):
            await register(client, node_id, zone, capacity_gb)
        placed = [await client.ok("GET", f"/placement/{key}?rf=3") for key in KEYS]
        assert placed == [["n3", "n2", "n1"], ["n3", "n1", "n2"], ["n0", "n1", "n2"], ["n3", "n1", "n2"]]

    run_with_coordinator(scenario)


@pytest.mark.parametrize(("query", "count"), [("", 3), ("?rf=0", 0), ("?rf=1", 1), ("?rf=99", 4)])
def test_replica_count_defaults_to_three(query: str, count: int) -> None:
    async def scenario(client: ApiClient) -> None:
        for node_id in "abcd":
            await register(client, node_id)
        assert len(await client.ok("GET", f"/placement/k{query}")) == count

    run_with_coordinator(scenario)


@pytest.mark.parametrize("query", ["rf=-1", "rf=many", "rf=1025", "rf=1.5"])
def test_invalid_replica_count_is_refused(query: str) -> None:
    async def scenario(client: ApiClient) -> None:
        answer = await client("GET", f"/placement/k?{query}")
        assert (answer.status_code, answer.json()["code"]) == (422, "INVALID_FIELD")

    run_with_coordinator(scenario)


def test_path_parameter_is_matched() -> None:
    """In the original service, /placement/{hash} and /object/{hash} never matched."""

    async def scenario(client: ApiClient) -> None:
        assert (await client("GET", "/placement/abc123")).status_code == 200

    run_with_coordinator(scenario)


def test_placement_follows_membership() -> None:
    async def scenario(client: ApiClient) -> None:
        for node_id in "abc":
            await register(client, node_id, zone=node_id)
        before = {key: await client.ok("GET", f"/placement/{key}?rf=1") for key in KEYS}
        await register(client, "d", zone="d", capacity_gb=400)
        for key in KEYS:
            assert (await client.ok("GET", f"/placement/{key}?rf=1"))[0] in (before[key][0], "d")
        await client.ok("DELETE", "/nodes/d")
        assert {key: await client.ok("GET", f"/placement/{key}?rf=1") for key in KEYS} == before

    run_with_coordinator(scenario)


def test_larger_capacity_gets_more_keys() -> None:
    async def scenario(client: ApiClient) -> None:
        for node_id in "ab":
            await register(client, node_id)
        keys = [f"k{index}" for index in range(300)]
        light = sum([(await client.ok("GET", f"/placement/{key}?rf=1")) == ["a"] for key in keys])
        await register(client, "a", capacity_gb=800)
        heavy = sum([(await client.ok("GET", f"/placement/{key}?rf=1")) == ["a"] for key in keys])
        assert light < 200 < heavy

    run_with_coordinator(scenario)


def test_silent_node_gets_no_work_before_sweep() -> None:
    async def scenario(client: ApiClient) -> None:
        lenders = [FakeLender(client, name) for name in "abcdef"]
        await client.create_cluster(*lenders)
        all_nodes = await client.ok("GET", "/placement/k?rf=6")
        assert sorted(all_nodes) == list("abcdef")
        client.clock.advance(NODE_LOST_MS + 1)
        for lender in lenders[1:]:
            await lender.send_heartbeat()
        assert "a" not in await client.ok("GET", "/placement/k?rf=6")
        await report(client, "b")
        explained = (await client.ok("POST", "/schedule?explain=1", {}))["explanation"]
        assert {"node_id": "a", "score": None, "refused": "the node is unresponsive"} in explained
        await lenders[0].send_heartbeat()
        assert await client.ok("GET", "/placement/k?rf=6") == all_nodes

    run_with_coordinator(scenario, limits=HOUR)


def test_draining_node_gets_no_new_work() -> None:
    async def scenario(client: ApiClient) -> None:
        for node_id in "ab":
            await register(client, node_id)
            await report(client, node_id)
        await client.ok("POST", "/nodes/a/drain")
        assert await client.ok("GET", "/placement/k?rf=2") == ["b"]
        assert (await client.ok("POST", "/schedule", {}))["node_id"] == "b"

    run_with_coordinator(scenario)


def test_node_without_expected_heartbeats_counts_as_alive() -> None:
    async def scenario(client: ApiClient) -> None:
        await register(client, "a")
        client.clock.advance(100 * NODE_LOST_MS)
        assert await client.ok("GET", "/placement/k") == ["a"]

    run_with_coordinator(scenario)


def test_readme_workload_gets_best_node() -> None:
    async def scenario(client: ApiClient) -> None:
        for node_id in ("node-1", "node-2", "node-3"):
            await register(client, node_id)
        await report(client, "node-1", cpu_free=0.1)
        await report(client, "node-2")
        await report(client, "node-3", latency_ms=11.0)
        assert await client.ok("POST", "/schedule", README_WORKLOAD) == {"node_id": "node-2"}
        explained = await client.ok("POST", "/schedule?explain=1", README_WORKLOAD)
        assert explained["explanation"] == [
            {"node_id": "node-2", "score": pytest.approx(19.792), "refused": None},
            {"node_id": "node-1", "score": None, "refused": "cpu_free 0.1 is less than 0.2"},
            {"node_id": "node-3", "score": None, "refused": "latency_ms 11 is more than 10"},
        ]

    run_with_coordinator(scenario)


def test_io_tolerance_is_respected() -> None:
    async def scenario(client: ApiClient) -> None:
        for node_id, pressure in (("busy", 0.9), ("idle", 0.1)):
            await register(client, node_id)
            await report(client, node_id, io_pressure=pressure, cpu_free=pressure)
        await client.ok("POST", "/scheduler/config", {"w_cpu": 100})
        assert (await client.ok("POST", "/schedule", {}))["node_id"] == "busy"
        assert (await client.ok("POST", "/schedule", {"io_tolerance": 0.5}))["node_id"] == "idle"

    run_with_coordinator(scenario)


def test_no_suitable_node_is_404_with_explanation() -> None:
    async def scenario(client: ApiClient) -> None:
        answer = await client("POST", "/schedule", {})
        assert (answer.status_code, answer.json()["error"]) == (404, "no suitable node")
        await register(client, "a")
        answer = await client("POST", "/schedule?explain=1", {"cpu_req": 0.5})
        assert (answer.status_code, answer.json()["code"]) == (404, "NO_SUITABLE_NODE")
        assert answer.json()["fields"]["explanation"][0]["refused"] == "cpu_free 0 is less than 0.5"

    run_with_coordinator(scenario)


def test_new_weights_apply_to_next_schedule() -> None:
    async def scenario(client: ApiClient) -> None:
        for node_id, cpu_free, ram_free_mb in (("quick", 1.0, 1000.0), ("roomy", 0.1, 9000.0)):
            await register(client, node_id)
            await report(client, node_id, cpu_free=cpu_free, ram_free_mb=ram_free_mb)
        assert (await client.ok("POST", "/schedule", {}))["node_id"] == "roomy"
        answer = await client.ok("POST", "/scheduler/config", {"w_cpu": 1, "w_ram": 0})
        assert answer["ok"] is True
        assert answer["message"] == "scheduler config updated"
        assert (await client.ok("POST", "/schedule", {}))["node_id"] == "quick"

    run_with_coordinator(scenario)


def test_omitted_weights_take_original_defaults() -> None:
    async def scenario(client: ApiClient) -> None:
        boot = await client.ok("GET", "/scheduler/config")
        assert (boot["w_ram"], boot["w_latency"], boot["version"]) == (0.001, 50, 0)
        config = (await client.ok("POST", "/scheduler/config", {"unknown": 1}))["config"]
        assert config == {
            "w_cpu": 1.0,
            "w_ram": 1.0,
            "w_gpu": 0.5,
            "w_latency": 0.8,
            "w_io": 0.6,
            "normalised": False,
            "version": 1,
        }
        config = (await client.ok("POST", "/scheduler/config", README_WEIGHTS))["config"]
        assert config["version"] == 2
        assert await client.ok("GET", "/scheduler/config") == config

    run_with_coordinator(scenario)


@pytest.mark.parametrize(
    "weights", [{"w_cpu": -1}, {"w_ram": "much"}, b'{"w_io": 1e999}', b'{"w_io": NaN}', {"w_gpu": 1e10}]
)
def test_invalid_weight_is_refused(weights: Any) -> None:
    async def scenario(client: ApiClient) -> None:
        answer = await client("POST", "/scheduler/config", weights)
        assert answer.status_code in (400, 422)
        assert (await client.ok("GET", "/scheduler/config"))["version"] == 0

    run_with_coordinator(scenario)


def test_weights_survive_restart(tmp_path: Any) -> None:
    async def first(client: ApiClient) -> None:
        await client.ok("POST", "/scheduler/config", README_WEIGHTS)

    async def then(client: ApiClient) -> None:
        assert (await client.ok("GET", "/scheduler/config"))["w_ram"] == 1.5

    run_with_coordinator(first, tmp_path)
    run_with_coordinator(then, tmp_path)


def test_largest_weights_and_stats_give_finite_scores() -> None:
    async def scenario(client: ApiClient) -> None:
        for name in "ab":
            await register(client, name)
        largest = {"cpu_free": 1, "ram_free_mb": COUNT_MAX, "gpu_free": COUNT_MAX, "latency_ms": 0, "io_pressure": 1}
        for name in "ab":
            await client.ok("POST", f"/node/{name}/stats", largest)
        for normalised in (False, True):
            weights = dict.fromkeys(README_WEIGHTS, WEIGHT_MAX)
            await client.ok("POST", "/scheduler/config", {**weights, "normalised": normalised})
            explained = (await client.ok("POST", "/schedule?explain=1", {}))["explanation"]
            assert all(isinstance(one["score"], float) and math.isfinite(one["score"]) for one in explained)

    run_with_coordinator(scenario)


def test_escaped_slash_belongs_to_key() -> None:
    async def scenario(client: ApiClient) -> None:
        await register(client, "a")
        assert await client.ok("GET", "/placement/a%2Fb") == ["a"]
        assert await client.ok("GET", "/placement/a%2fb%2Fc?rf=1") == ["a"]
        assert (await client("GET", "/placement/a/b")).status_code == 404, "a plain slash separates path segments"
        # nginx passes the slash on as a separator, so clients repeat the path in a header.
        repeated = "/placement/a%2Fb"
        assert (await client("GET", "/placement/a/b", weft_path=repeated)).json() == ["a"]
        assert (await client("GET", "/placement/other/b", weft_path=repeated)).status_code == 404
        assert (await client("POST", "/placement/a%2Fb")).status_code in (404, 405)
        assert (await client("GET", "/node/a%2Fb")).status_code == 404

    run_with_coordinator(scenario)


@pytest.mark.parametrize("zone", ["", " ", "\t \n"])
def test_blank_zone_is_refused(zone: str) -> None:
    async def scenario(client: ApiClient) -> None:
        answer = await client("POST", "/register", {"id": "a", "zone": zone, "addr": "10.0.0.1:1"})
        assert (answer.status_code, answer.json()["fields"]["field"]) == (422, "zone")

    run_with_coordinator(scenario)


def test_keys_are_placed_only_on_nodes_that_can_store() -> None:
    async def scenario(client: ApiClient) -> None:
        await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body("described")]})
        await client.ok("POST", "/nodes/described/endpoint", tcp_endpoint())
        await FakeLender(client, "7", lend_stripes=0).join()
        assert await client.ok("GET", "/placement/k?rf=9") == [], "one was only described, the other is a pager"
        await register(client, "store")
        await FakeLender(client, "lender").join()
        for key in KEYS:
            assert sorted(await client.ok("GET", f"/placement/{key}?rf=9")) == ["lender", "store"]
        await register(client, "described")
        assert sorted(await client.ok("GET", "/placement/k?rf=9")) == ["described", "lender", "store"]

    run_with_coordinator(scenario)
