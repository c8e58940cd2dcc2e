"""Leader election among coordinators that share a journal, with a clock that only the test moves."""

import asyncio
import io
from typing import Any

import pytest

from harness.core import register_node
from harness.fakes import CountingRandom, FakeClock
from weft.coordinator.writer.journal_backend import JournalBackend
from weft.coordinator.writer.leader_election import LeaderElection
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.ledger.journal import MemoryJournal
from weft.ledger.journal.incomplete_mark import announce_filling
from weft.model.commands import FoundCluster
from weft.model.errors import JournalFailed, NotTheWriter, Unavailable
from weft.model.ids import Cause, Position, RequestId
from weft.runtime.telemetry import Log, Metrics

LEASE_MS = 5_000


class SharedJournal(MemoryJournal):
    """A journal that several coordinators share, that never waits, and that a test can make unreachable."""

    def __init__(self) -> None:
        super().__init__()
        self.is_down = self.hides_note = False

    async def wait(self, after: Position, ms_max: int) -> None:
        self._check()

    async def last_pulse(self) -> bytes:
        self._check()
        return await super().last_pulse()

    async def last_note(self) -> bytes:
        if self.hides_note:
            raise JournalFailed("the note is out of reach")
        return await super().last_note()

    def _check(self) -> None:
        if self.is_down:
            raise JournalFailed("out of reach")


class Candidate:
    """One coordinator's writer and its leader election."""

    def __init__(self, name: str, journal: MemoryJournal) -> None:
        self.clock, metrics = FakeClock(), Metrics()
        log = Log(io.StringIO(), self.clock.now_ms)
        self.writer = Writer(log, metrics)
        self.backend = JournalBackend(self.writer, journal, self.clock, CountingRandom(), log)
        self.begun = self.followed = 0
        self.election = LeaderElection(
            self.backend,
            journal,
            self.clock,
            log,
            metrics,
            name=name,
            address=f"http://{name}",
            on_begun=self._on_begun,
            on_followed=self._on_followed,
            lease_ms=LEASE_MS,
        )
        self.running: asyncio.Task[None] | None = None

    def _on_begun(self) -> None:
        self.begun += 1

    def _on_followed(self) -> None:
        self.followed += 1

    async def step(self, ms: int = 0) -> None:
        """Let `ms` pass for this coordinator, and run one step of its election."""
        self.clock.advance(ms)
        if self.writer.is_leader:
            await self.election._lead()
        else:
            await self.election._follow()

    async def write(self) -> None:
        """Decide and commit one command."""
        waiting = asyncio.ensure_future(self.writer.submit(FoundCluster(name="c", nodes=()), internal_cause("test")))
        await asyncio.sleep(0)
        running = asyncio.ensure_future(self.backend.run())
        try:
            await asyncio.wait_for(waiting, 5)
        finally:
            running.cancel()


@pytest.fixture
def journal(monkeypatch: pytest.MonkeyPatch) -> MemoryJournal:
    """A shared journal, whose candidates do not pause."""

    async def skip_sleep(_: float) -> None:
        return

    monkeypatch.setattr("weft.coordinator.writer.leader_election.asyncio.sleep", skip_sleep)
    return SharedJournal()


async def leader_and_follower(journal: MemoryJournal) -> tuple[Candidate, Candidate]:
    """Return a leader that has sent one pulse, and a follower that has seen it."""
    first, second = Candidate("first", journal), Candidate("second", journal)
    await first.election.start()
    await first.step()
    await second.election.start()
    return first, second


async def test_first_coordinator_leads_and_second_follows(journal: MemoryJournal) -> None:
    first, second = await leader_and_follower(journal)
    assert (first.writer.is_leader, second.writer.is_leader) == (True, False)
    with pytest.raises(NotTheWriter, match="http://first") as refusal:
        await second.writer.submit(register_node("n"), Cause(RequestId("r")))
    assert refusal.value.writer == "http://first"


async def test_pulses_renew_lease_of_idle_leader(journal: MemoryJournal) -> None:
    first, second = await leader_and_follower(journal)
    for _ in range(20):
        await first.step(1_000)
        await second.step(1_000)
    assert not second.writer.is_leader
    assert await journal.tail() == 1


async def test_follower_takes_over_after_exactly_one_lease(journal: MemoryJournal) -> None:
    first, second = await leader_and_follower(journal)
    await second.step(LEASE_MS - 1)
    assert not second.writer.is_leader
    await second.step(1)
    assert second.writer.is_leader
    assert (second.begun, second.writer.term) == (1, 2)
    assert first.writer.is_leader, "it does not know yet"
    first.clock.advance(LEASE_MS)
    with pytest.raises(NotTheWriter, match="http://second"):
        await first.write()
    assert not first.writer.is_leader


async def test_batch_renews_lease_like_pulse(journal: MemoryJournal) -> None:
    first, second = await leader_and_follower(journal)
    await second.step(LEASE_MS - 1)
    await first.write()
    await second.step(1)
    assert not second.writer.is_leader
    assert second.writer.state.cluster is not None
    await second.step(LEASE_MS)
    assert second.writer.is_leader


