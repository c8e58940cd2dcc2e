"""Checks that a journal has everything that this disk knows to be acknowledged, after a rebuild and before a start.

A journal that was restored from an old copy, or rebuilt from too few layers, looks complete. A coordinator that
continued it would write other batches at positions that layers already have, and the log would fork. The cursors say
how far the log went, so such a journal is refused unless an operator gives up what is missing. A power cut may lose the
last moves of the cursors, and then the check notices fewer batches.
"""

from pathlib import Path
from typing import Final

from weft.ledger.availability.anchor import ANCHOR_NOTE
from weft.ledger.availability.cursors import Cursors
from weft.ledger.availability.notes import FILE_NAME, Notes
from weft.ledger.core.state import State
from weft.ledger.journal import Journal
from weft.model.errors import JournalDamaged, JournalFailed, Misconfigured
from weft.model.ids import Position
from weft.model.signing_keys import SigningKey, parse_public_key
from weft.runtime.closing import closing

_PUBLISHER: Final = "publisher"
"""The note with the public key, in hex, with which the shipped log was signed."""


async def check_journal(notes: Notes, cursors: Cursors, tail: Position, key: SigningKey) -> None:
    """Check that a journal with this tail may be continued with this key.

    Raises `JournalDamaged`, `Misconfigured`, `PendingFailed`.
    """
    known = max(cursors.acknowledged, cursors.available)
    if known > tail:
        raise JournalDamaged(
            f"the journal ends at position {tail}, but layers have batches up to {known}, according to {notes.path}: "
            "the journal is an older copy or lost. Restore it, or run: weft ledger rebuild --from layers",
            position=tail + 1,
        )
    if not notes.get(_PUBLISHER):
        await notes.put({_PUBLISHER: key.public.hex()})
    elif (publisher := parse_public_key(notes.get(_PUBLISHER))) is None:
        raise notes.damaged(f"the note {_PUBLISHER!r} is no key")
    elif publisher not in key.lineage:
        raise Misconfigured(
            "this data directory's log was shipped with a different secret, and continuing with this one would "
            "prevent a rebuild; set WEFT_SECRET to the previous one, or choose another data directory",
            variable="WEFT_SECRET",
        )


async def check_rebuilt(
    directory: Path, state: State, journal: Journal | None, key: SigningKey, names: str, *, forced: bool
) -> str:
    """Check a log that was rebuilt from `names`. Without its journal, only the positions are compared.

    Raises `JournalFailed` if it lacks a batch. With `forced`, gives up the old log instead, as `give_up_log` does.
    """
    path = directory / FILE_NAME
    if not path.exists():
        return ""
    async with closing(Notes(directory)) as notes:
        cursors = Cursors(notes)
        is_other = journal is not None and not await cursors.are_of(journal, key)
    # Another cluster's position means nothing here. Its pending batches count, because nothing else mentions them.
    is_ours = state.ledger is not None and cursors.cluster == state.ledger.cluster_id.hex()
    is_pending = cursors.available > cursors.primary
    known, position = max(cursors.acknowledged * is_ours, cursors.available * is_pending), state.marks.position
    if known <= position and not (is_other and is_pending):
        return ""
    if forced:
        return await give_up_log(directory)
    if known > position:
        raise JournalFailed(
            f"{path} records acknowledged batches up to position {known}, but {names} has the log only up to "
            f"{position}; nothing was changed. Rebuild from the fallbacks as well (--from layers), or discard the "
            "missing batches with --force",
            path=str(path),
            position=position + 1,
        )
    raise JournalFailed(
        f"{path} records an acknowledged batch at position {cursors.available} that is not in the log from {names}; "
        "nothing was changed. Rebuild from the layers that have it, or discard it with --force",
        path=str(path),
    )


async def give_up_log(directory: Path) -> str:
    """Remove what this disk records about its log. Returns the path of a copy, or an empty text if there was nothing.

    Posted blobs stay pending, because they belong to no log.
    """
    if not (directory / FILE_NAME).exists():
        return ""
    async with closing(Notes(directory)) as notes:
        copy = await notes.keep_copy()
        await Cursors(notes).forget(_PUBLISHER, ANCHOR_NOTE)
        return copy
