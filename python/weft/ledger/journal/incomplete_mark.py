"""Marks a shared journal as incomplete while a rebuild fills it.

A partly filled journal looks valid: a coordinator could begin a term in it and lose the rest of the log. So a rebuild
first stores, in place of the note, where the log will end. No coordinator uses the journal until it is that long. If
the rebuild is killed, the mark stays, and the next rebuild from layers continues
(`weft.ledger.availability.resumed_rebuild`). After a complete rebuild the mark has no effect, and the next writer's
note replaces it.
"""

from typing import Final

import msgspec

from weft.ledger.journal.interface import SharedJournal
from weft.model.decoding import UNDECODABLE
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import JournalFailed
from weft.model.ids import Position


class Filling(msgspec.Struct, frozen=True, kw_only=True):
    """A rebuild fills this journal up to this position."""

    filled_until: Position


_decoder: Final = msgspec.msgpack.Decoder(Filling)


async def announce_filling(journal: SharedJournal, until: Position) -> None:
    """Durably records that a rebuild fills the journal up to a position. Raises `JournalFailed`."""
    await journal.note(canonical_bytes(Filling(filled_until=until)))


async def read_filling(journal: SharedJournal) -> Position:
    """The position up to which a rebuild fills the journal; 0 without one. Raises `JournalFailed`."""
    try:
        return _decoder.decode(await journal.last_note()).filled_until
    except UNDECODABLE:
        return Position(0)


async def check_filled(journal: SharedJournal, until: Position, shown: str = "the journal") -> None:
    """Raise `JournalFailed` when a rebuild of the journal is not finished."""
    if until > 0 and (tail := await journal.tail()) < until:
        raise JournalFailed(
            f"{shown} is filled up to position {tail} of {until}: a rebuild is still running, or was interrupted. If "
            "it was interrupted, run `weft ledger rebuild --from layers` again with the same journal, to continue",
            path=shown,
            position=tail,
        )