async def test_failed_append_to_shared_journal_may_still_be_carried_out(
    journal: MemoryJournal, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def time_out(*_: object) -> None:
        raise JournalFailed("no answer in time")

    first, _ = await leader_and_follower(journal)
    with monkeypatch.context() as patch:
        patch.setattr(journal, "append", time_out)
        with pytest.raises(Unavailable, match=r"but still may; retrying .* is safe: no answer in time"):
            await first.write()
    await first.write()


async def test_paused_follower_reads_journal_before_takeover(journal: MemoryJournal) -> None:
    first, second = await leader_and_follower(journal)
    await first.step(1_000)
    await second.step(3_600_000)
    assert not second.writer.is_leader, "the leader has sent a pulse during the pause"


async def test_unreachable_journal_does_not_count_as_silence(journal: MemoryJournal) -> None:
    assert isinstance(journal, SharedJournal)
    _, second = await leader_and_follower(journal)
    journal.is_down = True
    for _ in range(10):
        await second.step(LEASE_MS)
    journal.is_down = False
    await second.step(LEASE_MS)
    assert not second.writer.is_leader, "the lease starts anew with the first successful read"
    await second.step(LEASE_MS)
    assert second.writer.is_leader


async def test_concurrent_takeover_has_one_winner(journal: MemoryJournal) -> None:
    _, second = await leader_and_follower(journal)
    third = Candidate("third", journal)
    await third.election.start()
    for each in (second, third):
        each.clock.advance(LEASE_MS)
    await asyncio.gather(second.step(), third.step())
    assert sorted([second.writer.is_leader, third.writer.is_leader]) == [False, True]
    assert await journal.tail() == 2
    follower = third if second.writer.is_leader else second
    for _ in range(3):
        await (second if follower is third else third).step(1_000)
        await follower.step(1_000)
    assert not follower.writer.is_leader


async def test_resigned_leader_is_replaced_once_without_delay(journal: MemoryJournal) -> None:
    first, second = await leader_and_follower(journal)
    third = Candidate("third", journal)
    await third.election.start()
    await first.election.leave()
    await second.step()
    assert second.writer.is_leader
    await third.step()
    await third.step()
    assert not third.writer.is_leader, "the first leader resigned from an earlier term"


async def test_deposed_leader_steps_down_on_newer_pulse(journal: MemoryJournal) -> None:
    first, second = await leader_and_follower(journal)
    await second.step(LEASE_MS)
    await second.step()
    await first.step()
    assert first.backend._doubted
    running = asyncio.ensure_future(first.backend.run())
    for _ in range(5):
        await asyncio.wait({running}, timeout=0.001)
    running.cancel()
    assert not first.writer.is_leader
    await first.step()
    assert first.followed == 1


async def test_only_election_reads_log_of_follower(journal: MemoryJournal) -> None:
    first, second = await leader_and_follower(journal)
    await first.write()
    # The doubt of a writer may only be noticed after it has stepped down.
    second.backend.doubt()
    running = asyncio.ensure_future(second.backend.run())
    while second.backend._doubted:
        await asyncio.wait({running}, timeout=0)
    running.cancel()
    assert second.writer.state.marks.position == 1
    await second.step()
    assert second.writer.state.marks.position == 2


async def test_no_takeover_while_log_may_be_incomplete(journal: Any) -> None:
    first, second = await leader_and_follower(journal)
    await first.election.leave()
    journal.hides_note = True
    third = Candidate("third", journal)
    await third.election.start()
    for one in (second, third):
        for _ in range(3):
            await one.step(LEASE_MS)
        assert not one.writer.is_leader
        assert one.writer.state.ledger is not None, "it still follows"
        with pytest.raises(NotTheWriter, match=r"cannot rule out .* the note is out of reach") as refusal:
            await one.writer.submit(register_node("n"), Cause(RequestId("r")))
        assert refusal.value.writer == ""
    journal.hides_note = False
    await second.step(1)
    assert second.writer.is_leader, "the note is read again at the next pulse"
    await second.step()
    await third.step()
    with pytest.raises(NotTheWriter, match="use the writer, http://second"):
        await third.writer.submit(register_node("n"), Cause(RequestId("r")))


async def test_no_takeover_while_rebuild_fills_log(journal: MemoryJournal) -> None:
    _, second = await leader_and_follower(journal)
    await announce_filling(journal, Position(5))  # type: ignore[arg-type]
    for _ in range(3):
        await second.step(LEASE_MS)
    assert not second.writer.is_leader
    with pytest.raises(NotTheWriter, match="filled up to position 1 of 5"):
        await second.writer.submit(register_node("n"), Cause(RequestId("r")))


async def test_no_first_term_while_note_is_unreadable(journal: Any) -> None:
    journal.hides_note = True
    one = Candidate("one", journal)
    with pytest.raises(JournalFailed, match="the note is out of reach"):
        await one.election.start()
    assert await journal.tail() == 0
