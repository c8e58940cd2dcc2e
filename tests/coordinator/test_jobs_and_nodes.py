"""Which node a job is placed on, and what happens to jobs and sessions when nodes are lost, drained or silent."""

import pytest

from tests.api_client import ApiClient, running_coordinator
from tests.coordinator.pools import heartbeat, join, place, refusal, register
from weft.coordinator.scheduling.session_slots import SESSION_MS
from weft.ledger.core.engine_choice import Strategy
from weft.ledger.core.silent_nodes import NODE_LOST_MS
from weft.model.ids import NodeId

pytestmark = pytest.mark.coordinator(home=False)


async def test_node_without_pool_report_gets_no_jobs(client: ApiClient) -> None:
    await register(client, "a")
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")


async def test_unregistered_pool_gets_no_jobs(client: ApiClient) -> None:
    await register(client, "a", "pool-0", "pool-1")
    await heartbeat(client, "a", pool_id="pool-1")
    await register(client, "a", "pool-0")
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")


async def test_round_robin_ignores_registration_order(client: ApiClient) -> None:
    await join(client, "c", "a", "b", slots_free=100, slots_total=100)
    names = [(await place(client))["node_id"] for _ in range(300)]
    assert names == ["a", "b", "c"] * 100


@pytest.mark.coordinator(strategy=Strategy.LEAST_LOADED)
async def test_least_loaded_prefers_most_free_memory(client: ApiClient) -> None:
    await join(client, "a")
    await join(client, "b", vram_free_bytes=2000)
    assert (await place(client, strategy="least-loaded", vram_bytes=1500))["node_id"] == "b"
    # The memory that the first job needs no longer counts as free.
    assert (await place(client, strategy="least-loaded"))["node_id"] == "a"


async def test_random_placement_is_reproducible_by_seed() -> None:
    runs: list[list[str]] = []
    for _ in range(2):
        async with running_coordinator(home=False) as client:
            await join(client, "a", "b", "c", slots_free=50, slots_total=50)
            runs.append([(await place(client, strategy="random"))["node_id"] for _ in range(30)])
    assert runs[0] == runs[1]
    assert set(runs[0]) <= {"a", "b", "c"}


async def test_pinned_job_needs_its_node_online(client: ApiClient) -> None:
    await join(client, "a", "b")
    for _ in range(3):
        assert (await place(client, placement={"node_id": "b"}))["node_id"] == "b"
    client.clock.advance(NODE_LOST_MS + 1)
    await heartbeat(client, "a")
    answer = await client("POST", "/v2/placements", {"placement": {"node_id": "b"}})
    assert (answer.status_code, answer.json()["code"], answer.json()["node_id"]) == (503, "NODE_UNAVAILABLE", "b")


async def test_session_stays_on_node_with_free_slots(client: ApiClient) -> None:
    await join(client, "a", "b", "c", slots_free=2)
    first = (await place(client, session="s"))["node_id"]
    await place(client)
    assert (await place(client, session="s"))["node_id"] == first
    assert (await place(client, session="s"))["node_id"] != first


async def test_idle_session_loses_its_node(client: ApiClient) -> None:
    await join(client, "a", "b")
    assert (await place(client, session="s"))["node_id"] == "a"
    client.clock.advance(SESSION_MS + 1)
    await heartbeat(client, "a")
    await heartbeat(client, "b")
    assert (await place(client, session="s"))["node_id"] == "b"


async def test_lost_node_resets_jobs_and_moves_sessions(client: ApiClient) -> None:
    await join(client, "a", "b")
    job = await place(client, session="s")
    assert job["node_id"] == "a"
    client.clock.advance(NODE_LOST_MS + 1)
    await heartbeat(client, "b")
    answer = await client("GET", f"/v2/placements/{job['placement_id']}")
    assert (answer.status_code, answer.json()["code"]) == (410, "WORKER_RESET")
    assert answer.json()["node_id"] == "a"
    assert (await place(client, session="s"))["node_id"] == "b"


async def test_reset_job_stays_reset_when_node_returns(client: ApiClient) -> None:
    await join(client, "a", "b")
    job = await place(client, session="s")
    await client.ok("DELETE", "/nodes/a")
    await join(client, "a")
    assert (await client("GET", f"/v2/placements/{job['placement_id']}")).status_code == 410
    assert (await place(client, session="s"))["node_id"] == "b"
    assert (await client("DELETE", f"/v2/placements/{job['placement_id']}")).status_code == 204


async def test_returned_node_gets_no_jobs_before_pool_report(client: ApiClient) -> None:
    await join(client, "a", slots_free=1)
    first = await place(client)
    await client.advance_time(NODE_LOST_MS + 1)
    await client.coordinator.sweep.run()
    assert (await client("GET", f"/v2/placements/{first['placement_id']}")).json()["code"] == "WORKER_RESET"
    # The first half of a heartbeat: the node is online again, but its pool report is yet to come.
    await client.coordinator._beats.receive_unnamed(NodeId("a"))
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")
    await heartbeat(client, "a", slots_free=1)
    assert (await place(client))["node_id"] == "a"


