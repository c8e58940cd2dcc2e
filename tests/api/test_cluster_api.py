"""The original endpoint service's routes in strict mode, case by case, with its defects corrected."""

from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, node_body, rdma_endpoint, tcp_endpoint

CLUSTER = {"name": "test-cluster", "nodes": [node_body(0)]}
ENDPOINT_FIELDS = ["transport_type", "tcp_addr", "tcp_port", "rdma_qpn", "rdma_lid", "rdma_gid", "rdma_psn"]


def refused(answer: Any, status: int, code: str) -> str:
    """Check an error response of the cluster routes, and return its message."""
    body = answer.json()
    assert (answer.status_code, body["code"], set(body)) == (status, code, {"detail", "code"}), body
    return str(body["detail"])


async def test_health_needs_no_cluster(client: ApiClient) -> None:
    health = await client.ok("GET", "/health")
    assert (health["status"], health["cluster_active"]) == ("healthy", False)
    await client.ok("POST", "/cluster", CLUSTER)
    assert (await client.ok("GET", "/health"))["cluster_active"] is True


async def test_cluster_is_created(client: ApiClient) -> None:
    answer = await client("POST", "/cluster", CLUSTER)
    assert answer.status_code == 201
    assert answer.json() == {
        "status": "created",
        "cluster_name": "test-cluster",
        "nodes": 1,
        "total_memory_mb": 8192,
        "total_vcpus": 4,
    }


async def test_second_cluster_is_refused(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    refused(await client("POST", "/cluster", {"name": "test-cluster-2"}), 400, "CLUSTER_EXISTS")


async def test_cluster_shows_totals(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    cluster = await client.ok("GET", "/cluster")
    assert cluster["name"] == "test-cluster"
    assert (cluster["nodes"], cluster["active_nodes"]) == (1, 1)
    assert (cluster["total_memory_mb"], cluster["total_vcpus"]) == (8192, 4)
    assert cluster["vm_running"] is False
    assert cluster["created_at"] == "2023-11-14T22:13:20.000Z"
    assert len(cluster["cluster_id"]) == 32


async def test_totals_count_active_nodes_only(client: ApiClient) -> None:
    nodes = [
        node_body(number, status=status) for number, status in enumerate(["active", "joining", "leaving", "failed"])
    ]
    created = await client.ok("POST", "/cluster", {"name": "c", "nodes": nodes})
    assert (created["nodes"], created["total_memory_mb"], created["total_vcpus"]) == (4, 8192, 4)
    cluster = await client.ok("GET", "/cluster")
    assert (cluster["nodes"], cluster["active_nodes"]) == (4, 1)
    assert [member["status"] for member in cluster["members"]] == ["active", "joining", "leaving", "failed"]


async def test_node_without_status_is_joining(client: ApiClient) -> None:
    body = node_body(0)
    del body["status"]
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [body]})
    assert (await client.ok("GET", "/cluster"))["members"][0]["status"] == "joining"


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("GET", "/cluster", None),
        ("DELETE", "/cluster", None),
        ("POST", "/nodes", node_body(1)),
        ("DELETE", "/nodes/1", None),
        ("POST", "/nodes/0/endpoint", tcp_endpoint()),
        ("GET", "/nodes/0/endpoint", None),
        ("GET", "/endpoints", None),
        ("GET", "/metrics", None),
        ("GET", "/pages/0x1000", None),
    ],
)
async def test_routes_need_a_cluster(client: ApiClient, method: str, path: str, body: Any) -> None:
    refused(await client(method, path, body), 404, "CLUSTER_NOT_FOUND")


async def test_cluster_is_destroyed(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    assert await client.ok("DELETE", "/cluster") == {"status": "destroyed", "cluster_name": "test-cluster"}
    refused(await client("GET", "/cluster"), 404, "CLUSTER_NOT_FOUND")
    await client.ok("POST", "/cluster", CLUSTER)


async def test_node_joins(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    answer = await client("POST", "/nodes", node_body(1))
    assert answer.status_code == 200
    assert answer.json() == {"status": "joined", "node_id": 1, "cluster_nodes": 2}


async def test_existing_node_cannot_join(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    refused(await client("POST", "/nodes", node_body(0)), 400, "NODE_EXISTS")
    refused(await client("POST", "/nodes", node_body("0")), 400, "NODE_EXISTS")


async def test_node_is_removed(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0), node_body(1)]})
    assert await client.ok("DELETE", "/nodes/1") == {"status": "removed", "node_id": 1, "remaining_nodes": 1}
    refused(await client("DELETE", "/nodes/1"), 404, "NODE_NOT_FOUND")
    refused(await client("DELETE", "/nodes/999"), 404, "NODE_NOT_FOUND")


