"""The one task that turns the writer's commands into events, and appends them to a journal.

It takes all waiting commands up to a bound, decides each against a draft of the state, appends the batch at the
expected position, merges the draft, and answers. Commands that arrive during a sync form the next batch, and
`GroupCommit` lets that batch wait for callers that came together before. So the busier the coordinator is, the more
commands share a sync. Only one append runs at a time: deciding thirty commands takes less than a tenth of a
millisecond, so deciding the next batch during a sync would gain nothing.

What if an append is refused? Another writer was faster: drop the draft, read the new batches, decide again. What if it
is unknown whether the append succeeded? Read the log, which shows whether our batch is in it. A refusal may depend on
an event of the same batch, so refusals are answered together with the batch, never before it.

What if the writer was stopped for so long that another coordinator may have begun a term? It reads the end of the log
before it answers anything, even a request that changes nothing.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from weft.coordinator.writer.deciding import BatchDecider, Drafted, Pending
from weft.coordinator.writer.idempotency import CommandResult
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.replay import follow
from weft.ledger.core.state import Draft, State
from weft.ledger.journal import Journal
from weft.model.batch import Batch, SealedBatch, seal
from weft.model.commands import OpenLedger, OpenTerm
from weft.model.constants import LedgerPolicy
from weft.model.digest_encoding import Digest
from weft.model.errors import (
    JournalDamaged,
    JournalFailed,
    NoLayer,
    PositionTaken,
    Unavailable,
    WeftError,
)
from weft.model.ids import NodeId
from weft.runtime.interfaces import Clock, Random
from weft.runtime.telemetry import Log

APPEND_ATTEMPTS_MAX: Final = 4
"""Attempts to append a batch. Each failure means that another writer appended first. Four in a row are no
coincidence."""
REPLAY_BATCHES_MAX: Final = 1_024
"""Batches read at once during a replay, to bound its memory."""


class JournalBackend:
    """The backend of a coordinator that decides alone.

    First `Writer.adopt`, if there is a snapshot. Then `open`; with a journal that others share, `follow` and
    `begin_term` instead (`LeaderElection` calls them). Then `run`, as a task, which ends after `close`.
    """

    def __init__(
        self,
        writer: Writer,
        journal: Journal,
        clock: Clock,
        random: Random,
        log: Log,
        *,
        silent: Callable[[], frozenset[NodeId]] = frozenset,
        key: str | None = None,
        check_term: Callable[[State], None] = lambda _: None,
        seal: Callable[[Batch], SealedBatch] = seal,
    ) -> None:
        """`key` is the public key of this machine. `check_term` raises if this process must not begin a term.

        `seal` encodes a batch, and signs it if the journal is authenticated.
        """
        self.writer = writer
        self._queue = writer.queue
        self._journal = journal
        self._log = log
        self._key, self._check_may_begin = key, check_term
        self._seal = seal
        self._decider = BatchDecider(clock, random, silent, log, writer.repeats)
        self._last_sealed: Digest | None = None
        self._doubted = False
        self._is_shared = False

    async def open(self, writer: str) -> None:
        """Replay the log, then begin a term in it. Raises `JournalFailed` if the log cannot be followed."""
        await self.follow()
        for _ in range(APPEND_ATTEMPTS_MAX):
            if await self.begin_term(writer):
                return
        raise Unavailable("lost the race to other writers on every attempt", reason="journal")

    async def follow(self) -> int:
        """Merge the journal's new batches into the state, while this process does not write; returns how many."""
        before = self.writer.state.marks.position
        await self._catch_up()
        return self.writer.state.marks.position - before

    async def begin_term(
        self,
        writer: str,
        address: str = "",
        lease_holds: Callable[[], bool] | None = None,
        *,
        abandoned: tuple[Digest, ...] = (),
    ) -> bool:
        """Begin a term right after the last merged batch. Only while this process does not write.

        `abandoned` names branches of the log that an operator gives up, by their first batches.

        Returns False if another batch was appended first, because then another writer is alive. Raises `JournalFailed`
        if the journal did not take the batch, or cannot say whether it did; trying again is safe.
        """
        assert not self.writer.is_leader, "the writer begins no further term"
        self._check_may_begin(self.writer.state)
        loop = asyncio.get_running_loop()
        drafted = self._decider.decide(
            self.writer.state,
            [
                Pending(command, "open", False, loop.create_future())
                for command in (
                    OpenLedger(policy=LedgerPolicy()),
                    OpenTerm(writer=writer, address=address, abandoned=abandoned, key=self._key),
                )
            ],
        )
        sealed = self._decider.seal(self.writer.state, drafted, self._seal)
        try:
            await self._journal.append(sealed, self.writer.state.marks.position)
        except JournalFailed as error:
            self._log.warning("a term's first append failed", code=error.code, reason=error.message)
            before = self.writer.state.marks.position
            if not await self._catch_up(sealed):
                if not isinstance(error, PositionTaken) and self.writer.state.marks.position == before:
                    raise
                return False
        else:
            self._merge(drafted.draft, sealed)
        self.writer.count_written(sealed)
        ledger = self.writer.state.ledger
        assert ledger is not None, "a log that was opened has a ledger"
        if ledger.term != sealed.batch.term:
            return False
        self._is_shared = lease_holds is not None
        if lease_holds is not None:
            self.writer.lease_with(lease_holds)
        self.writer.term = ledger.term
        return True

    def doubt(self) -> None:
        """Read the end of the log before answering anything else, because another coordinator may have begun a term."""
        self._doubted = True
        self._queue.wake()

    async def run(self) -> None:
        """Write batches until `close` is called and the queue is empty."""
        loop = asyncio.get_running_loop()
        while self._queue or not self._queue.is_closing:
            if self._doubted:
                self._doubted = False
                # A follower's log is read by its election. If both read it, each batch would be merged twice.
                if self.writer.is_leader:
                    await self._check_term()
            if not self._queue:
                await self._queue.wait()
                continue
            if self.writer.shipping is not None and not await self.writer.shipping.has_space(self._queue.write_ms_max):
                self._refuse_unshipped()
                continue
            await self._queue.group_commit.gather(len(self._queue))
            waiting = self._queue.take()
            count, began_s = len(waiting), loop.time()
            await self._queue.write_in_time(waiting, self._write(waiting))
            self._queue.group_commit.note(count, loop.time() - began_s)

    def close(self) -> None:
        """Take no more commands. `run` returns when the waiting ones are answered."""
        self.writer.close()

    async def _write(self, waiting: list[Pending]) -> None:
        """Decide, append, merge and answer. Tries again, a limited number of times, if another writer was faster."""
        attempts = 0
        while attempts < APPEND_ATTEMPTS_MAX:
            if self.writer.is_leader and not self.writer.holds_lease and not await self._check_term():
                self._queue.refuse_unwritten(
                    waiting, "the journal cannot be read, and another coordinator may have started a term"
                )
                return
            if not self.writer.is_leader:
                for pending in waiting:
                    self._queue.refuse(pending, self.writer.refusal())
                return
            drafted = self._decider.decide(self.writer.state, waiting)
            self._queue.put_back(drafted.left)
            if not drafted.entries:
                self._answer(drafted)
                return
            sealed = self._decider.seal(self.writer.state, drafted, self._seal)
            if len(sealed.body) > self._batch_bytes_max():
                if not self._queue.halve(waiting, len(sealed.body), self._batch_bytes_max()):
                    return
                continue
            self._last_sealed = sealed.digest
            try:
                await self._journal.append(sealed, self.writer.state.marks.position)
            except JournalFailed as error:
                self._log.warning("an append failed", code=error.code, reason=error.message)
                is_kept = await self._was_appended(sealed, error, waiting)
                if not is_kept:
                    if isinstance(error, PositionTaken):
                        attempts += 1
                        continue
                    fate = "may or may not have committed this" if is_kept is None else self._describe_missing()
                    self._queue.refuse_unwritten(waiting, f"the journal {fate}: {error.message}")
                    return
            else:
                self._merge(drafted.draft, sealed)
            self.writer.count_written(sealed)
            self._answer(drafted)
            return
        self._queue.refuse_unwritten(waiting, "lost the race to other writers on every attempt")

    def _describe_missing(self) -> str:
        """What the error says of a batch that is not in the journal after a failed append."""
        if not self._is_shared:
            return "did not commit the batch"
        # The server of a shared journal may carry out an append after this coordinator has stopped waiting for it.
        return "has not committed this, but still may; retrying with the same Weft-Request-Id is safe"

    def _batch_bytes_max(self) -> int:
        """The largest batch to write. One that no layer takes would be committed and never become available."""
        journal_bytes = self._journal.batch_bytes_max
        return (
            journal_bytes if self.writer.shipping is None else min(journal_bytes, self.writer.shipping.batch_bytes_max)
        )

    async def _was_appended(self, sealed: SealedBatch, error: JournalFailed, waiting: list[Pending]) -> bool | None:
        """Whether the batch of a failed append is in the journal after all; None if the journal cannot be read."""
        try:
            return await self._catch_up(sealed)
        except JournalDamaged:
            self._queue.refuse_unwritten(waiting, f"the journal is damaged: {error.message}")
            raise
        except JournalFailed:
            return None

    async def _catch_up(self, sought: SealedBatch | None = None) -> bool:
        """Merge the journal's new batches into the state; returns whether `sought` is among them."""
        found = False
        while run := await self._journal.read(self.writer.state.marks.position, REPLAY_BATCHES_MAX):
            for sealed in run:
                self._merge(follow(self.writer.state, sealed), sealed)
                self.writer.repeats.remember_batch(sealed.batch)
                found = found or (sought is not None and sealed.digest == sought.digest)
            # Before the next read, which may fail: a writer that remained would append in its successor's term.
            if self.writer.step_down_if_superseded():
                break  # The election reads the rest.
        return found

    async def _check_term(self) -> bool:
        """Read the log for a newer term of another coordinator. Returns False if the journal could not be read."""
        try:
            await self._catch_up()
        except JournalDamaged:
            raise
        except JournalFailed as error:
            self._log.warning("the end of the log could not be read", code=error.code, reason=error.message)
            return False
        return True

    def _merge(self, draft: Draft, sealed: SealedBatch) -> None:
        if self.writer.is_leader and sealed.digest == self._last_sealed:
            self.writer.term = sealed.batch.term  # Changes only after `skip_generations`.
        self.writer.merge(draft, sealed)

    def _answer(self, drafted: Drafted) -> None:
        position = self.writer.state.marks.position
        for pending, outcome in drafted.outcomes:
            answer = outcome if isinstance(outcome, WeftError) else CommandResult(position, outcome)
            if pending.named and isinstance(answer, CommandResult):
                self.writer.repeats.remember(pending.cause, answer)
            self._queue.answer(pending, answer)

    def _refuse_unshipped(self) -> None:
        """Refuse all waiting commands, because no layer has taken the last batches. Callers may try again.

        A repeat of a command that was committed meanwhile gets its answer.
        """
        refused = self._queue.take(len(self._queue))
        error = NoLayer("no data availability layer has accepted the last batches yet, and nothing was done")
        try:
            if self.writer.shipping is not None:
                self.writer.shipping.check()
        except NoLayer as reason:
            error = reason
        for pending in refused:
            if pending.named and (answer := self.writer.repeats.find(pending.cause)) is not None:
                pending.answer(answer)
            else:
                self._queue.refuse(pending, error)
