"""The interface of a journal.

A journal stores batches at positions 1, 2, 3 and so on, without a gap. If the answer to an append is lost, the writer
reads the tail: the position shows whether its batch was stored. If an append arrives twice, the second expects a
position that is no longer the tail, and is refused.

A shared journal serves several coordinators: one writes, the others follow. Followers `wait` for new batches and read
the writer's *pulse*, a heartbeat stored beside the log. Only the newest pulse is kept, and no sync waits for it. A
missing pulse does not end a term. Only appending to the log decides who writes.

A shared journal also stores one note beside the log, which outlives its writer: how far the primary layer has the log.
If the note is lost or old, the next writer looks up more batches and puts a few again. During a rebuild, the note says
that the journal is being filled (`weft.ledger.journal.incomplete_mark`).

A new kind of journal also needs an entry in `JournalKind` and `parse_journal` (`weft.model.journal_address`) and in
`weft.ledger.journal.opening`.
"""

from collections.abc import Sequence
from typing import Final, Protocol, runtime_checkable

from weft.model.batch import SealedBatch
from weft.model.constants import MIB, REQUEST_MS_MAX
from weft.model.digest_encoding import Digest
from weft.model.ids import Position

BATCH_BYTES_MAX: Final = 64 * MIB
"""The largest batch for any journal backend. A backend may allow less."""
JOURNAL_APPEND_MS_MAX: Final = 4_000
"""For one append."""
assert JOURNAL_APPEND_MS_MAX < REQUEST_MS_MAX, "an append ends before the request that waits for it"
JOURNAL_READ_BYTES_MAX: Final = 4 * MIB
"""The most that one read from a backend returns, except a single larger batch. Decoded events take ten times that."""
JOURNAL_CONNECT_MS_MAX: Final = 10_000
"""For reaching a server at the start: enough for one that was just started to elect a leader and listen."""


class Journal(Protocol):
    """Stores batches and gives each its position. One suite in tests/conformance checks every implementation."""

    @property
    def batch_bytes_max(self) -> int:
        """The largest accepted batch. A larger one raises `BatchTooLarge` before anything is sent."""

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Store a batch after `expected_position`, durably, before it returns.

        Raises `PositionTaken` if that is not the tail; nothing was stored then. After any other `JournalFailed` the
        batch may or may not be stored; reading the tail shows which.
        """

    async def read(self, after: Position, count_max: int) -> Sequence[SealedBatch]:
        """At most `count_max` batches after a position, in order, each verified against the one before it.

        Raises `JournalDamaged`, naming the first wrong or missing position, and `JournalTrimmed` when these batches
        were deleted.
        """

    async def oldest(self) -> Position:
        """The position of the oldest batch that is still stored, 0 when there is none."""

    async def tail(self) -> Position:
        """The position of the last batch, 0 when there is none."""

    async def trim(self, before: Position) -> None:
        """Delete every batch before a position. The batch at the position stays, and so does the tail."""

    async def begin(self, after: Position, digest: Digest) -> None:
        """Make an empty journal start after a position whose batch has this digest, for a rebuild from a snapshot.

        Raises `PositionTaken` when it is not empty.
        """

    async def close(self) -> None:
        """Close files and connections."""


@runtime_checkable
class ProbedJournal(Protocol):
    """A journal whose storage can refuse appends while it still answers reads."""

    async def probe(self) -> None:
        """Raise `JournalFailed` if a small append would fail now. The log stays as it is."""


class SharedJournal(Journal, Protocol):
    """A journal that several coordinators share."""

    async def wait(self, after: Position, ms_max: int) -> None:
        """Return when there may be a batch after a position, or after the timeout. Only reading shows the truth."""

    async def pulse(self, sign: bytes) -> None:
        """Replace the writer's heartbeat. Raises `JournalFailed`."""

    async def last_pulse(self) -> bytes:
        """The writer's last heartbeat, empty when there is none. Raises `JournalFailed`."""

    async def note(self, text: bytes) -> None:
        """Store a note for the next writer durably, in place of the last one. Raises `JournalFailed`."""

    async def last_note(self) -> bytes:
        """The last note, empty when there is none. Raises `JournalFailed`."""
