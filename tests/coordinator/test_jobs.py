"""Jobs on engine pools over HTTP: exact slot counts, repeated requests, and the end of jobs."""

import asyncio
from typing import Any

import pytest

from tests.api_client import ApiClient
from tests.coordinator.pools import heartbeat, join, place, refusal, register

pytestmark = pytest.mark.coordinator(home=False)

ABSENT = "p" + "0" * 16


async def test_hundred_concurrent_callers_get_four_free_slots(client: ApiClient) -> None:
    await join(client, "a", "b", slots_free=2)
    answers = await asyncio.gather(*(client("POST", "/v2/placements", {}) for _ in range(100)))
    placed = [answer.json() for answer in answers if answer.status_code == 200]
    assert len(placed) == len({one["placement_id"] for one in placed}) == 4
    assert sorted(one["node_id"] for one in placed) == ["a", "a", "b", "b"]
    refused = [answer for answer in answers if answer.status_code == 503]
    assert len(refused) == 96
    assert {answer.json()["code"] for answer in refused} == {"POOL_UNAVAILABLE"}
    assert {answer.headers["retry-after"] for answer in refused} == {"1"}


async def test_placement_names_node_pool_and_replica(client: ApiClient) -> None:
    await join(client, "a", replica_id="r7")
    job = await place(client)
    assert job == {
        "placement_id": job["placement_id"],
        "node_id": "a",
        "pool_id": "pool-0",
        "replica_id": "r7",
        "node_address": "http://10.0.0.1:9200/a",
        "url": None,
        "lease_ms": None,
    }
    assert await client.ok("GET", f"/v2/placements/{job['placement_id']}") == job


async def test_each_replica_has_its_own_slots(client: ApiClient) -> None:
    await register(client, "a")
    replica = {"pool_id": "pool-0", "ready": True, "slots_free": 2, "slots_total": 2}
    described = [{**replica, "replica_id": name} for name in ("r0", "r1")]
    await client.ok("POST", "/v2/nodes/a/heartbeat", {"pools": described})
    placed = [(await place(client))["replica_id"] for _ in range(4)]
    assert placed == ["r0", "r1", "r0", "r1"]
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")


async def test_repeated_request_gets_same_slot(client: ApiClient) -> None:
    await join(client, "a", slots_free=2)
    first, again, other = [
        (await client("POST", "/v2/placements", {"model": "m"}, weft_request_id=name)).json()
        for name in ("one", "one", "two")
    ]
    assert first == again
    assert other["placement_id"] != first["placement_id"]
    changed = await client("POST", "/v2/placements", {}, weft_request_id="one")
    assert changed.status_code == 503, "the same id with another body is another request"


async def test_slot_is_reserved_until_next_heartbeat(client: ApiClient) -> None:
    await join(client, "a", slots_free=1)
    await place(client)
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")
    await heartbeat(client, "a", slots_free=0)
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")
    await heartbeat(client, "a", slots_free=1)
    await place(client)


async def test_deleting_job_twice_frees_one_slot(client: ApiClient) -> None:
    await join(client, "a", slots_free=1)
    job = await place(client)
    ended = await client("DELETE", f"/v2/placements/{job['placement_id']}")
    assert (ended.status_code, ended.content) == (204, b"")
    await place(client)
    again = await client("DELETE", f"/v2/placements/{job['placement_id']}")
    assert (again.status_code, again.content) == (204, b""), "a caller that lost the answer may retry"
    assert await refusal(client) == (503, "POOL_UNAVAILABLE"), "the retry must not free another job's slot"
    shown = await client("GET", f"/v2/placements/{job['placement_id']}")
    assert (shown.status_code, shown.json()["code"]) == (404, "PLACEMENT_NOT_FOUND")


async def test_job_ended_after_heartbeat_frees_no_extra_slot(client: ApiClient) -> None:
    await join(client, "a", slots_free=1)
    job = await place(client)
    await heartbeat(client, "a", slots_free=0)
    await client("DELETE", f"/v2/placements/{job['placement_id']}")
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")


@pytest.mark.parametrize(
    ("needs", "expected"),
    [
        ({"model": "other"}, (404, "MODEL_NOT_AVAILABLE")),
        ({"vram_bytes": 1001}, (503, "POOL_UNAVAILABLE")),
        ({"devices": [0]}, (503, "POOL_UNAVAILABLE")),
        ({"placement": {"node_id": "nobody"}}, (503, "NODE_UNAVAILABLE")),
        ({"strategy": "best"}, (400, "INVALID_PARAMS")),
        ({"colour": "blue"}, (400, "INVALID_PARAMS")),
        ({"vram_bytes": -1}, (400, "INVALID_PARAMS")),
    ],
)
async def test_impossible_job_is_refused_with_its_code(
    client: ApiClient, needs: dict[str, Any], expected: tuple[int, str]
) -> None:
    await join(client, "a")
    assert await refusal(client, **needs) == expected
    assert len(client.coordinator._jobs) == 0


