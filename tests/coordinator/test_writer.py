"""The writer: batches, repeated requests, limits, and journal failures."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from tests.api_client import ApiClient, node_body, running_coordinator
from weft.coordinator.limits import Limits
from weft.coordinator.writer.writer import internal_cause
from weft.ledger.journal import Journal, MemoryJournal, SqliteJournal
from weft.model.batch import Batch, Entry, SealedBatch
from weft.model.commands import OpenTerm
from weft.model.errors import JournalDamaged, JournalFailed
from weft.model.events import NodeRemoved, TermOpened
from weft.model.ids import NodeId, Position, Term


class FaultyJournal:
    """Wraps any journal, and adds failures and delays to it."""

    def __init__(self, inner: Journal) -> None:
        self.inner = inner
        self.fails_before = 0
        self.fails_after = 0
        self.is_unreadable = False
        self.gate: asyncio.Event | None = None
        self.reading: asyncio.Event | None = None
        self.appended: list[SealedBatch] = []

    @property
    def batch_bytes_max(self) -> int:
        return self.inner.batch_bytes_max

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        if self.gate is not None:
            await self.gate.wait()
        if self.fails_before:
            self.fails_before -= 1
            raise JournalFailed("the disk is full", path="journal")
        await self.inner.append(sealed, expected_position)
        self.appended.append(sealed)
        if self.fails_after:
            self.fails_after -= 1
            raise JournalFailed("the answer was lost", path="journal")

    async def read(self, after: Position, count_max: int) -> Sequence[SealedBatch]:
        if self.reading is not None:
            await self.reading.wait()
        if self.is_unreadable:
            raise JournalFailed("the disk is gone", path="journal")
        return await self.inner.read(after, count_max)

    async def oldest(self) -> Position:
        return await self.inner.oldest()

    async def tail(self) -> Position:
        return await self.inner.tail()

    async def trim(self, before: Position) -> None:
        await self.inner.trim(before)

    async def close(self) -> None:
        await self.inner.close()


async def test_waiting_commands_share_batch() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.gate = asyncio.Event()
        before = len(journal.appended)
        requests = [asyncio.ensure_future(client.ok("POST", "/nodes", node_body(number))) for number in range(40)]
        await client.settle()
        journal.gate.set()
        await asyncio.gather(*requests)
        assert len(journal.appended) - before <= 2
        assert (await client.ok("GET", "/cluster"))["nodes"] == 40


async def test_uncommitted_changes_are_invisible() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.gate = asyncio.Event()
        first = asyncio.ensure_future(client("POST", "/nodes", node_body(0)))
        second = asyncio.ensure_future(client("POST", "/nodes", node_body(0)))
        await client.settle()
        assert (await client.ok("GET", "/cluster"))["nodes"] == 0
        assert not second.done()
        journal.gate.set()
        assert [(await first).status_code, (await second).status_code] == [200, 400]


async def test_refused_batch_has_no_effect() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.fails_before = 1
        answer = await client("POST", "/nodes", node_body(0))
        assert (answer.status_code, answer.json()["code"]) == (503, "UNAVAILABLE")
        assert "did not commit the batch" in answer.json()["detail"]
        assert answer.headers["retry-after"] == "1"
        assert (await client.ok("GET", "/cluster"))["nodes"] == 0
        await client.ok("POST", "/nodes", node_body(0))


async def test_batch_with_lost_answer_is_found_in_log() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.fails_after = 1
        assert (await client.ok("POST", "/nodes", node_body(0)))["cluster_nodes"] == 1


async def test_unreadable_tail_makes_client_retry() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.fails_after, journal.is_unreadable = 1, True
        answer = await client("POST", "/nodes", node_body(0), weft_request_id="r1")
        assert answer.status_code == 503
        assert "may or may not have committed this" in answer.json()["detail"], "it did, but that could not be read"
        journal.is_unreadable = False
        assert (await client.ok("POST", "/nodes", node_body(0), weft_request_id="r1"))["status"] == "joined"
        assert (await client.ok("GET", "/cluster"))["nodes"] == 1


async def test_slow_append_times_out() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal, Limits(append_ms_max=10, sweep_ms=3_600_000)) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.gate = asyncio.Event()
        answer = await client("POST", "/nodes", node_body(0), weft_request_id="r1")
        assert answer.status_code == 503
        journal.gate.set()
        assert (await client.ok("POST", "/nodes", node_body(0), weft_request_id="r1"))["status"] == "joined"


async def test_check_after_failed_append_counts_towards_timeout() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal, Limits(append_ms_max=20, sweep_ms=3_600_000)) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.fails_after, journal.reading = 1, asyncio.Event()
        async with asyncio.timeout(5):
            answer = await client("POST", "/nodes", node_body(0), weft_request_id="r1")
        assert answer.status_code == 503
        assert "may still commit this" in answer.json()["detail"]
        journal.reading.set()
        assert (await client.ok("POST", "/nodes", node_body(0), weft_request_id="r1"))["status"] == "joined"
        assert (await client.ok("GET", "/cluster"))["nodes"] == 1


async def test_requests_behind_hanging_journal_time_out() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal, Limits(append_ms_max=20, sweep_ms=3_600_000)) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.gate = asyncio.Event()
        async with asyncio.timeout(5):
            for number in range(3):
                request = f"r{number}"
                answer = await client("POST", "/nodes", node_body(number), weft_request_id=request)
                assert answer.status_code == 503
        journal.gate.set()
        for number in range(3):
            await client.ok("POST", "/nodes", node_body(number), weft_request_id=f"r{number}")
        assert (await client.ok("GET", "/cluster"))["nodes"] == 3


async def test_commands_are_decided_again_after_foreign_batch() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0)]})
        await journal.inner.append(foreign_batch(client, NodeRemoved(node_id=NodeId("0"))), Position(2))
        assert (await client("DELETE", "/nodes/0")).status_code == 404
        await client.ok("POST", "/nodes", node_body(0))


async def test_writer_stops_on_newer_term() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        await journal.inner.append(foreign_batch(client, TermOpened(term=Term(2), writer="other"), term=2), Position(2))
        answer = await client("POST", "/nodes", node_body(0))
        assert answer.status_code == 503
        assert await journal.inner.tail() == 3
        assert (await client("POST", "/nodes", node_body(0))).status_code == 503
        assert (await client.ok("GET", "/health"))["status"] == "unavailable"


async def test_writer_stops_on_newer_term_although_the_next_read_fails(monkeypatch) -> None:
    async def read_once(after, count_max):
        journal.is_unreadable = True
        return await MemoryJournal.read(journal.inner, after, count_max)

    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        await journal.inner.append(foreign_batch(client, TermOpened(term=Term(2), writer="other"), term=2), Position(2))
        monkeypatch.setattr(journal.inner, "read", read_once)
        assert (await client("POST", "/nodes", node_body(0))).status_code == 503
        assert not client.coordinator.writer.is_leader
        assert await journal.inner.tail() == 3


def foreign_batch(client: ApiClient, event: Any, term: int = 1) -> SealedBatch:
    """A batch by another publisher at the next position."""
    state = client.coordinator.writer.state
    assert state.ledger is not None
    return client.coordinator._journal.seal(
        Batch(
            cluster_id=state.ledger.cluster_id,
            term=Term(term),
            publisher="other",
            position=Position(state.marks.position + 1),
            parent=state.marks.log_digest,
            at_ms=0,
            entries=(Entry(sequence=1, cause="other", event=event),),
        )
    )


async def test_repeated_request_gets_first_answer(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c"}, weft_request_id="r1")
    await client.ok("POST", "/cluster", {"name": "c"}, weft_request_id="r1")
    first = await client.ok("POST", "/nodes", node_body(0), weft_request_id="r2")
    position = client.coordinator.writer.state.marks.position
    assert await client.ok("POST", "/nodes", node_body(0), weft_request_id="r2") == first
    assert client.coordinator.writer.state.marks.position == position


async def test_reused_id_with_other_request_is_no_repeat(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c"}, weft_request_id="trace")
    await client.ok("POST", "/nodes", node_body(0), weft_request_id="trace")
    await client.ok("POST", "/nodes", node_body(1), weft_request_id="trace")
    assert (await client.ok("GET", "/cluster"))["nodes"] == 2


async def test_concurrent_repeats_are_executed_once(client: ApiClient) -> None:
    await client.ok("POST", "/cluster", {"name": "c"})
    answers = await asyncio.gather(*(client.ok("POST", "/nodes", node_body(0), weft_request_id="r1") for _ in range(5)))
    assert [answer["status"] for answer in answers] == ["joined"] * 5


async def test_repeat_is_recognised_after_restart(tmp_path: Path) -> None:
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        await client.ok("POST", "/cluster", {"name": "c"}, weft_request_id="r1")
    async with running_coordinator(SqliteJournal(tmp_path)) as client:
        assert (await client.ok("POST", "/cluster", {"name": "c"}, weft_request_id="r1"))["status"] == "created"
        assert (await client("POST", "/cluster", {"name": "c"}, weft_request_id="r2")).status_code == 400


async def test_cancelled_caller_does_not_cancel_repeat() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.gate = asyncio.Event()
        first = asyncio.ensure_future(client("POST", "/nodes", node_body(0), weft_request_id="r1"))
        second = asyncio.ensure_future(client("POST", "/nodes", node_body(0), weft_request_id="r1"))
        await client.settle()
        first.cancel()
        await client.settle()
        journal.gate.set()
        assert (await second).status_code == 200


async def test_metrics_count_only_own_batches(tmp_path: Path) -> None:
    for _ in range(2):
        async with running_coordinator(SqliteJournal(tmp_path)) as client:
            assert "weft_batches_total 1.0\n" in client.coordinator.metrics.text()
            await client("POST", "/cluster", {"name": "c"})


async def test_node_removed_during_first_heartbeat_is_forgotten() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c", "nodes": [node_body(0)]})
        journal.gate = asyncio.Event()
        heartbeat = {"incarnation": "00000000000000a1", "generation": 0}
        requests = [
            client("POST", "/nodes", node_body(1)),
            client("POST", "/nodes/0/beat", heartbeat),
            client("DELETE", "/nodes/0"),
        ]
        tasks = []
        for request in requests:
            tasks.append(asyncio.ensure_future(request))
            await client.settle()
        journal.gate.set()
        answers = [await task for task in tasks]
        assert [answer.status_code for answer in answers] == [200, 404, 200]
        assert dict(client.coordinator._beats.heard) == {}


async def test_full_queue_refuses_at_once() -> None:
    journal = FaultyJournal(MemoryJournal())
    async with running_coordinator(journal, Limits(queue_max=3, sweep_ms=3_600_000)) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.gate = asyncio.Event()
        first = asyncio.ensure_future(client("POST", "/nodes", node_body(0)))
        await client.settle()
        requests = [asyncio.ensure_future(client("POST", "/nodes", node_body(number))) for number in range(1, 6)]
        await client.settle()
        refused = [request.result() for request in requests if request.done()]
        assert [answer.json()["code"] for answer in refused] == ["UNAVAILABLE"] * 2
        journal.gate.set()
        answers = await asyncio.gather(first, *requests)
        assert sum(answer.status_code == 200 for answer in answers) == 4


async def test_every_start_begins_a_term(tmp_path: Path) -> None:
    for expected in (1, 2, 3):
        async with running_coordinator(SqliteJournal(tmp_path)) as client:
            ledger = client.coordinator.writer.state.ledger
            assert ledger is not None
            assert ledger.term == expected


async def test_damaged_log_prevents_start() -> None:
    inner = MemoryJournal()
    async with running_coordinator(FaultyJournal(inner)) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        inner._rows[0] = inner._rows[0]._replace(body=b"x" + inner._rows[0].body)
        rows = list(inner._rows)
    spoiled = MemoryJournal()
    spoiled._rows = rows
    with pytest.raises(JournalDamaged) as damage:
        async with running_coordinator(spoiled):
            pass
    assert damage.value.position == 1


async def test_stopping_writer_finishes_queue_and_takes_no_more(client: ApiClient) -> None:
    writer = client.coordinator.writer
    waiting = asyncio.ensure_future(writer.submit(OpenTerm(writer="x"), internal_cause("test")))
    await asyncio.sleep(0)
    writer.close()
    assert (await waiting).events == (TermOpened(term=Term(2), writer="x", at_ms=client.clock.now_ms()),)
    assert (await client("POST", "/cluster", {"name": "c"})).status_code == 503


async def test_batch_too_large_for_journal_is_split() -> None:
    journal = FaultyJournal(MemoryJournal(batch_bytes_max=4_000))
    async with running_coordinator(journal) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        journal.gate = asyncio.Event()
        before = len(journal.appended)
        requests = [asyncio.ensure_future(client.ok("POST", "/nodes", node_body(number))) for number in range(60)]
        await client.settle()
        journal.gate.set()
        await asyncio.gather(*requests)
        assert (await client.ok("GET", "/cluster"))["nodes"] == 60
        written = journal.appended[before:]
        assert len(written) > 3
        assert all(len(sealed.body) <= 4_000 for sealed in written)


async def test_oversized_command_is_refused_alone() -> None:
    journal = FaultyJournal(MemoryJournal(batch_bytes_max=4_000))
    async with running_coordinator(journal) as client:
        nodes = [node_body(number) for number in range(60)]
        answer = await client("POST", "/cluster", {"name": "c", "nodes": nodes})
        assert (answer.status_code, answer.json()["code"]) == (413, "batch_too_large")
        assert "4000" in answer.json()["detail"]
        await client.ok("POST", "/cluster", {"name": "c", "nodes": nodes[:3]})
