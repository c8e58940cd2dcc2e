"""Decides a batch: turns waiting commands into events, and seals these for the journal.

Each command is decided on a draft of the state that has the events of the commands before it. Nothing here changes the
state itself, so a batch that the journal does not take is simply dropped.
"""

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from weft.coordinator.writer.idempotency import CommandResult, RepeatWindow
from weft.ledger.core.decision_context import RNG_BYTES, DecisionContext
from weft.ledger.core.dispatch import NEEDS_SILENT_NODES, apply, decide
from weft.ledger.core.replay import close_batch
from weft.ledger.core.state import Draft, State
from weft.model.batch import Batch, Entry, SealedBatch
from weft.model.commands import Command
from weft.model.errors import Internal, WeftError
from weft.model.events import Event
from weft.model.ids import NodeId, Position
from weft.runtime.interfaces import Clock, Random
from weft.runtime.telemetry import Log

BATCH_EVENTS_MAX: Final = 16_384
"""A batch with this many events takes no further command, so that it stays within a few MiB."""

PUBLISHER: Final = "coordinator"
"""The publisher that the events' sequence numbers belong to. All coordinators of a cluster use the same one."""


class Pending:
    """A command that waits for its batch."""

    __slots__ = ("actor", "cause", "command", "future", "named")

    def __init__(
        self,
        command: Command,
        cause: str,
        named: bool,
        future: "asyncio.Future[CommandResult]",
        actor: str | None = None,
    ) -> None:
        self.actor = actor
        self.command = command
        self.cause = cause
        self.named = named
        self.future = future

    def answer(self, answer: CommandResult) -> None:
        """Answer the caller, if it still waits."""
        if not self.future.done():
            self.future.set_result(answer)

    def refuse(self, error: WeftError) -> None:
        """Raise the error at the caller, if it still waits."""
        if not self.future.done():
            self.future.set_exception(error)


class Drafted(NamedTuple):
    """A batch that is decided and not appended yet. `left` are commands that did not fit into it."""

    draft: Draft
    entries: list[Entry]
    outcomes: list[tuple[Pending, tuple[Event, ...] | WeftError]]
    left: list[Pending]


class BatchDecider:
    """Decides batches for one writer. `repeats` has the answers of earlier requests."""

    def __init__(
        self, clock: Clock, random: Random, silent: Callable[[], frozenset[NodeId]], log: Log, repeats: RepeatWindow
    ) -> None:
        self._clock = clock
        self._random = random
        self._silent = silent
        self._log = log
        self._repeats = repeats

    def decide(self, state: State, waiting: list[Pending]) -> Drafted:
        """Decide the commands in order. Those that no longer fit into the batch are taken out of `waiting`."""
        now_ms = self._clock.now_ms()
        draft = Draft(state)
        silent = (
            self._silent() if any(type(pending.command) in NEEDS_SILENT_NODES for pending in waiting) else frozenset()
        )
        sequence = state.publishers.get(PUBLISHER) or 0
        drafted = Drafted(draft, [], [], [])
        decided: dict[str, tuple[Event, ...]] = {}
        for index, pending in enumerate(waiting):
            if len(drafted.entries) >= BATCH_EVENTS_MAX:
                drafted.left.extend(waiting[index:])
                del waiting[index:]
                break
            if pending.named and (answer := self._repeats.find(pending.cause)) is not None:
                pending.answer(answer)
                continue
            # A command whose caller has timed out may be put back into the queue, where it meets its repeat.
            if pending.cause in decided:
                drafted.outcomes.append((pending, decided[pending.cause]))
                continue
            moment = DecisionContext(
                now_ms=now_ms, rng=self._random.draw(RNG_BYTES), silent=silent, actor=pending.actor
            )
            try:
                if pending.named:
                    self._repeats.refuse_if_forgotten(pending.command, state.marks.position)
                events = decide(draft, pending.command, moment)
            except WeftError as error:
                drafted.outcomes.append((pending, error))
                continue
            except Exception as error:
                # Deciding changes nothing, so a bug in it fails only this command and does not damage the log.
                self._log.error(
                    "internal error while deciding a command", error, command=type(pending.command).__name__
                )
                drafted.outcomes.append((pending, Internal("internal error in the coordinator; see its log")))
                continue
            for event in events:
                apply(draft, event)
                sequence += 1
                drafted.entries.append(Entry(sequence=sequence, cause=pending.cause, event=event, actor=pending.actor))
            drafted.outcomes.append((pending, events))
            if pending.named:
                decided[pending.cause] = events
        return drafted

    def seal(self, state: State, drafted: Drafted, encode: Callable[[Batch], SealedBatch]) -> SealedBatch:
        """Make the batch that follows a state. Afterwards the draft has the state that follows from the batch."""
        ledger, marks = drafted.draft.ledger, state.marks
        assert ledger is not None, "the first batch opens the ledger"
        batch = Batch(
            cluster_id=ledger.cluster_id,
            term=ledger.term,
            publisher=PUBLISHER,
            position=Position(marks.position + 1),
            parent=marks.log_digest,
            at_ms=self._clock.now_ms(),
            entries=tuple(drafted.entries),
        )
        sealed = encode(batch)
        close_batch(drafted.draft, sealed)
        return sealed
