"""GET /overview: one summary for all viewers, complete at first and then only the changes."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender
from tests.coordinator.stores import ONE, OTHER, cluster, register
from tests.coordinator.test_watch import Watcher, found_cluster, watching
from weft.coordinator.handlers import overview
from weft.coordinator.handlers.overview_rows import NewestEvents
from weft.model import events
from weft.model.attachment import Closing, Mode
from weft.model.region import Layout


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
        sections |= {"failed_jobs", "engines", "users", "coordinators"}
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
        # One long sleep could pass while the whole process is stalled. Each of these lets the summary's timer fire.
        for _ in range(10):
            await asyncio.sleep(0.006)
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


def test_log_names_regions_that_are_gone_and_omits_offers() -> None:
    newest = NewestEvents(SimpleNamespace(now_ms=int), SimpleNamespace(regions={}))
    layout = Layout(generation=1, bands=())
    happened = [
        events.RegionPlanned(region_id="r1", name="shared/v-1", size_bytes=1, reserved_bytes=1, layout=layout, at_ms=0),
        events.AttachmentOpened(attachment_id="a1", region_id="r1", mode=Mode.READ, holder="h", generation=1, at_ms=0),
        events.RegionPublished(region_id="r1", alias="v"),
        *[events.LendingChanged(node_id="a", lend_bytes=1)] * 100,
        events.AttachmentClosed(attachment_id="a1", reason=Closing.DETACHED),
        events.RegionRemoved(region_id="r1"),
    ]
    newest.on_merged(SimpleNamespace(position=1), happened)
    assert [line.about for line in newest.describe()] == ["v"] * 5
    assert newest._names == {}


async def troubles(client: ApiClient) -> list[str]:
    await client.advance_time(1_000)
    return list((await client.ok("GET", "/overview"))["cluster"]["troubles"])


async def test_object_whose_only_copy_was_removed_is_trouble(client: ApiClient) -> None:
    (node,) = await cluster(client, "a")
    for one in (ONE, OTHER):  # The other one is still being uploaded.
        await register(client, one, rf=1)
    node.find(ONE, "held")
    await node.send_heartbeat()
    assert (await client.ok("GET", "/nodes/a/memory"))["objects_alone"] == 1
    assert await troubles(client) == []
    await client.ok("DELETE", "/nodes/a")
    assert await troubles(client) == ["1 object unavailable"]


async def test_region_that_lacks_a_replica_is_trouble(client: ApiClient) -> None:
    lenders = [FakeLender(client, name) for name in "ab"]
    await client.create_cluster(*lenders)
    await client.ok("POST", "/regions", {"name": "x", "size_bytes": 1, "replicas": 2})
    for lender in lenders:
        await lender.report_extents()
    assert await troubles(client) == []
    await client.ok("DELETE", "/nodes/b")
    assert await troubles(client) == ["1 region degraded"]
