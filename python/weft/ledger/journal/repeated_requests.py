"""Finds the answers of named requests in the log.

A caller may name its request with a `Weft-Request-Id` and repeat it after a lost answer. The cause of the request's
events is this id, a mark, and a digest of the command. So a rebuild, which only reads the log, also knows the
answers of such requests.
"""

from typing import Final

from weft.ledger.core.snapshot import Answered
from weft.model.batch import Batch
from weft.model.events import Event

REPEAT_WINDOW_COUNT: Final = 8_192
"""Answers remembered for repeated requests: minutes' worth, but only seconds' while many workers append.

A window with fewer answers counts as one that has forgotten none, so a greater number needs a migration of snapshots.
"""

MARK: Final = "~"
"""Separates the id of a named request from the digest of its command. Other causes do not contain it."""


def find_answers(batch: Batch) -> list[Answered]:
    """The answers of the named requests in a batch, in the order of the log."""
    events: dict[str, list[Event]] = {}
    for entry in batch.entries:
        if MARK in entry.cause:
            events.setdefault(entry.cause, []).append(entry.event)
    return [Answered(cause=cause, position=batch.position, events=tuple(caused)) for cause, caused in events.items()]
