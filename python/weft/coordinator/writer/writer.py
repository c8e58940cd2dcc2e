"""The writer: owns the state, and takes the commands that change it.

A backend takes the commands from its queue, commits them, and merges the result: `JournalBackend` appends to a journal,
and `ChainBackend` asks the members of a chain. Requests read only the merged state, never a draft.

A writer writes for one term. When it finds a newer term in the log, it decides nothing more and refers its callers to
the newer writer. It follows from then on, and may become the writer again.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Protocol

from weft.coordinator.writer.command_queue import CommandQueue
from weft.coordinator.writer.deciding import Pending
from weft.coordinator.writer.idempotency import CommandResult, RepeatWindow, format_cause
from weft.ledger.core.command_fields import GENERATION_SEEN_MAX
from weft.ledger.core.snapshot import Answered
from weft.ledger.core.state import Draft, State
from weft.ledger.journal.repeated_requests import REPEAT_WINDOW_COUNT
from weft.model.batch import SealedBatch
from weft.model.commands import Command, OpenTerm
from weft.model.errors import (
    NotTheWriter,
    Unavailable,
)
from weft.model.events import Event
from weft.model.ids import Cause, Position, RequestId, Term
from weft.runtime.telemetry import Log, Metrics
from weft.runtime.waiting import shielded

Listener = Callable[[Draft, list[Event]], None]


class Shipping(Protocol):
    """Ships committed batches to the availability layers."""

    @property
    def batch_bytes_max(self) -> int:
        """The largest batch that every layer takes."""

    def check(self) -> None:
        """Raise `NoLayer` if no layer takes writes now."""

    async def has_space(self, within_ms: int) -> bool:
        """Wait for at most `within_ms` until another batch may be committed; returns whether it may."""

    def offer(self, sealed: SealedBatch) -> None:
        """Take a batch to ship, after it was committed and merged."""

    async def reached(self, position: Position) -> None:
        """Wait until a position is available. Raises `NotAvailableYet`."""

    def pause(self) -> None:
        """Stop shipping: another coordinator is the writer now and ships its batches itself."""


class Writer:
    """The state that follows from the log. `submit` works while this coordinator is the writer.

    `term` is the one that this coordinator writes in, and 0 while it follows. Only the backend sets it, reads `queue`,
    and calls `merge`.
    """

    def __init__(self, log: Log, metrics: Metrics, queue: CommandQueue | None = None) -> None:
        self.state = State()
        self.term = Term(0)
        self.queue = CommandQueue(metrics) if queue is None else queue
        self.repeats = RepeatWindow(REPEAT_WINDOW_COUNT)
        self.shipping: Shipping | None = None
        self._log = log
        self._held_back = ""
        self._lease_holds: Callable[[], bool] = lambda: True
        self._takes: Callable[[Command], bool] = lambda _: self.is_leader
        self._listeners: list[Listener] = []
        self._in_flight: dict[str, asyncio.Future[CommandResult]] = {}
        self._batches = metrics.counter("weft_batches_total", "Batches appended to the journal.")
        self._events = metrics.counter("weft_events_total", "Events appended to the journal.")

    @property
    def is_writing(self) -> bool:
        """Whether this coordinator takes commands."""
        return self.is_leader and not self.queue.is_closing

    @property
    def is_leader(self) -> bool:
        """Whether the last term in the log, as far as this coordinator knows it, is its own."""
        return self.term > 0

    @property
    def holds_lease(self) -> bool:
        """Whether this coordinator writes, and no other one can have begun a term meanwhile."""
        return self.is_leader and self._lease_holds()

    @property
    def is_closing(self) -> bool:
        """Whether the process is stopping and takes no more commands."""
        return self.queue.is_closing

    def listen(self, listener: Listener) -> None:
        """Call `listener` after each merged batch, with its draft and its events."""
        self._listeners.append(listener)

    def adopt(self, state: State, answered: Iterable[Answered]) -> None:
        """Start from a snapshot's state instead of an empty one. Call it before anything is replayed."""
        assert self.state.marks.position == 0, "a snapshot is loaded before any batch"
        self.state = state
        for one in answered:
            self.repeats.remember(one.cause, CommandResult(one.position, one.events))

    def answered(self) -> list[Answered]:
        """The remembered answers of named requests that are in the log, for a snapshot."""
        return [
            Answered(cause=cause, position=answer.position, events=answer.events)
            for cause, answer in self.repeats.logged()
            if answer.position <= self.state.marks.position
        ]

    def ship_with(self, shipping: Shipping) -> None:
        """Ship to layers from now on: answers wait until their batch is available, and batches until there is space."""
        self.shipping = shipping

    def lease_with(self, holds: Callable[[], bool]) -> None:
        """Say how the writer knows that it has not been replaced."""
        self._lease_holds = holds

    def accept_with(self, takes: Callable[[Command], bool]) -> None:
        """Say which commands are queued. By default, a follower takes none."""
        self._takes = takes

    async def skip_generations(self, seen: int) -> None:
        """Continue in a new term above a generation that a node has seen, if this log has not reached it.

        This happens when the log was restored from a backup and the clock is behind the terms that it lacks. Nodes
        would ignore every target until the clock has caught up. Raises as `submit` does.
        """
        ledger = self.state.ledger
        if ledger is not None and self.state.generation < seen <= GENERATION_SEEN_MAX:
            command = OpenTerm(writer=ledger.writer, address=ledger.address, above=seen)
            await self.submit(command, internal_cause("generations"))

    async def submit(self, command: Command, cause: Cause) -> CommandResult:
        """Submit a command, and wait until its events are committed, and available if layers are configured.

        Raises `Rejected` if the command was refused, and `Unavailable` if the queue is full or the journal does not
        keep up. After `Unavailable` because of the journal, the command may or may not have been committed; repeating
        the request under its id is safe. `NoLayer` means that nothing has changed. `NotAvailableYet` means that the
        command was committed and still waits for a layer.
        """
        formatted = format_cause(cause, command)
        if self.shipping is None:
            return await self._submit(command, cause, formatted)
        # A repeated request may have been committed already, so it must not fail with `NoLayer`.
        if not (cause.named and self._is_repeat(formatted)):
            self.shipping.check()
        answer = await self._submit(command, cause, formatted)
        # A remembered answer, or one without events, depends on earlier batches, so it waits until those are available.
        await self.shipping.reached(answer.position)
        return answer

    def _is_repeat(self, formatted: str) -> bool:
        return formatted in self._in_flight or self.repeats.find(formatted) is not None

    async def _submit(self, command: Command, cause: Cause, formatted: str) -> CommandResult:
        if self.queue.is_closing:
            raise Unavailable("the coordinator is stopping; try again", reason="stopping")
        if not self._takes(command):
            raise self.refusal()
        if cause.named:
            if (answer := self.repeats.find(formatted)) is not None:
                return answer
            if (first := self._in_flight.get(formatted)) is not None:
                return await shielded(first)
        future: asyncio.Future[CommandResult] = asyncio.get_running_loop().create_future()
        self.queue.put(Pending(command, formatted, cause.named, future, cause.actor))
        if not cause.named:
            return await future
        self._in_flight[formatted] = future
        future.add_done_callback(lambda answered: self._on_answered(formatted, answered))
        return await shielded(future)

    def _on_answered(self, cause: str, answered: "asyncio.Future[CommandResult]") -> None:
        """Forget a finished named command. Reads its exception, since asyncio would warn if the caller has gone."""
        self._in_flight.pop(cause, None)
        if not answered.cancelled():
            answered.exception()

    def close(self) -> None:
        """Take no more commands. The backend stops when the waiting ones are answered."""
        self.queue.close()

    def merge(self, draft: Draft, sealed: SealedBatch) -> None:
        """Apply a committed batch to the state, and tell the listeners."""
        self.state.merge(draft)
        # Another writer ships its own batches. Shipping them here would store them in the primary twice.
        if self.shipping is not None and sealed.batch.term == self.term:
            self.shipping.offer(sealed)
        events = [entry.event for entry in sealed.batch.entries]
        for listener in self._listeners:
            listener(draft, events)

    def count_written(self, sealed: SealedBatch) -> None:
        self._batches.add()
        self._events.add(len(sealed.batch.entries))

    def step_down_if_superseded(self) -> bool:
        """Become a follower if the state has a newer term, and return whether it has."""
        ledger = self.state.ledger
        if not self.is_leader or ledger is None or ledger.term == self.term:
            return False
        self.term = Term(0)
        if self.shipping is not None:
            self.shipping.pause()
        self._log.warning(
            "another coordinator has started a newer term; this one is no longer the writer",
            term=ledger.term,
            writer=ledger.writer,
        )
        return True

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


def internal_cause(what: str) -> Cause:
    """The cause of a command that the coordinator makes itself."""
    return Cause(RequestId(what))
