"""In a large cluster, a heartbeat's reply has the few endpoints that its node needs."""

import asyncio
from collections import Counter
from typing import Any

from tests.api_client import ApiClient, node_body, tcp_endpoint
from weft.api.heartbeat import ALL_ENDPOINTS_MAX, PEERS_VERSION

NAMES = [f"n{number}" for number in range(ALL_ENDPOINTS_MAX + 1)]


async def join(client: ApiClient, *names: str) -> None:
    for name in names:
        await client.ok("POST", "/nodes", node_body(name))
        await client.ok("POST", f"/nodes/{name}/endpoint", tcp_endpoint())


async def beat(client: ApiClient, name: str, version: int | None, **fields: int) -> Any:
    observations = {"counters": {} if version is None else {PEERS_VERSION: version}}
    body = {"incarnation": "a" * 16, "generation": 0, "observations": observations, **fields}
    return await client.ok("POST", f"/nodes/{name}/beat", body)


async def test_join_is_news_for_sixteen_nodes(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c"})
    await join(client, *NAMES)
    lists = {name: (await beat(client, name, 0))["peers"] for name in NAMES}
    assert all(name in one["endpoints"] and one["is_complete"] for name, one in lists.items())
    assert set(Counter(peer for one in lists.values() for peer in one["endpoints"]).values()) == {17}
    await join(client, "new")
    changes = [(await beat(client, name, one["version"]))["peers"] for name, one in lists.items()]
    shapes = Counter((*one.get("endpoints", ()), len(one.get("removed", ()))) for one in changes)
    assert shapes == {("new", 1): 16, (0,): len(NAMES) - 16}
    # These replies may have been lost, and a node may have its list from another coordinator.
    assert [(await beat(client, name, one["version"]))["peers"] for name, one in lists.items()] == changes
    assert len((await beat(client, "n0", 1))["peers"]["endpoints"]) == 17

    for name in ("new", "n1"):
        await client.ok("DELETE", f"/nodes/{name}")
    assert (await beat(client, "n0", 0))["peers"] is None


async def test_only_pagers_are_answered_for_any_endpoint(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c"})
    await join(client, *NAMES)
    await beat(client, "n1", 0)
    before = await beat(client, "n0", None)
    await join(client, "new")
    waiting = asyncio.ensure_future(beat(client, "n1", 0, generation=before["generation"], wait_ms=30_000))
    earlier = await beat(client, "n0", None, generation=before["generation"], wait_ms=30_000)
    assert (earlier["peers"], earlier["endpoints_version"] > before["endpoints_version"]) == (None, True)
    await client.settle()
    assert not waiting.done()
    client.coordinator.drain()
    await waiting
