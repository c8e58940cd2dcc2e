"""Each request in the README of the original storage service gets the response printed there."""

from typing import Any

from tests.api_client import ApiClient
from weft.api.routes import ROUTES

STATS = {"cpu_free": 0.75, "ram_free_mb": 8192.0, "gpu_free": 0.5, "latency_ms": 5.0, "io_pressure": 0.1}
WEIGHTS = {"w_cpu": 1.0, "w_ram": 1.5, "w_gpu": 0.5, "w_latency": 1.0, "w_io": 0.8}
WORKLOAD = {"cpu_req": 0.2, "ram_req_mb": 1024.0, "gpu_req": None, "max_latency_ms": 10.0, "io_tolerance": None}
OBJECT = {"hash": "abc123def456...", "size": 1048576}

README = [
    ("POST", "/register"),
    ("GET", "/nodes"),
    ("GET", "/node/{id}"),
    ("GET", "/node/{id}/stats"),
    ("POST", "/node/{id}/stats"),
    ("GET", "/placement/{hash}"),
    ("POST", "/schedule"),
    ("POST", "/scheduler/config"),
    ("POST", "/object/register"),
    ("GET", "/object/{hash}"),
    ("POST", "/replica/mark_missing"),
    ("POST", "/replica/mark_healed"),
    ("POST", "/da/post"),
    ("GET", "/da/metrics"),
    ("GET", "/da/routing"),
    ("GET", "/fallback/status"),
    ("GET", "/fallback/pending"),
    ("POST", "/fallback/reconcile"),
    ("GET", "/fallback/consistency"),
    ("GET", "/health"),
    ("GET", "/ready"),
    ("GET", "/system/info"),
]
"""All 22 routes in the README's summary table."""


def test_every_readme_route_is_served() -> None:
    def anonymous(path: str) -> str:
        return "/".join("{}" if part.startswith("{") else part for part in path.split("/"))

    assert len(README) == 22
    served = {(route.method, anonymous(route.path)) for route in ROUTES}
    assert {path for method, path in README if (method, anonymous(path)) not in served} == set()


async def test_readme_requests_get_printed_responses(client: ApiClient) -> None:
    async def check(method: str, path: str, body: Any, answer: Any) -> None:
        assert await client.ok(method, path, body) == answer, path

    node = {"id": "node-1", "zone": "zone-a", "addr": "10.0.0.1:50051", "capacity_gb": 100}
    await check("POST", "/register", node, {"ok": True})
    await check("GET", "/nodes", None, [{**node, "meta": {}}])
    await check("GET", "/node/node-1", None, {**node, "meta": {}})
    await check("POST", "/node/node-1/stats", STATS, {"ok": True, "node_id": "node-1"})
    await check("GET", "/node/node-1/stats", None, {"node_id": "node-1", "found": True, "stats": STATS})
    await check("GET", "/placement/abc123?rf=3", None, ["node-1"])
    await check("POST", "/schedule", WORKLOAD, {"node_id": "node-1"})
    configured = await client.ok("POST", "/scheduler/config", WEIGHTS)
    assert (configured["ok"], configured["message"]) == (True, "scheduler config updated")
    assert {name: configured["config"][name] for name in WEIGHTS} == WEIGHTS
    await check("POST", "/object/register", OBJECT, {"ok": True})
    await check("POST", "/replica/mark_healed", {"hash": OBJECT["hash"], "node_id": "node-1"}, {"ok": True})
    shown = await client.ok("GET", f"/object/{OBJECT['hash']}")
    assert {name: shown[name] for name in ("hash", "size", "replicas")} == {**OBJECT, "replicas": ["node-1"]}
    await check("POST", "/replica/mark_missing", {"hash": OBJECT["hash"], "node_id": "node-1"}, {"ok": True})
    assert (await client.ok("GET", f"/object/{OBJECT['hash']}"))["replicas"] == []
    assert (await client.ok("GET", "/health"))["status"]
