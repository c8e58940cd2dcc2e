"""Nothing is placed on a node that its peers cannot reach, and its record says why."""

import asyncio
from itertools import combinations
from typing import Any

from tests.api_client import ApiClient, FakeLender, tcp_endpoint
from weft.config import join_address
from weft.coordinator.health.regions import Sight, judge_region
from weft.model.stripes import STRIPE_BYTES


def refused(node_id: str, address: str | None = None) -> dict[str, str]:
    endpoint = tcp_endpoint()
    where = address or join_address(endpoint["tcp_addr"], endpoint["tcp_port"])
    return {"node_id": node_id, "address": where, "error": "connection refused"}


async def troubles(client: ApiClient) -> dict[str, str]:
    return {member["node_id"]: member["trouble"] for member in (await client.ok("GET", "/cluster"))["members"]}


async def lenders_of_new_region(client: ApiClient, name: str) -> set[str]:
    region = await client.ok("POST", "/regions", {"name": name, "size_bytes": 4 * STRIPE_BYTES, "replicas": 1})
    return {
        replica["node_id"]
        for band in region["layout"]["bands"]
        for extent in band["extents"]
        for replica in extent["replicas"]
    }


async def test_region_avoids_node_behind_closed_port_until_it_answers(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    before = await client.create_ready_region("before", 4, first, second)
    assert "silent" not in before
    first.unreachable = [refused("b")]
    await first.send_heartbeat()

    assert await lenders_of_new_region(client, "closed") == {"a"}
    said = await troubles(client)
    assert said["a"] == ""
    assert said["b"].startswith("a cannot reach b at ")
    assert "(connection refused), so nothing new is placed on b. Open this port" in said["b"]
    assert (await client.ok("GET", "/regions/before"))["silent"] == ["b"]
    listed = await client.ok("GET", "/regions")
    assert listed["lent_bytes"] == first.lend_stripes * STRIPE_BYTES
    [shown] = [node for node in (await client.ok("GET", "/overview"))["nodes"] if node["id"] == "b"]
    assert shown["trouble"] == said["b"]
    too_large = {"name": "large", "size_bytes": 100 * STRIPE_BYTES}
    refusal = await client("POST", "/regions", too_large)
    assert "Other machines cannot reach b; `weft status` shows why" in refusal.text

    first.unreachable = []
    await first.send_heartbeat()
    assert await lenders_of_new_region(client, "open") == {"a", "b"}
    assert await troubles(client) == {"a": "", "b": ""}


async def test_report_about_an_earlier_address_does_not_count(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    first.unreachable = [refused("b", "10.9.9.9:1")]
    await first.send_heartbeat()
    assert await lenders_of_new_region(client, "r") == {"a", "b"}


async def test_report_from_before_a_restart_does_not_count(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    await client.create_cluster(first, second)
    first.unreachable = [refused("b")]
    await first.send_heartbeat()
    assert (await troubles(client))["b"]
    second.restart()
    await second.send_heartbeat()
    assert await troubles(client) == {"a": "", "b": ""}


async def test_region_waits_until_a_neighbour_has_tried_a_new_node(client: ApiClient) -> None:
    first, second = FakeLender(client, "a"), FakeLender(client, "b")
    first.unreachable = []
    await client.create_cluster(first, second)
    planned: asyncio.Future[Any] = asyncio.ensure_future(lenders_of_new_region(client, "r"))
    await client.settle()
    assert not planned.done()
    first.unreachable = [refused("b")]
    await first.send_heartbeat()
    assert await planned == {"a"}


async def test_region_is_reachable_while_each_extent_has_a_replica_that_answers(client: ApiClient) -> None:
    lenders = [FakeLender(client, name) for name in "abcd"]
    await client.create_cluster(*lenders)
    body = {"name": "r", "size_bytes": 8 * STRIPE_BYTES, "replicas": 2}
    bands = (await client.ok("POST", "/regions", body))["layout"]["bands"]
    pairs = [{one["node_id"] for one in extent["replicas"]} for band in bands for extent in band["extents"]]
    for lender in lenders:
        await lender.report_extents()
    (region,) = client.coordinator.writer.state.regions.values()
    conditions = {
        silent: judge_region(region, Sight(silent, frozenset())).condition
        for silent in map(frozenset, combinations("abcd", 2))
    }
    assert {silent for silent, one in conditions.items() if one == "unreachable"} == set(map(frozenset, pairs))
    assert len(set(conditions.values())) == 2
