"""Idempotency: a repeated request gets the answer of the first one, for as long as that answer is remembered.

A caller that lost an answer sends the request again under the same `Weft-Request-Id`. The request's cause is this id
and a digest of the command, so an id that is reused for a different command is not taken for a repeat. The cause is in
the log, so the answers are known again after a restart: if a request was committed and never answered, the next process
answers its repeat.

Known weakness: a caller that repeats its request after the answer was forgotten is treated like any new caller (and
refused, for example, because the node it registered exists already). That would do harm to an array's length, so a
`ResizeArray` names a log position from before its first attempt, and is refused if a later answer may be forgotten.
"""

from collections import OrderedDict
from typing import NamedTuple

from msgspec import structs

from weft.ledger.journal.repeated_requests import MARK, find_answers
from weft.model.batch import Batch
from weft.model.commands import Command, PlanRegion, RequestReceipt, ResizeArray
from weft.model.digest_encoding import canonical_bytes, log_digest
from weft.model.errors import AnswerForgotten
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
    """The answers of the last `count_max` named requests in the log, and of as many that had no events.

    Those without events displace none of the others. So a window that has forgotten an answer of the log stays full,
    also when it is rebuilt from a snapshot or the log.
    """

    def __init__(self, count_max: int) -> None:
        self._logged: OrderedDict[str, CommandResult] = OrderedDict()
        self._unlogged: OrderedDict[str, CommandResult] = OrderedDict()
        self._count_max = count_max

    def find(self, cause: str) -> CommandResult | None:
        """The answer that a cause got, if it is remembered."""
        return self._logged.get(cause) or self._unlogged.get(cause)

    def refuse_if_forgotten(self, command: Command, position: Position) -> None:
        """Raise `AnswerForgotten` if a named command that `find` does not know may be a harmful repeat.

        The log ends at `position`. A caller that has seen a later one saw another log, as before a restore.
        """
        if not isinstance(command, ResizeArray):
            return
        is_full = len(self._logged) >= self._count_max
        complete_after = next(iter(self._logged.values())).position if is_full else 0
        if not complete_after <= command.seen_position <= position:
            raise AnswerForgotten(
                f"the coordinator cannot tell whether it has done this since log position {command.seen_position}; "
                f"if no earlier attempt can have arrived, send it again with seen_position {position}",
                position=position,
            )

    def logged(self) -> list[tuple[str, CommandResult]]:
        """The remembered causes that are in the log, with their answers, oldest first."""
        return list(self._logged.items())

    def remember(self, cause: str, answer: CommandResult) -> None:
        """Remember an answer, and forget the oldest of its kind if there are too many."""
        answers = self._logged if answer.events else self._unlogged
        answers[cause] = answer
        if len(answers) > self._count_max:
            answers.popitem(last=False)

    def remember_batch(self, batch: Batch) -> None:
        """Remember the answers of the named requests in a batch that was read from the log."""
        for answered in find_answers(batch):
            self.remember(answered.cause, CommandResult(answered.position, answered.events))