async def test_heartbeat_makes_silent_node_available_again(client: ApiClient) -> None:
    await join(client, "a")
    client.clock.advance(NODE_LOST_MS + 1)
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")
    await heartbeat(client, "a")
    assert (await place(client))["node_id"] == "a"


async def test_draining_node_keeps_jobs_but_gets_no_more(client: ApiClient) -> None:
    await join(client, "a")
    job = await place(client)
    await client.ok("POST", "/nodes/a/drain")
    assert (await client("GET", f"/v2/placements/{job['placement_id']}")).status_code == 200
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")
    await client.ok("POST", "/nodes/a/resume")
    await place(client)


async def test_deregistered_node_gets_no_jobs(client: ApiClient) -> None:
    await join(client, "a")
    assert (await client("DELETE", "/v2/nodes/a")).status_code == 204
    assert await refusal(client) == (503, "POOL_UNAVAILABLE")


async def test_catalog_counts_nodes_per_model(client: ApiClient) -> None:
    assert await client.ok("GET", "/v2/catalog/availability") == {
        "models": [],
        "total_models": 0,
        "replicated_models": 0,
        "single_node_models": 0,
    }
    await join(client, "b", models_available=["m", "n"])
    await join(client, "a", models_available=["m"], slots_total=2, slots_free=0)
    assert await client.ok("GET", "/v2/catalog/availability") == {
        "models": [
            {"model_id": "m", "nodes": ["a", "b"], "total_nodes": 2, "total_capacity": 6},
            {"model_id": "n", "nodes": ["b"], "total_nodes": 1, "total_capacity": 4},
        ],
        "total_models": 2,
        "replicated_models": 1,
        "single_node_models": 1,
    }
    assert await refusal(client, model="q") == (404, "MODEL_NOT_AVAILABLE")


async def test_repeated_request_reports_reset_job(client: ApiClient) -> None:
    await join(client, "a")
    first = await client.ok("POST", "/v2/placements", {}, weft_request_id="r-1")
    assert await client.ok("POST", "/v2/placements", {}, weft_request_id="r-1") == first
    client.clock.advance(NODE_LOST_MS + 1)
    answer = await client("POST", "/v2/placements", {}, weft_request_id="r-1")
    assert (answer.status_code, answer.json()["code"]) == (410, "WORKER_RESET")
    await heartbeat(client, "a")
    answer = await client("POST", "/v2/placements", {}, weft_request_id="r-1")
    assert answer.status_code == 410, "the job stays reset when the node is back"
    assert (await client.ok("POST", "/v2/placements", {}, weft_request_id="r-2"))["node_id"] == "a"


async def test_engines_of_silent_node_are_not_listed(client: ApiClient) -> None:
    await join(client, "a", url="http://10.0.0.1:8081")
    assert [one["node_id"] for one in (await client.ok("GET", "/engines"))["engines"]] == ["a"]
    client.clock.advance(NODE_LOST_MS + 1)
    assert (await client.ok("GET", "/engines"))["engines"] == []
    (node,) = (await client.ok("GET", "/v2/nodes"))["nodes"]
    assert (node["status"], node["bindings"]) == ("Offline", [])
    await heartbeat(client, "a", url="http://10.0.0.1:8081")
    assert [one["node_id"] for one in (await client.ok("GET", "/engines"))["engines"]] == ["a"]


async def test_unregistered_pool_is_ignored_by_both_interfaces(client: ApiClient) -> None:
    await register(client, "a", "pool-0")
    pools = [
        {"pool_id": name, "ready": True, "slots_free": 1, "slots_total": 1, "url": "http://10.0.0.1:1"}
        for name in ("pool-0", "pool-9")
    ]
    assert (await client("POST", "/v2/nodes/a/heartbeat", {"pools": pools})).status_code == 400
    body = {"incarnation": f"{1:016x}", "generation": 0, "wait_ms": 0, "observations": {"pools": pools}}
    for _ in range(2):
        await client.ok("POST", "/nodes/a/beat", body)
    (node,) = (await client.ok("GET", "/v2/nodes"))["nodes"]
    assert [pool["pool_id"] for pool in node["pool_status"]] == ["pool-0"]
    assert [one["pool"] for one in (await client.ok("GET", "/engines"))["engines"]] == ["pool-0"]
    assert (await place(client))["pool_id"] == "pool-0"
    assert (await refusal(client)) == (503, "POOL_UNAVAILABLE")
    logged = [line for line in client.log.getvalue().splitlines() if "pool-9" in line and "pools ignored" in line]
    assert len(logged) == 1, "the heartbeat succeeds, and one log line names the ignored pool"


async def test_refusal_names_silent_nodes(client: ApiClient) -> None:
    assert "no node has reported a pool" in (await client("POST", "/v2/placements", {})).json()["message"]
    await join(client, "a")
    client.clock.advance(NODE_LOST_MS + 1)
    message = (await client("POST", "/v2/placements", {})).json()["message"]
    assert "no node with a pool is accepting work" in message
    assert "a: the node is unresponsive" in message
