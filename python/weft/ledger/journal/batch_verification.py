"""Verifies consecutive batches read from a journal: their positions, their digests and their parents.

Each stored row has its position, its parent's digest and its own. A changed byte shows in the row's own digest, a
misplaced row in its position, an exchanged row in the next one's parent, and a missing end in the journal's record of
its tail.
"""

from collections.abc import Iterable
from typing import NamedTuple

from weft.model.batch import SealedBatch, unseal
from weft.model.digest_encoding import Digest, log_digest
from weft.model.errors import BatchTooLarge, JournalDamaged, JournalTrimmed, PositionTaken
from weft.model.ids import Position


class StoredBatch(NamedTuple):
    """A row as a journal stores it."""

    position: int
    parent: bytes
    digest: bytes
    body: bytes


def verify_run(rows: Iterable[StoredBatch], after: Position, parent: Digest | None, path: str) -> list[SealedBatch]:
    """The batches of consecutive rows after `after`, whose digest is `parent`. Raises `JournalDamaged`.

    `parent` is None if the journal no longer has that batch. A reader that starts there has its digest from a snapshot,
    and applying the batch checks it.
    """
    run: list[SealedBatch] = []
    for row in rows:
        due = Position(after + len(run) + 1)
        if row.position != due:
            raise damaged(path, due, "is missing")
        digest = log_digest(row.body)
        if digest != row.digest:
            raise damaged(path, due, "does not match its stored digest")
        try:
            sealed = unseal(row.body, due, digest)
        except JournalDamaged as error:
            raise damaged(path, due, f"is not valid there ({error.message})") from error
        parent = Digest(row.parent) if parent is None else parent
        if row.parent != parent or sealed.batch.parent != parent:
            raise damaged(path, due, "does not follow from the batch before it")
        run.append(sealed)
        parent = sealed.digest
    return run


def trimmed(path: str, position: int, oldest: int) -> JournalTrimmed:
    """The error for a position that was trimmed."""
    return JournalTrimmed(
        f"{path} starts at position {oldest}; {position} was deleted after a snapshot",
        path=path,
        position=position,
        oldest=oldest,
    )


def not_empty(path: str, position: int) -> PositionTaken:
    """The error for a journal that should be empty and is not."""
    return PositionTaken(f"{path} is not empty; it is at position {position}", path=path, position=position)


def damaged(path: str, position: int, what: str) -> JournalDamaged:
    """The error for a damaged batch, with its position and the remedy."""
    return JournalDamaged(
        f"the batch at position {position} of {path} {what}; run weft ledger rebuild, or restore it from a backup",
        path=path,
        position=position,
    )


def too_large(path: str, size_bytes: int, limit_bytes: int) -> BatchTooLarge:
    """The error for a batch that exceeds the journal's limit."""
    return BatchTooLarge(
        f"a batch of {size_bytes} bytes exceeds the limit of {path}, {limit_bytes} bytes",
        path=path,
        size_bytes=size_bytes,
        limit_bytes=limit_bytes,
    )
