"""Remembers on the coordinator's disk how far a shared journal has acknowledged the log.

A database may come back without its last transactions: a standby that was behind was promoted, or a backup restored.
Such a journal looks complete. Therefore each coordinator notes the last batch that it has seen there, before it answers
a request. It refuses a journal that ends earlier, or has another batch at that position. It is the same note that an
SQLite journal has beside its file (`weft.ledger.journal.tail_note`), one for each journal by its name.

What if the log was emptied on purpose? `weft ledger begin` and a forced rebuild forget the note.
"""

from pathlib import Path

from weft.ledger.journal.interface import Journal
from weft.ledger.journal.tail_note import Tail, TailNote, read_tail
from weft.model.digest_encoding import Digest
from weft.model.errors import JournalDamaged, JournalFailed
from weft.model.ids import Position
from weft.model.journal_address import JournalLocation


class AcknowledgedTail:
    """The note about one shared journal, in the data directory."""

    def __init__(self, directory: Path, location: JournalLocation) -> None:
        self._path = directory / f"{location.kind.value}-{location.name}.tail"
        self._shown = location.shown
        self._note: TailNote | None = None
        self._last = Position(0)

    async def check(self, journal: Journal) -> None:
        """Check that the journal has the last acknowledged batch. Raises `JournalDamaged`."""
        try:
            noted = read_tail(self._path)
        except OSError as error:
            raise JournalFailed(f"cannot read {self._path}: {error.strerror}", path=str(self._path)) from error
        if noted is None or noted.position == 0:
            return
        self._last = noted.position
        tail = await journal.tail()
        if noted.position <= tail:
            if await journal.oldest() in range(1, noted.position + 1):
                (held,) = await journal.read(Position(noted.position - 1), 1)
                if held.digest != noted.digest:
                    raise self._lost(f"has a different batch at position {noted.position}", noted, tail)
            return
        raise self._lost(f"ends at position {tail}", noted, tail)

    def record(self, position: Position, digest: Digest) -> None:
        """Note the last batch that was read or appended; a replay of earlier ones changes nothing.

        Raises `JournalFailed`.
        """
        if position <= self._last:
            return
        tail, self._last = Tail(position, digest), position
        try:
            if self._note is None:
                self._note = TailNote(self._path)
                self._note.reset(tail)
            else:
                self._note.write(tail)
        except OSError as error:
            raise JournalFailed(f"cannot write {self._path}: {error.strerror}", path=str(self._path)) from error

    def forget(self) -> None:
        """Remove the note, because an operator gives up what is missing."""
        self._path.unlink(missing_ok=True)

    def close(self) -> None:
        """Sync and close the file."""
        if self._note is not None:
            self._note.close()
            self._note = None

    def _lost(self, what: str, noted: Tail, tail: Position) -> JournalDamaged:
        return JournalDamaged(
            f"{self._shown} {what}, but batches up to position {noted.position} were acknowledged, according to "
            f"{self._path}. A lagging standby may have been promoted, or an older copy restored. Bring back the "
            "server that has them, or start when the data availability layers are reachable, to catch up from them. To "
            "discard the missing batches: weft ledger rebuild --from journal --force",
            path=self._shown,
            position=min(noted.position, tail + 1),
        )
