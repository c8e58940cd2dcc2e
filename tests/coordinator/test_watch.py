"""Watching the log: events come in order and completely, streams resume, and reads can wait for a log position."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.api_client import ApiClient, FakeLender, node_body, running_coordinator
from weft.api.client.event_stream import EventStream
from weft.api.events import WATCH_QUIET_MS, encode_event
from weft.coordinator.handlers import events
from weft.coordinator.handlers.events import WATCH_BATCHES_MAX, Cursor, parse_cursor
from weft.ledger.journal import MemoryJournal, SqliteJournal
from weft.model.batch import SealedBatch
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import InvalidField
from weft.model.events import NodeIncarnated
from weft.model.ids import Incarnation, NodeId, Position


class Watcher:
    """A client that is connected to GET /events, with everything received so far."""

    def __init__(self, client: ApiClient, target: str, headers: dict[str, str]) -> None:
        self.client = client
        path, _, query = target.partition("?")
        self.scope = {
            "type": "http",
            "method": "GET",
            "path": path,
            "query_string": query.encode(),
            "headers": [(name.encode(), value.encode()) for name, value in headers.items()],
        }
        self.status = 0
        self.headers: dict[bytes, bytes] = {}
        self.text = ""
        self.ended = False
        self.receiving = asyncio.Event()
        self.receiving.set()
        self._disconnected = asyncio.Event()
        self._requested = False

    async def receive(self) -> dict[str, Any]:
        if not self._requested:
            self._requested = True
            return {"type": "http.request", "body": b"", "more_body": False}
        await self._disconnected.wait()
        return {"type": "http.disconnect"}

    async def send(self, message: Any) -> None:
        await self.receiving.wait()
        if message["type"] == "http.response.start":
            self.status, self.headers = message["status"], dict(message["headers"])
            return
        self.text += message.get("body", b"").decode()
        self.ended = not message.get("more_body", False)

    def disconnect(self) -> None:
        self._disconnected.set()

    @property
    def events(self) -> list[dict[str, Any]]:
        return [json.loads(line[6:]) for line in self.text.splitlines() if line.startswith("data: ")]

    @property
    def ids(self) -> list[str]:
        return [line[4:] for line in self.text.splitlines() if line.startswith("id: ")]


@asynccontextmanager
async def watching(client: ApiClient, target: str = "/events", **headers: str) -> AsyncIterator[Watcher]:
    watcher = Watcher(client, target, {name.replace("_", "-"): value for name, value in headers.items()})
    task = asyncio.ensure_future(client.coordinator.app(watcher.scope, watcher.receive, watcher.send))  # type: ignore[arg-type]
    await client.settle()
    try:
        yield watcher
    finally:
        watcher.disconnect()
        await asyncio.wait_for(task, 5)


async def found_cluster(client: ApiClient, *node_ids: int) -> None:
    await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(node_id) for node_id in node_ids]})


async def read(client: ApiClient, target: str = "/events?follow=0", **headers: str) -> list[str]:
    """Read a stream without following it, and return the ids and kinds."""
    answer = await client("GET", target, **headers)
    assert answer.status_code == 200, answer.text
    assert answer.headers["content-type"] == "text/event-stream"
    blocks = [block.splitlines() for block in answer.text.split("\n\n") if block]
    for kind, _, data in blocks:
        assert json.loads(data[6:])["kind"] == kind[7:]
    return [f"{line[4:]} {kind[7:]}" for kind, line, _ in blocks]


async def test_stream_has_all_events_in_log_order(client: ApiClient) -> None:
    await found_cluster(client, 0, 1)
    await client.ok("DELETE", "/nodes/0")
    assert await read(client) == [
        "1.0 LedgerOpened",
        "1.1 TermOpened",
        "2.0 ClusterFounded",
        "2.1 NodeRegistered",
        "2.2 NodeRegistered",
        "3.0 NodeRemoved",
    ]


async def test_stream_has_usual_response_headers(client: ApiClient) -> None:
    await found_cluster(client, 0)
    answer = await client("GET", "/events?follow=0", weft_request_id="mine-1", x_correlation_id="wish-7")
    assert answer.headers["x-correlation-id"] == "wish-7"
    assert answer.headers["weft-request-id"] == "mine-1"
    assert answer.headers["weft-position"] == "2"
    assert (await client("GET", "/events?follow=0")).headers["x-correlation-id"] not in ("", "wish-7")


@pytest.mark.parametrize(
    ("since", "ids"),
    [
        ("0", ["1.0", "1.1", "2.0", "2.1", "2.2", "3.0"]),
        ("1", ["2.0", "2.1", "2.2", "3.0"]),
        ("2", ["3.0"]),
        ("2.0", ["2.1", "2.2", "3.0"]),
        ("2.2", ["3.0"]),
        ("2.99", ["3.0"]),
        ("3", []),
    ],
)
async def test_stream_starts_after_given_cursor(client: ApiClient, since: str, ids: list[str]) -> None:
    await found_cluster(client, 0, 1)
    await client.ok("DELETE", "/nodes/0")
    assert [line.split()[0] for line in await read(client, f"/events?follow=0&from={since}")] == ids
    # A browser that reconnects sends its first query again, with the last id it has seen.
    resumed = await read(client, "/events?follow=0&from=0", last_event_id=since)
    assert [line.split()[0] for line in resumed] == ids


async def test_event_has_position_and_cause(client: ApiClient) -> None:
    await found_cluster(client, 0)
    await client.ok("DELETE", "/nodes/0", weft_request_id="because")
    async with watching(client, "/events?from=2") as watcher:
        [event] = watcher.events
    assert event.pop("cause").startswith("because~")
    assert event == {
        "position": 3,
        "index": 0,
        "last": True,
        "sequence": 5,
        "at_ms": client.clock.now_ms(),
        "kind": "NodeRemoved",
        "event": {"type": "NodeRemoved", "node_id": "0"},
    }


async def test_last_event_of_batch_is_marked(client: ApiClient) -> None:
    await found_cluster(client, 0, 1)
    async with watching(client, "/events?from=1") as watcher:
        assert [event["last"] for event in watcher.events] == [False, False, True]


async def test_connected_watcher_gets_new_events(client: ApiClient) -> None:
    async with watching(client, "/events?from=1") as first, watching(client) as second:
        assert first.status == 200
        await found_cluster(client, 0)
        await client.settle()
        assert first.ids == ["2.0", "2.1"]
        await client.ok("DELETE", "/nodes/0")
        await client.settle()
        assert first.ids == ["2.0", "2.1", "3.0"]
        assert second.ids == ["1.0", "1.1", *first.ids]
        assert not first.ended
    text = (await client("GET", "/metrics", accept="text/plain")).text
    assert "weft_watchers 0" in text
    assert "weft_events_streamed_total 8" in text


async def test_interrupted_stream_resumes_without_gap_or_repeat(client: ApiClient) -> None:
    await found_cluster(client, *range(5))
    for node_id in range(5):
        await client.ok("DELETE", f"/nodes/{node_id}")
    whole = await read(client)
    for cut in range(1, len(whole)):
        seen = whole[cut - 1].split()[0]
        assert whole[:cut] + await read(client, f"/events?follow=0&from={seen}") == whole


async def test_log_longer_than_one_read_is_complete(tmp_path: Path) -> None:
    count = WATCH_BATCHES_MAX + 20
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        await found_cluster(client)
        for index in range(count):
            await client.ok("POST", "/nodes", node_body(index))
        positions = [int(line.split(".")[0]) for line in await read(client)]
        assert sorted(set(positions)) == list(range(1, count + 3))
        async with watching(client, f"/events?from={count - 5}") as late, watching(client) as early:
            await client.ok("DELETE", "/nodes/0")
            # The journal is read in another thread, so wait for the events and not for a fixed time.
            while len(early.ids) < count + 4 or len(late.ids) < 8:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            assert early.ids[-8:] == late.ids


async def test_idle_stream_sends_keepalive(client: ApiClient) -> None:
    async with watching(client, "/events?from=1") as watcher:
        assert watcher.text == ""
        await client.advance_time(WATCH_QUIET_MS)
        await client.settle()
        assert watcher.text == ": still here\n\n"


async def test_shutdown_ends_streams(client: ApiClient) -> None:
    async with watching(client, "/events?from=1") as watcher:
        client.coordinator.drain()
        await client.settle()
        assert watcher.ended


async def test_slow_watcher_does_not_block_others(client: ApiClient) -> None:
    async with watching(client, "/events?from=1") as slow, watching(client, "/events?from=1") as fast:
        slow.receiving.clear()
        await found_cluster(client, 0)
        await client.ok("DELETE", "/nodes/0")
        await client.settle()
        assert fast.ids == ["2.0", "2.1", "3.0"]
        assert slow.ids == []
        slow.receiving.set()
        await client.settle()
        assert slow.ids == fast.ids


class EagerJournal(MemoryJournal):
    """A journal that shows a batch to readers before its append has returned."""

    held: asyncio.Event | None = None

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        await super().append(sealed, expected_position)
        if self.held is not None:
            await self.held.wait()


async def test_uncommitted_batch_is_not_streamed() -> None:
    journal = EagerJournal()
    async with running_coordinator(journal) as client:
        await found_cluster(client, 0)
        journal.held = asyncio.Event()
        removing = asyncio.ensure_future(client.ok("DELETE", "/nodes/0"))
        await client.settle()
        assert await journal.tail() == 3
        async with watching(client) as watcher:
            before = watcher.ids
            journal.held.set()
            await removing
            await client.settle()
            assert before == ["1.0", "1.1", "2.0", "2.1"]
            assert watcher.ids == [*before, "3.0"]


class TrimmedJournal(MemoryJournal):
    """A journal whose first batches were deleted."""

    begins_at = 0

    async def oldest(self) -> Position:
        return Position(max(self.begins_at, await super().oldest()))


async def test_trimmed_position_is_refused_with_oldest() -> None:
    journal = TrimmedJournal()
    async with running_coordinator(journal) as client:
        await found_cluster(client, 0)
        await client.ok("DELETE", "/nodes/0")
        journal.begins_at = 3
        for gone in ("0", "1", "1.5", "2.0"):
            answer = await client("GET", f"/events?from={gone}")
            assert (answer.status_code, answer.json()["code"]) == (410, "POSITION_COMPACTED")
            assert answer.json()["fields"] == {"from": int(gone[0]), "oldest": 3}
        assert await read(client, "/events?follow=0&from=2") == ["3.0 NodeRemoved"]


async def test_position_beyond_log_is_refused(client: ApiClient) -> None:
    answer = await client("GET", "/events?from=7")
    assert (answer.status_code, answer.json()["code"]) == (409, "POSITION_AHEAD")
    assert answer.json()["fields"] == {"from": 7, "position": 1}


@pytest.mark.parametrize("query", ["from=x", "from=-1", "from=1.2.3", "from=1.", "follow=maybe", "since=1"])
async def test_invalid_cursor_is_refused(client: ApiClient, query: str) -> None:
    answer = await client("GET", f"/events?{query}")
    assert (answer.status_code, answer.json()["code"]) == (422, "INVALID_FIELD")


async def test_number_of_watchers_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "WATCHERS_MAX", 1)
    async with running_coordinator() as client:
        async with watching(client):
            answer = await client("GET", "/events?follow=0")
            assert (answer.status_code, answer.json()["code"]) == (503, "UNAVAILABLE")
        assert await read(client) != []


def test_cursor_has_format_of_event_ids() -> None:
    assert parse_cursor("17") == Cursor(Position(17))
    assert parse_cursor("17.2") == Cursor(Position(17), 2)
    for wrong in ("", ".", "1.", ".1", "²", "1" * 16):
        with pytest.raises(InvalidField):
            parse_cursor(wrong)


async def test_read_waits_for_requested_position(client: ApiClient) -> None:
    reading = asyncio.ensure_future(client("GET", "/cluster?at_least=2"))
    await client.settle()
    assert not reading.done()
    await found_cluster(client, 0)
    answer = await reading
    assert answer.status_code == 200
    assert int(answer.headers["weft-position"]) >= 2


async def test_read_times_out_with_current_position(client: ApiClient) -> None:
    await found_cluster(client)
    reading = asyncio.ensure_future(client("GET", "/regions?at_least=9"))
    await client.settle()
    await client.advance_time(REQUEST_MS_MAX + 1)
    answer = await reading
    assert (answer.status_code, answer.json()["code"]) == (504, "NOT_REACHED")
    assert answer.json()["fields"] == {"position": 2, "at_least": 9}
    assert answer.json()["temporary"] is True


@pytest.mark.parametrize("target", ["/cluster", "/regions", "/endpoints", "/placement/k?rf=1", "/scheduler/config"])
async def test_every_read_accepts_minimum_position(client: ApiClient, lender: FakeLender, target: str) -> None:
    mark = "&" if "?" in target else "?"
    assert (await client("GET", f"{target}{mark}at_least=1")).status_code == 200
    answer = await client("GET", f"{target}{mark}at_least=soon")
    assert (answer.status_code, answer.json()["code"]) == (422, "INVALID_FIELD")


async def test_incarnation_is_hexadecimal_in_events(client: ApiClient) -> None:
    largest = (1 << 63) - 1
    lender = FakeLender(client, "a", incarnation=largest)
    await client.create_cluster(lender)
    await client.create_ready_region("r", 1, lender)
    text = (await client("GET", "/events?follow=0")).text
    received = [json.loads(line.removeprefix("data: ")) for line in text.splitlines() if line.startswith("data: ")]
    begun = next(one["event"] for one in received if one["kind"] == "NodeIncarnated")
    members = (await client.ok("GET", "/cluster"))["members"]
    assert begun["incarnation"] == members[0]["incarnation"] == "7fffffffffffffff"
    assert str(largest) not in text
    planned = next(one for one in received if one["kind"] == "RegionPlanned")
    assert "7fffffffffffffff" in json.dumps(planned)
    stream = EventStream()
    events = {info.kind: info for info in stream.feed(text.encode())}
    assert events["NodeIncarnated"].event == NodeIncarnated(node_id=NodeId("a"), incarnation=Incarnation(largest))
    assert json.loads(encode_event(events["RegionPlanned"])) == planned
