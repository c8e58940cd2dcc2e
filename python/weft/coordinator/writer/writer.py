"""The writer: the one task that turns commands into events and appends them to the log.

It takes all waiting commands up to a bound, decides each against a draft of the state, appends the batch at the
expected position, merges the draft, and answers. Commands that arrive during a sync form the next batch, and
`GroupCommit` lets that batch wait for callers that came together before. So the busier the coordinator is, the more
commands share a sync. Only one append runs at a time: deciding thirty commands takes less than a tenth of a
millisecond, so deciding the next batch during a sync would gain nothing. Requests never read a draft.

What if an append is refused? Another writer was faster: drop the draft, read the new batches, decide again. What if it
is unknown whether the append succeeded? Read the log, which shows whether our batch is in it. A refusal may depend on
an event of the same batch, so refusals are answered together with the batch, never before it.

A writer writes for one term. When it finds a newer term in the log, it decides nothing more and refers its callers to
the newer writer. It follows from then on (`weft.coordinator.writer.leader_election`) and may become the writer again.
What if it was stopped for so long that another coordinator may have begun a term? It reads the end of the log before it
answers anything, even a request that changes nothing.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from typing import Final, Protocol

from weft.coordinator.writer.deciding import BatchDecider, Drafted, Pending
from weft.coordinator.writer.group_commit import GroupCommit
from weft.coordinator.writer.idempotency import CommandResult, RepeatWindow, spell_cause
from weft.ledger.core.command_fields import GENERATION_SEEN_MAX
from weft.ledger.core.replay import follow
from weft.ledger.core.snapshot import Answered
from weft.ledger.core.state import Draft, State
from weft.ledger.journal import Journal
from weft.ledger.journal.repeated_requests import REPEAT_WINDOW_COUNT
from weft.model.batch import Batch, SealedBatch, seal
from weft.model.commands import Command, OpenLedger, OpenTerm
from weft.model.constants import REQUEST_MS_MAX, LedgerPolicy
from weft.model.digest_encoding import Digest
from weft.model.errors import (
    BatchTooLarge,
    JournalDamaged,
    JournalFailed,
    NoLayer,
    NotTheWriter,
    PositionTaken,
    Unavailable,
    WeftError,
)
from weft.model.events import Event
from weft.model.ids import Cause, NodeId, Position, RequestId, Term
from weft.runtime.interfaces import Clock, Random
from weft.runtime.telemetry import Log, Metrics
from weft.runtime.waiting import shielded

BATCH_COMMANDS_MAX: Final = 512
"""Commands in one batch. A larger batch would save little per sync, and delay its first command."""
QUEUE_COMMANDS_MAX: Final = 8_192
"""Commands that may wait: about a second of work. Later ones would be answered too late to be useful."""
APPEND_ATTEMPTS_MAX: Final = 4
"""Attempts to append a batch. Each failure means that another writer appended first. Four in a row are no
coincidence."""
REPLAY_BATCHES_MAX: Final = 1_024
"""Batches read at once during a replay, to bound its memory."""

Listener = Callable[[Draft, list[Event]], None]


class Shipping(Protocol):
    """Ships committed batches to the availability layers."""

    @property
    def batch_bytes_max(self) -> int:
        """The largest batch that every layer takes."""

    def check(self) -> None:
        """Raise `NoLayer` if no layer takes writes now."""

    async def has_room(self, within_ms: int) -> bool:
        """Wait for at most `within_ms` until another batch may be committed; returns whether it may."""

    def offer(self, sealed: SealedBatch) -> None:
        """Take a batch to ship, after it was committed and merged."""

    async def reached(self, position: Position) -> None:
        """Wait until a position is available. Raises `NotAvailableYet`."""

    def pause(self) -> None:
        """Stop shipping: another coordinator is the writer now and ships its batches itself."""


class Writer:
    """Writes the log, and owns the state that follows from it.

    First `adopt`, if there is a snapshot. Then `open`; with a journal that others share, `follow` and `begin_term`
    instead (`LeaderElection` calls them). Then `run`, as a task, which ends after `close`. `submit` works while this
    coordinator is the writer.
    """

    def __init__(
        self,
        journal: Journal,
        clock: Clock,
        random: Random,
        silent: Callable[[], frozenset[NodeId]],
        log: Log,
        metrics: Metrics,
        *,
        queue_max: int = QUEUE_COMMANDS_MAX,
        append_ms_max: int = REQUEST_MS_MAX,
        key: str | None = None,
        check_term: Callable[[State], None] = lambda _: None,
        seal: Callable[[Batch], SealedBatch] = seal,
    ) -> None:
        """`key` is the public key of this machine. `check_term` raises if this process must not begin a term.

        `seal` encodes a batch, and signs it if the journal is authenticated.
        """
        self._key, self._check_may_begin = key, check_term
        self._seal = seal
        self.state = State()
        self._journal = journal
        self._log = log
        self._queue: deque[Pending] = deque()
        self._queue_max = queue_max
        self._group_commit = GroupCommit()
        self._append_s_max = append_ms_max / 1_000
        self._wake = asyncio.Event()
        self._shipping: Shipping | None = None
        self._closing = False
        self._term = Term(0)
        self._last_sealed: Digest | None = None
        self._doubted = False
        self._held_back = ""
        self._lease_holds: Callable[[], bool] = _always
        self._listeners: list[Listener] = []
        self._repeats = RepeatWindow(REPEAT_WINDOW_COUNT)
        self._decider = BatchDecider(clock, random, silent, log, self._repeats)
        self._in_flight: dict[str, asyncio.Future[CommandResult]] = {}
        self._batches = metrics.counter("weft_batches_total", "Batches appended to the journal.")
        self._events = metrics.counter("weft_events_total", "Events appended to the journal.")
        self._commands = metrics.counter("weft_commands_total", "Commands decided, by outcome.", ("outcome",))
        metrics.gauge("weft_queue_commands", "Commands waiting for the writer.", lambda: len(self._queue))

    @property
    def is_writing(self) -> bool:
        """Whether this coordinator takes commands."""
        return self.is_leader and not self._closing

    @property
    def is_leader(self) -> bool:
        """Whether the last term in the log, as far as this coordinator knows it, is its own."""
        return self._term > 0

    @property
    def holds_lease(self) -> bool:
        """Whether this coordinator writes, and no other one can have begun a term meanwhile."""
        return self.is_leader and self._lease_holds()

    @property
    def term(self) -> Term:
        """The term this coordinator writes in, 0 while it follows."""
        return self._term

    @property
    def is_closing(self) -> bool:
        """Whether the process is stopping and takes no more commands."""
        return self._closing

    def listen(self, listener: Listener) -> None:
        """Call `listener` after each merged batch, with its draft and its events."""
        self._listeners.append(listener)

    def adopt(self, state: State, answered: Iterable[Answered]) -> None:
        """Start from a snapshot's state instead of an empty one. Call it before anything is replayed."""
        assert self.state.marks.position == 0, "a snapshot is loaded before any batch"
        self.state = state
        for one in answered:
            self._repeats.remember(one.cause, CommandResult(one.position, one.events))

    def answered(self) -> list[Answered]:
        """The remembered answers of named requests that are in the log, for a snapshot."""
        return [
            Answered(cause=cause, position=answer.position, events=answer.events)
            for cause, answer in self._repeats.items()
            if answer.events and answer.position <= self.state.marks.position
        ]

    def ship_with(self, shipping: Shipping) -> None:
        """Ship to layers from now on: answers wait until their batch is available, and batches until there is room."""
        self._shipping = shipping

    async def open(self, writer: str) -> None:
        """Replay the log, then begin a term in it. Raises `JournalFailed` if the log cannot be followed."""
        await self.follow()
        for _ in range(APPEND_ATTEMPTS_MAX):
            if await self.begin_term(writer):
                return
        raise Unavailable("lost the race to other writers on every attempt", reason="journal")

    async def follow(self) -> int:
        """Merge the journal's new batches into the state, while this process does not write; returns how many."""
        before = self.state.marks.position
        await self._catch_up()
        return self.state.marks.position - before

    async def begin_term(
        self,
        writer: str,
        address: str = "",
        lease_holds: "Callable[[], bool] | None" = None,
        *,
        abandoned: tuple[Digest, ...] = (),
    ) -> bool:
        """Begin a term right after the last merged batch. Only while this process does not write.

        `abandoned` names branches of the log that an operator gives up, by their first batches.

        Returns False if another batch was appended first, because then another writer is alive. Raises `JournalFailed`
        if the journal did not take the batch, or cannot say whether it did; trying again is safe.
        """
        assert not self.is_leader, "the writer begins no further term"
        self._check_may_begin(self.state)
        loop = asyncio.get_running_loop()
        drafted = self._decider.decide(
            self.state,
            [
                Pending(command, "open", False, loop.create_future())
                for command in (
                    OpenLedger(policy=LedgerPolicy()),
                    OpenTerm(writer=writer, address=address, abandoned=abandoned, key=self._key),
                )
            ],
        )
        sealed = self._decider.seal(self.state, drafted, self._seal)
        try:
            await self._journal.append(sealed, self.state.marks.position)
        except JournalFailed as error:
            self._log.warning("a term's first append failed", code=error.code, reason=error.message)
            before = self.state.marks.position
            if not await self._catch_up(sealed):
                if not isinstance(error, PositionTaken) and self.state.marks.position == before:
                    raise
                return False
        else:
            self._merge(drafted.draft, sealed)
        self._batches.add()
        self._events.add(len(drafted.entries))
        ledger = self.state.ledger
        assert ledger is not None, "a log that was opened has a ledger"
        if ledger.term != sealed.batch.term:
            return False
        self._lease_holds = lease_holds or _always
        self._term = ledger.term
        return True

    async def skip_generations(self, seen: int) -> None:
        """Continue in a new term above a generation that a node has seen, if this log has not reached it.

        This happens when the log was restored from a backup and the clock is behind the terms that it lacks. Nodes
        would ignore every target until the clock has caught up. Raises as `submit` does.
        """
        ledger = self.state.ledger
        if ledger is not None and self.state.generation < seen <= GENERATION_SEEN_MAX:
            command = OpenTerm(writer=ledger.writer, address=ledger.address, above=seen)
            await self.submit(command, internal_cause("generations"))

    def doubt(self) -> None:
        """Read the end of the log before answering anything else, because another coordinator may have begun a term."""
        self._doubted = True
        self._wake.set()

    async def submit(self, command: Command, cause: Cause) -> CommandResult:
        """Submit a command, and wait until its events are committed, and available if layers are configured.

        Raises `Rejected` if the command was refused, and `Unavailable` if the queue is full or the journal does not
        keep up. After `Unavailable` because of the journal, the command may or may not have been committed; repeating
        the request under its id is safe. `NoLayer` means that nothing has changed. `NotAvailableYet` means that the
        command was committed and still waits for a layer.
        """
        spelled = spell_cause(cause, command)
        if self._shipping is None:
            return await self._submit(command, cause, spelled)
        # A repeated request may have been committed already, so it must not fail with `NoLayer`.
        if not (cause.named and self._is_repeat(spelled)):
            self._shipping.check()
        answer = await self._submit(command, cause, spelled)
        # A remembered answer, or one without events, depends on earlier batches, so it waits until those are available.
        await self._shipping.reached(answer.position)
        return answer

    def _is_repeat(self, spelled: str) -> bool:
        return spelled in self._in_flight or self._repeats.find(spelled) is not None

    async def _submit(self, command: Command, cause: Cause, spelled: str) -> CommandResult:
        if self._closing:
            raise Unavailable("the coordinator is stopping; try again", reason="stopping")
        if not self._takes(command):
            raise self.refusal()
        if cause.named:
            if (answer := self._repeats.find(spelled)) is not None:
                return answer
            if (first := self._in_flight.get(spelled)) is not None:
                return await shielded(first)
        if len(self._queue) >= self._queue_max:
            raise Unavailable(f"{len(self._queue)} commands are already queued; try again", reason="busy")
        future: asyncio.Future[CommandResult] = asyncio.get_running_loop().create_future()
        self._queue.append(Pending(command, spelled, cause.named, future, cause.actor))
        self._wake.set()
        self._group_commit.see(len(self._queue))
        if not cause.named:
            return await future
        self._in_flight[spelled] = future
        future.add_done_callback(lambda answered: self._on_answered(spelled, answered))
        return await shielded(future)

    def _takes(self, command: Command) -> bool:  # noqa: ARG002 - a member of a chain takes some as a follower.
        return self.is_leader

    async def run(self) -> None:
        """Write batches until `close` is called and the queue is empty."""
        loop = asyncio.get_running_loop()
        while self._queue or not self._closing:
            if self._doubted:
                self._doubted = False
                # A follower's log is read by its election. If both read it, each batch would be merged twice.
                if self.is_leader:
                    await self._check_term()
            if not self._queue:
                self._wake.clear()
                await self._wake.wait()
                continue
            if self._shipping is not None and not await self._shipping.has_room(int(self._append_s_max * 1_000)):
                self._refuse_unshipped()
                continue
            await self._group_commit.gather(len(self._queue))
            waiting = [self._queue.popleft() for _ in range(min(len(self._queue), BATCH_COMMANDS_MAX))]
            count, began_s = len(waiting), loop.time()
            await self._in_time(waiting)
            self._group_commit.note(count, loop.time() - began_s)

    def close(self) -> None:
        """Take no more commands. `run` returns when the waiting ones are answered."""
        self._closing = True
        self._wake.set()
        self._group_commit.stop_waiting()

    def _on_answered(self, cause: str, answered: "asyncio.Future[CommandResult]") -> None:
        """Forget a finished named command. Reads its exception, since asyncio would warn if the caller has gone."""
        self._in_flight.pop(cause, None)
        if not answered.cancelled():
            answered.exception()

    async def _in_time(self, waiting: list[Pending]) -> None:
        """Write a batch, and refuse its callers if that takes too long. The write is finished in any case.

        The deadline covers the append, and after a failed one also reading the log. Commands that arrived meanwhile are
        refused too when they have waited for as long.
        """
        writing = asyncio.ensure_future(self._write(waiting))
        try:
            done, _ = await asyncio.wait({writing}, timeout=self._append_s_max)
            if not done:
                self._refuse_all(waiting, "the journal timed out, and may still commit this")
            while not done:
                count = len(self._queue)
                done, _ = await asyncio.wait({writing}, timeout=self._append_s_max)
                if not done:
                    late = [self._queue.popleft() for _ in range(min(count, len(self._queue)))]
                    self._refuse_all(late, "the journal timed out on an earlier batch")
        finally:
            writing.cancel()
        await writing

    async def _write(self, waiting: list[Pending]) -> None:
        """Decide, append, merge and answer. Tries again, a limited number of times, if another writer was faster."""
        attempts = 0
        while attempts < APPEND_ATTEMPTS_MAX:
            if self.is_leader and not self._lease_holds() and not await self._check_term():
                self._refuse_all(waiting, "the journal cannot be read, and another coordinator may have started a term")
                return
            if not self.is_leader:
                self._commands.add(len(waiting), "unavailable")
                for pending in waiting:
                    pending.refuse(self.refusal())
                return
            drafted = self._decider.decide(self.state, waiting)
            self._queue.extendleft(reversed(drafted.left))
            if not drafted.entries:
                self._answer(drafted)
                return
            sealed = self._decider.seal(self.state, drafted, self._seal)
            if len(sealed.body) > self._batch_bytes_max():
                if not self._halve(waiting, len(sealed.body)):
                    return
                continue
            self._last_sealed = sealed.digest
            try:
                await self._journal.append(sealed, self.state.marks.position)
            except JournalFailed as error:
                self._log.warning("an append failed", code=error.code, reason=error.message)
                is_kept = await self._was_appended(sealed, error, waiting)
                if not is_kept:
                    if isinstance(error, PositionTaken):
                        attempts += 1
                        continue
                    fate = "may or may not have committed this" if is_kept is None else self._describe_missing()
                    self._refuse_all(waiting, f"the journal {fate}: {error.message}")
                    return
            else:
                self._merge(drafted.draft, sealed)
            self._batches.add()
            self._events.add(len(drafted.entries))
            self._answer(drafted)
            return
        self._refuse_all(waiting, "lost the race to other writers on every attempt")

    def _describe_missing(self) -> str:
        """What the error says of a batch that is not in the journal after a failed append."""
        if self._lease_holds is _always:
            return "did not commit the batch"
        # The server of a shared journal may carry out an append after this coordinator has stopped waiting for it.
        return "has not committed this, but still may; retrying with the same Weft-Request-Id is safe"

    def _batch_bytes_max(self) -> int:
        """The largest batch to write. One that no layer takes would be committed and never become available."""
        journal_bytes = self._journal.batch_bytes_max
        return journal_bytes if self._shipping is None else min(journal_bytes, self._shipping.batch_bytes_max)

    def _halve(self, waiting: list[Pending], size_bytes: int) -> bool:
        """Put half of the commands of a too large batch back into the queue. Refuses a single one and returns False."""
        limit_bytes = self._batch_bytes_max()
        if len(waiting) == 1:
            error = BatchTooLarge(
                f"this needs {size_bytes} bytes in the log, and the batch limit is {limit_bytes}; split the request",
                size_bytes=size_bytes,
                limit_bytes=limit_bytes,
            )
            self._commands.add(1, "refused")
            waiting[0].refuse(error)
            return False
        half = len(waiting) // 2
        self._queue.extendleft(reversed(waiting[half:]))
        del waiting[half:]
        return True

    async def _was_appended(self, sealed: SealedBatch, error: JournalFailed, waiting: list[Pending]) -> bool | None:
        """Whether the batch of a failed append is in the journal after all; None if the journal cannot be read."""
        try:
            return await self._catch_up(sealed)
        except JournalDamaged:
            self._refuse_all(waiting, f"the journal is damaged: {error.message}")
            raise
        except JournalFailed:
            return None

    async def _catch_up(self, sought: SealedBatch | None = None) -> bool:
        """Merge the journal's new batches into the state; returns whether `sought` is among them."""
        found = False
        while run := await self._journal.read(self.state.marks.position, REPLAY_BATCHES_MAX):
            for sealed in run:
                self._merge(follow(self.state, sealed), sealed)
                self._repeats.remember_batch(sealed.batch)
                found = found or (sought is not None and sealed.digest == sought.digest)
            # Before the next read, which may fail: a writer that remained would append in its successor's term.
            if self._step_down_if_superseded():
                break  # The election reads the rest.
        return found

    def _step_down_if_superseded(self) -> bool:
        ledger = self.state.ledger
        if not self.is_leader or ledger is None or ledger.term == self._term:
            return False
        self._term = Term(0)
        if self._shipping is not None:
            self._shipping.pause()
        self._log.warning(
            "another coordinator has started a newer term; this one is no longer the writer",
            term=ledger.term,
            writer=ledger.writer,
        )
        return True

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
        self.state.merge(draft)
        if self.is_leader and sealed.digest == self._last_sealed:
            self._term = sealed.batch.term  # Changes only after `skip_generations`.
        # Another writer ships its own batches. Shipping them here would store them in the primary twice.
        if self._shipping is not None and sealed.batch.term == self._term:
            self._shipping.offer(sealed)
        events = [entry.event for entry in sealed.batch.entries]
        for listener in self._listeners:
            listener(draft, events)

    def _answer(self, drafted: Drafted) -> None:
        position = self.state.marks.position
        for pending, outcome in drafted.outcomes:
            if isinstance(outcome, WeftError):
                self._commands.add(1, "refused")
                pending.refuse(outcome)
                continue
            self._commands.add(1, "accepted")
            answer = CommandResult(position, outcome)
            if pending.named:
                self._repeats.remember(pending.cause, answer)
            pending.answer(answer)

    def check_lease(self) -> None:
        """Raise `Unavailable` unless this coordinator is certain to be the writer. For answers that need no log."""
        if not self.holds_lease:
            raise Unavailable(
                "this coordinator cannot renew its lease because the journal is not responding, and another one may "
                "now be the writer; try again, or use another coordinator",
                reason="journal",
            )

    def hold_back(self, reason: str) -> bool:
        """Set the reason why this coordinator begins no term, or "" for none; returns whether it has changed."""
        is_new, self._held_back = reason != self._held_back, reason
        return is_new

    def refusal(self) -> NotTheWriter:
        """The error for requests that only the writer answers. It names the writer, or says why there is none."""
        if self._held_back:
            return NotTheWriter(
                f"there is no writer, and this coordinator cannot take over: {self._held_back}", writer=""
            )
        address = self.state.ledger.address if self.state.ledger is not None else ""
        at = f"use the writer, {address}" if address else "there is no writer at the moment; try again"
        return NotTheWriter(f"this coordinator is a follower and does not accept writes; {at}", writer=address)

    def _refuse_all(self, waiting: list[Pending], reason: str) -> None:
        self._commands.add(len(waiting), "unavailable")
        for pending in waiting:
            pending.refuse(Unavailable(f"nothing can be written now: {reason}", reason="journal"))

    def _refuse_unshipped(self) -> None:
        """Refuse all waiting commands, because no layer has taken the last batches. Callers may try again.

        A repeat of a command that was committed meanwhile gets its answer.
        """
        refused, self._queue = self._queue, deque()
        error = NoLayer("no data availability layer has accepted the last batches yet, and nothing was done")
        try:
            if self._shipping is not None:
                self._shipping.check()
        except NoLayer as reason:
            error = reason
        for pending in refused:
            if pending.named and (answer := self._repeats.find(pending.cause)) is not None:
                pending.answer(answer)
                continue
            self._commands.add(1, "unavailable")
            pending.refuse(error)


def _always() -> bool:
    return True


def internal_cause(what: str) -> Cause:
    """The cause of a command that the coordinator makes itself."""
    return Cause(RequestId(what))
