"""The routes of ranges, and the page heat that their members report."""

from typing import Any

from tests.api_client import ApiClient, node_body

RANGE = "r-1048576-3"


async def found(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(number) for number in range(3)]})


async def join(client: ApiClient, node: int, **changes: Any) -> Any:
    body = {"name": "r", "size_bytes": 2**20, "total_nodes": 3, "incarnation": "a" * 16, "host": "h", "port": 9}
    return await client.ok("POST", "/ranges", body | {"node_id": node} | changes)


async def report(client: ApiClient, node: int, *pages: tuple[int, int, int | None]) -> None:
    """Send a heartbeat with these pages, each with its faults and its owner."""
    hot = [
        {"range_id": RANGE, "page": page, "remote_faults": faults, "owner_changes": 1, "owner": owner}
        for page, faults, owner in pages
    ]
    body = {"incarnation": "a" * 16, "generation": 0, "observations": {"hot_pages": hot}}
    await client.ok("POST", f"/nodes/{node}/beat", body)


async def test_members_join_and_leave(client: ApiClient) -> None:
    await found(client)
    await join(client, 1)
    joined = await join(client, 0)
    same = {"incarnation": "a" * 16, "host": "h", "port": 9, "is_offline": False}
    second = same | {"serial": 2, "node_id": 0}
    assert joined == {"range_id": RANGE, "newest": 2, "members": [same | {"serial": 1, "node_id": 1}, second]}
    assert await client.ok("GET", f"/ranges/{RANGE}") == joined
    for _ in range(2):
        assert (await client.ok("DELETE", f"/ranges/{RANGE}/members/1"))["members"] == [second]
    assert (await client("DELETE", f"/ranges/{RANGE}/members/x")).json()["code"] == "INVALID_FIELD"
    await client.ok("DELETE", "/nodes/0")
    assert await client.ok("GET", f"/ranges/{RANGE}") == {"range_id": RANGE, "newest": 2, "members": []}


async def test_page_sums_the_reports_of_current_members(client: ApiClient) -> None:
    await found(client)
    await join(client, 0)
    await join(client, 1)
    await report(client, 0, (2, 10, 2), (3, 10, 2))
    await client.advance_time(2_000)
    await report(client, 0, (2, 30, 2), (3, 10, 2))
    await report(client, 1, (2, 5, 1), (3, 5, 0))
    await report(client, 2, (2, 1_000, 2))
    page = await client.ok("GET", "/pages/0x2fff")
    assert (page["owner_node"], page["remote_faults"], page["owner_changes"], page["heat"]) == (1, 35, 2, 10.0)
    assert (await client.ok("GET", "/pages/0x3000"))["owner_node"] == 2
    await join(client, 0, incarnation="b" * 16)
    assert (await client.ok("GET", "/pages/0x2000"))["remote_faults"] == 5


async def test_page_needs_the_range_if_there_are_several(client: ApiClient) -> None:
    await found(client)
    await join(client, 0)
    await report(client, 0, (0, 1, 0))
    await join(client, 1, name="other")
    owners = [(await client.ok("GET", f"/pages/0{query}"))["owner_node"] for query in ("", "?range=r", "?range=x")]
    assert owners == [None, 0, None]
    await join(client, 2, total_nodes=4)
    assert RANGE in (await client("GET", "/pages/0?range=r")).json()["detail"]
    assert (await client.ok("GET", f"/pages/0?range={RANGE}"))["owner_node"] == 0


async def test_metrics_show_the_hottest_pages(client: ApiClient) -> None:
    await found(client)
    for node in (0, 1):
        await join(client, node)
        await report(client, node, *((page, page, node) for page in range(16 * node, 16 * node + 16)))
    assert [one["page"] for one in (await client.ok("GET", "/metrics"))["hot_pages"]] == list(range(31, 15, -1))
    text = (await client("GET", "/metrics", accept="text/plain")).text
    assert text.count("weft_range_page_owner_changes{") == 16
    assert f'weft_range_page_remote_faults{{page="31",range="{RANGE}"}} 31.0\n' in text
