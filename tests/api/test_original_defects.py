"""Regression tests for the defects of the original coordinator."""

from pathlib import Path

from tests.api_client import (
    ApiClient,
    FakeLender,
    node_body,
    rdma_endpoint,
    running_coordinator,
    tcp_endpoint,
)
from weft.ledger.journal import SqliteJournal


async def test_removing_node_removes_its_endpoint(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0, endpoint=tcp_endpoint())]})
    await client.ok("DELETE", "/nodes/0")
    assert (await client.ok("GET", "/endpoints"))["endpoints"] == {}
    await client.ok("POST", "/nodes", node_body(0))
    assert (await client("GET", "/nodes/0/endpoint")).status_code == 404


async def test_peers_see_upgrade_from_tcp_to_rdma(client: ApiClient) -> None:
    lender = FakeLender(client, "0")
    await client.create_cluster(lender)
    before = await lender.send_heartbeat()
    first = await client.ok("GET", "/nodes/0/endpoint")
    await client.ok("POST", "/nodes/0/endpoint", rdma_endpoint())
    second, after = await client.ok("GET", "/nodes/0/endpoint"), await lender.send_heartbeat()
    assert second["version"] == first["version"] + 1
    assert after["endpoints_version"] > before["endpoints_version"]
    assert after["generation"] > before["generation"]


async def test_heartbeat_revives_failed_node(client: ApiClient) -> None:
    lender = FakeLender(client, "0")
    await client.create_cluster(lender)
    client.clock.advance(30_001)
    await client.coordinator.sweep.run()
    assert (await client.ok("GET", "/cluster"))["members"][0]["status"] == "failed"
    assert (await client.ok("GET", "/metrics"))["active_nodes"] == 0
    await lender.send_heartbeat()
    assert (await client.ok("GET", "/cluster"))["members"][0]["status"] == "active"


async def test_node_without_expected_heartbeats_never_fails(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0)]})
    client.clock.advance(3_600_000)
    await client.coordinator.sweep.run()
    assert (await client.ok("GET", "/cluster"))["active_nodes"] == 1


async def test_restart_keeps_cluster_and_endpoints(tmp_path: Path) -> None:
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0, endpoint=tcp_endpoint())]})
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        assert (await client.ok("GET", "/cluster"))["name"] == "c"
        assert (await client.ok("GET", "/nodes/0/endpoint"))["tcp_addr"] == "192.168.1.10"


async def test_endpoint_without_address_is_refused(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0)]})
    assert (await client("POST", "/nodes/0/endpoint", {"transport_type": "tcp"})).status_code == 422


async def test_endpoint_registration_creates_no_cluster(client: ApiClient) -> None:
    assert (await client("POST", "/nodes/0/endpoint", tcp_endpoint())).status_code == 404
    assert (await client("GET", "/cluster")).status_code == 404


async def test_endpoint_list_needs_a_cluster(client: ApiClient) -> None:
    assert (await client("GET", "/endpoints")).status_code == 404