@pytest.mark.parametrize("fields", [{"ready": False}, {"draining": True}, {"slots_free": 0}])
async def test_unavailable_pool_gets_no_jobs(client: ApiClient, fields: dict[str, Any]) -> None:
    await join(client, "a", **fields)
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")


async def test_devices_match_by_name_or_number(client: ApiClient) -> None:
    await join(client, "a", devices=["0", "1"])
    assert (await place(client, devices=[1, "0"]))["node_id"] == "a"
    assert await refusal(client, devices=["2"]) == (503, "POOL_UNAVAILABLE")


@pytest.mark.parametrize(
    ("placement_id", "status", "code"), [(ABSENT, 404, "PLACEMENT_NOT_FOUND"), ("x", 400, "INVALID_PARAMS")]
)
async def test_unknown_placement_is_not_found(client: ApiClient, placement_id: str, status: int, code: str) -> None:
    for method in ("GET", "DELETE"):
        answer = await client(method, f"/v2/placements/{placement_id}")
        assert (answer.status_code, answer.json()["code"]) == (status, code)


@pytest.mark.coordinator(home=True)
async def test_home_profile_places_all_jobs_on_default_pool(client: ApiClient) -> None:
    answer = await client("GET", "/v2/catalog/availability")
    assert answer.status_code == 503
    assert "ORCHESTRATORD_CLOUD_PROFILE" in answer.json()["message"]
    job = await place(client)
    assert job == {
        "placement_id": job["placement_id"],
        "node_id": None,
        "pool_id": "default",
        "replica_id": "r0",
        "node_address": None,
        "url": None,
        "lease_ms": None,
    }
    assert await client.ok("GET", f"/v2/placements/{job['placement_id']}") == job
    assert (await client("DELETE", f"/v2/placements/{job['placement_id']}")).status_code == 204


async def test_metrics_count_decisions_by_strategy_and_outcome(client: ApiClient) -> None:
    await join(client, "a", slots_free=1)
    await place(client)
    await refusal(client)
    text = (await client("GET", "/metrics", accept="text/plain")).text
    assert 'weft_placement_decisions_total{outcome="placed",strategy="round-robin"} 1' in text
    assert 'weft_placement_decisions_total{outcome="POOL_UNAVAILABLE",strategy="round-robin"} 1' in text


async def test_late_duplicate_of_ended_job_places_nothing(client: ApiClient) -> None:
    await join(client, "a", slots_free=1)
    first = await client.ok("POST", "/v2/placements", {}, weft_request_id="r-1")
    assert (await client("DELETE", f"/v2/placements/{first['placement_id']}")).status_code == 204
    answer = await client("POST", "/v2/placements", {}, weft_request_id="r-1")
    assert (answer.status_code, answer.json()["code"]) == (404, "PLACEMENT_NOT_FOUND")
    assert (await place(client))["node_id"] == "a", "the slot is free"


@pytest.mark.parametrize(
    ("method", "path", "body", "headers"),
    [
        ("POST", "/v2/nodes/register", {"node_id": "x"}, {}),
        ("POST", "/v2/nodes/register", b"{not json", {}),
        ("POST", "/v2/nodes/register", b"", {}),
        ("POST", "/v2/nodes/register", {"node_id": "x"}, {"content_type": "text/plain"}),
        ("POST", "/v2/nodes/x/heartbeat", {"pools": 7}, {}),
        ("DELETE", "/v2/nodes/x", None, {}),
        ("GET", "/v2/nodes?status=bogus", None, {}),
        ("GET", "/v2/nodes?at_least=bogus", None, {}),
        ("GET", "/v2/catalog/availability", None, {}),
    ],
)
@pytest.mark.coordinator(home=True)
async def test_home_profile_disables_registry_before_validation(
    client: ApiClient, method: str, path: str, body: Any, headers: dict[str, str]
) -> None:
    answer = await client(method, path, body, **headers)
    assert (answer.status_code, answer.json()["code"]) == (503, "CLOUD_PROFILE_OFF")
    assert "ORCHESTRATORD_CLOUD_PROFILE" in answer.json()["message"]
    assert answer.json()["node_id"] == ("x" if "x" in path or isinstance(body, dict) else None)


async def test_placement_latency_is_a_histogram(client: ApiClient) -> None:
    await join(client, "a", slots_free=1)
    await place(client)
    await refusal(client)
    text = (await client("GET", "/metrics", accept="text/plain")).text
    assert "# TYPE weft_placement_latency_seconds histogram" in text
    assert 'weft_placement_latency_seconds_bucket{le="0.1"} 2' in text
    assert 'weft_placement_latency_seconds_bucket{le="+Inf"} 2' in text
    assert "weft_placement_latency_seconds_count 2" in text
