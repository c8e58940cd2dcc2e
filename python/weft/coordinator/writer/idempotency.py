"""Idempotency: a repeated request gets the answer of the first one, for as long as that answer is remembered.

A caller that lost an answer sends the request again under the same `Weft-Request-Id`. The request's cause is this id
and a digest of the command, so an id that is reused for a different command is not taken for a repeat. The cause is in
the log, so the answers are known again after a restart: if a request was committed and never answered, the next process
answers its repeat.

Known weakness: a caller that repeats its request after the answer was forgotten is refused like any new caller (for
example because the node it registered exists already). An append is not refused: it takes its rows again, and the
first ones stay zero.
"""

from collections import OrderedDict
from typing import NamedTuple

from msgspec import structs

from weft.ledger.journal.repeated_requests import MARK, find_answers
from weft.model.batch import Batch
from weft.model.commands import Command, PlanRegion, RequestReceipt
from weft.model.digest_encoding import canonical_bytes, log_digest
from weft.model.events import Event
from weft.model.ids import Cause, Position

_DIGITS = 16


class CommandResult(NamedTuple):
    """The outcome of a command: its events, and their position in the log."""

    position: Position
    events: tuple[Event, ...]


def format_cause(cause: Cause, command: Command) -> str:
    """Format the cause for the log."""
    if not cause.named:
        return cause.request_id
    return f"{cause.request_id}{MARK}{log_digest(canonical_bytes(_as_requested(command))).hex()[:_DIGITS]}"


def _as_requested(command: Command) -> Command:
    """The command without the coordinator's own observations, which may have changed when a request is repeated."""
    if isinstance(command, PlanRegion):
        return structs.replace(command, cut_off=frozenset(), avoided=frozenset())
    if isinstance(command, RequestReceipt):
        return structs.replace(command, nodes=())
    return command


class RepeatWindow:
    """The answers of the last `count_max` named requests, oldest first."""

    def __init__(self, count_max: int) -> None:
        self._answers: OrderedDict[str, CommandResult] = OrderedDict()
        self._count_max = count_max

    def find(self, cause: str) -> CommandResult | None:
        """The answer that a cause got, if it is remembered."""
        return self._answers.get(cause)

    def items(self) -> list[tuple[str, CommandResult]]:
        """All remembered causes with their answers, oldest first."""
        return list(self._answers.items())

    def remember(self, cause: str, answer: CommandResult) -> None:
        """Remember an answer, and forget the oldest if there are too many."""
        self._answers[cause] = answer
        if len(self._answers) > self._count_max:
            self._answers.popitem(last=False)

    def remember_batch(self, batch: Batch) -> None:
        """Remember the answers of the named requests in a batch that was read from the log."""
        for answered in find_answers(batch):
            self.remember(answered.cause, CommandResult(answered.position, answered.events))
