"""GET /overview: one summary for all viewers, complete at first and then only the changes."""

import asyncio
from typing import Any

import pytest

from tests.api_client import ApiClient
from tests.coordinator.test_watch import Watcher, found_cluster, watching
from weft.coordinator.handlers import overview


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overview, "OVERVIEW_MS", 5)


async def parts(viewer: Watcher, count: int) -> list[dict[str, Any]]:
    """Wait for `count` parts, and return all received."""
    async with asyncio.timeout(5):
        while True:
            if len(viewer.events) >= count:
                return viewer.events
            await asyncio.sleep(0.001)


async def part_with(viewer: Watcher, name: str, after: int) -> dict[str, Any]:
    """Wait for a part with the list `name` among those after the first `after`."""
    async with asyncio.timeout(5):
        while True:
            for part in viewer.events[after:]:
                if name in part:
                    return part
            await asyncio.sleep(0.001)


async def test_later_parts_have_only_changes(client: ApiClient) -> None:
    await found_cluster(client, 1, 2)
    async with (
        watching(client, "/overview", accept="text/event-stream") as viewer,
        watching(client, "/overview", accept="text/event-stream") as other,
    ):
        first = (await parts(viewer, 1))[0]
        sections = {"cluster", "nodes", "busy", "loads", "history", "jobs", "regions", "caches", "log", "ledger"}
        assert set(first) == sections
        assert (first["cluster"]["nodes"], [node["id"] for node in first["nodes"]]) == (2, ["1", "2"])
        assert [line["kind"] for line in first["log"]][-3:] == [
            "cluster founded",
            "node registered",
            "node registered",
        ]
        assert (await parts(viewer, 3))[1:3] == [{}, {}], "nothing happened"

        seen = len(viewer.events)
        await client.ok(
            "POST", "/nodes", {"node_id": 3, "hostname": "c", "ip_address": "x", "cpu_count": 1, "memory_mb": 1}
        )
        changed = await part_with(viewer, "nodes", seen)
        assert [node["id"] for node in changed["nodes"]] == ["3", "1", "2"], "nodes that are not online come first"
        assert "regions" not in changed
        assert changed["log"][-1]["about"] == "3"
        assert (await part_with(other, "nodes", 1)) == changed, "all viewers get the same"


async def test_slow_viewer_gets_whole_summary_again(client: ApiClient) -> None:
    await found_cluster(client, 1)
    async with watching(client, "/overview", accept="text/event-stream") as viewer:
        await parts(viewer, 1)
        viewer.receiving.clear()
        await asyncio.sleep(0.05)
        seen = len(viewer.events)
        viewer.receiving.set()
        assert "nodes" in (await part_with(viewer, "nodes", seen))


async def test_shutdown_ends_streams(client: ApiClient) -> None:
    async with watching(client, "/overview", accept="text/event-stream") as viewer:
        await parts(viewer, 1)
        client.coordinator.drain()
        async with asyncio.timeout(5):
            while True:
                if viewer.ended:
                    return
                await asyncio.sleep(0.001)


async def test_summary_is_available_without_stream(client: ApiClient) -> None:
    await found_cluster(client, 1)
    only = await client.ok("GET", "/overview")
    assert (only["cluster"]["nodes"], only["nodes"][0]["id"]) == (1, "1")