async def test_node_id_may_be_a_name(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    assert (await client.ok("POST", "/nodes", node_body("rack-1.a")))["node_id"] == "rack-1.a"
    assert [member["node_id"] for member in (await client.ok("GET", "/cluster"))["members"]] == [0, "rack-1.a"]


async def test_node_may_join_with_endpoint(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0, endpoint=tcp_endpoint())]})
    assert (await client.ok("GET", "/nodes/0/endpoint"))["tcp_port"] == 50051


@pytest.mark.parametrize("body", [tcp_endpoint(), rdma_endpoint()])
async def test_endpoint_is_registered_and_shown(client: ApiClient, body: dict[str, Any]) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    answer = await client("POST", "/nodes/0/endpoint", body)
    assert answer.status_code == 201
    assert answer.json() == {"status": "registered", "node_id": 0, "transport_type": body["transport_type"]}
    shown = await client.ok("GET", "/nodes/0/endpoint")
    assert list(shown) == [*ENDPOINT_FIELDS, "version"]
    assert {name: value for name, value in shown.items() if value is not None} == {**body, "version": 1}


async def test_missing_endpoint_is_404(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    message = refused(await client("GET", "/nodes/0/endpoint"), 404, "ENDPOINT_NOT_FOUND")
    assert message == "No endpoint registered for node 0"
    refused(await client("GET", "/nodes/9/endpoint"), 404, "NODE_NOT_FOUND")


async def test_endpoint_for_unknown_node_is_refused(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    refused(await client("POST", "/nodes/7/endpoint", tcp_endpoint()), 404, "NODE_NOT_FOUND")
    assert (await client.ok("GET", "/cluster"))["nodes"] == 1


async def test_endpoints_are_listed_by_node(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "my-cluster", "nodes": [node_body(0), node_body(1), node_body(2)]})
    assert await client.ok("GET", "/endpoints") == {"cluster_name": "my-cluster", "endpoints": {}}
    await client.ok("POST", "/nodes/1/endpoint", tcp_endpoint("192.168.1.11"))
    await client.ok("POST", "/nodes/0/endpoint", tcp_endpoint())
    listed = await client.ok("GET", "/endpoints")
    assert {node_id: one["tcp_addr"] for node_id, one in listed["endpoints"].items()} == {
        "0": "192.168.1.10",
        "1": "192.168.1.11",
    }


async def test_metrics_change_with_reports(client: ApiClient) -> None:
    lender = FakeLender(client, "0")
    await client.create_cluster(lender)
    quiet = await client.ok("GET", "/metrics")
    assert quiet == {
        "cluster_name": "c",
        "total_nodes": 1,
        "active_nodes": 1,
        "total_memory_mb": 8192,
        "total_vcpus": 4,
        "remote_fault_rate": 0.0,
        "remote_miss_ratio": 0.0,
        "avg_fault_latency_us": 0.0,
    }
    lender.counters = {"local_faults": 30, "remote_faults": 10, "remote_fault_us_sum": 1200}
    client.clock.advance(1000)
    await lender.send_heartbeat()
    busy = await client.ok("GET", "/metrics")
    assert (busy["remote_fault_rate"], busy["remote_miss_ratio"], busy["avg_fault_latency_us"]) == (
        10.0,
        0.25,
        120.0,
    )


async def test_fault_count_may_come_with_its_period(client: ApiClient) -> None:
    lender = FakeLender(client, "0")
    await client.create_cluster(lender)
    lender.counters = {"remote_faults": 10, "window_seconds": 4}
    await lender.send_heartbeat()
    assert (await client.ok("GET", "/metrics"))["remote_fault_rate"] == 2.5


@pytest.mark.parametrize(
    "accept", ["text/plain", "application/openmetrics-text; version=1.0.0", "text/plain;q=0.5, */*"]
)
async def test_metrics_are_prometheus_text_on_request(client: ApiClient, accept: str) -> None:
    answer = await client("GET", "/metrics", accept=accept)
    assert answer.headers["content-type"].startswith("text/plain")
    assert "# TYPE weft_log_position gauge\nweft_log_position 1.0\n" in answer.text


async def test_metrics_prefer_json_if_accepted(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    answer = await client("GET", "/metrics", accept="application/json, text/plain, */*")
    assert (answer.headers["content-type"], answer.json()["total_nodes"]) == (
        "application/json",
        len(CLUSTER["nodes"]),
    )


@pytest.mark.parametrize(("given", "formatted"), [("0x1000", "0x1000"), ("4096", "0x1000"), ("0X1f", "0x1f")])
async def test_page_address_may_be_hexadecimal_or_decimal(client: ApiClient, given: str, formatted: str) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    page = await client.ok("GET", f"/pages/{given}")
    assert (page["gpa"], page["region"], page["owner_node"]) == (formatted, None, None)


@pytest.mark.parametrize("given", ["invalid", "0xzz", "-1", "1.5", str(2**64)])
async def test_invalid_page_address_is_refused(client: ApiClient, given: str) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    refused(await client("GET", f"/pages/{given}"), 400, "BAD_ADDRESS")


async def test_page_owner_follows_from_region_layout(client: ApiClient) -> None:
    lenders = [FakeLender(client, "0"), FakeLender(client, "1")]
    await client.create_cluster(*lenders)
    await client.create_ready_region("r", 4, *lenders)
    owners = [(await client.ok("GET", f"/pages/{stripe * 2097152}?region=r"))["owner_node"] for stripe in range(5)]
    assert owners == [0, 1, 0, 1, None]


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"transport_type": "carrier pigeon"}, "transport_type"),
        ({"tcp_addr": None}, "tcp_addr"),
        ({"tcp_addr": ""}, "tcp_addr"),
        ({"tcp_port": None}, "tcp_port"),
        ({"tcp_port": 0}, "tcp_port"),
        ({"tcp_port": 65536}, "tcp_port"),
        ({"tcp_port": "50051"}, "tcp_port"),
        ({**rdma_endpoint(), "rdma_qpn": None}, "rdma_qpn"),
        ({**rdma_endpoint(), "rdma_lid": None}, "rdma_lid"),
        ({**rdma_endpoint(), "rdma_gid": None}, "rdma_gid"),
        ({**rdma_endpoint(), "rdma_psn": None}, "rdma_psn"),
        ({**rdma_endpoint(), "rdma_qpn": 2**24}, "rdma_qpn"),
        ({**rdma_endpoint(), "rdma_psn": 2**24}, "rdma_psn"),
        ({**rdma_endpoint(), "rdma_lid": 2**16}, "rdma_lid"),
        ({**rdma_endpoint(), "rdma_gid": "fe80"}, "rdma_gid"),
        ({**rdma_endpoint(), "rdma_gid": "1.2.3.4"}, "rdma_gid"),
    ],
)
async def test_incomplete_endpoint_is_refused(client: ApiClient, changes: dict[str, Any], field: str) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    answer = await client("POST", "/nodes/0/endpoint", {**tcp_endpoint(), **changes})
    assert field in refused(answer, 422, "INVALID_FIELD")
    refused(await client("GET", "/nodes/0/endpoint"), 404, "ENDPOINT_NOT_FOUND")


@pytest.mark.parametrize("gid", ["fe800000000000000a0027fffe000000", "0xfe800000000000000a0027fffe000000"])
async def test_gid_notations_are_equivalent(client: ApiClient, gid: str) -> None:
    await client.ok("POST", "/cluster", CLUSTER)
    await client.ok("POST", "/nodes/0/endpoint", {**rdma_endpoint(), "rdma_gid": gid})
    assert (await client.ok("GET", "/nodes/0/endpoint"))["rdma_gid"] == "fe80::a00:27ff:fe00:0"


async def test_unknown_fields_are_ignored(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "colour": "blue", "nodes": [node_body(0, rdma_gid="fe80::1")]})
