"""The default journal: one SQLite file, used by one process, written by one thread.

In WAL mode with `synchronous=FULL`, a commit returns when the data is on disk, and readers of the file never block it.
Each batch is one row, so all its commands share one sync. With single events SQLite makes 4.5 thousand a second
durable, in batches 85 thousand.

The `tail` table is written in the same transaction as the batch, so missing rows at the end are noticed. A damaged or
truncated write-ahead log reverts this table together with the rows. The tail note beside the file
(`weft.ledger.journal.tail_note`) detects that, and also an empty file or an older copy.
"""

import asyncio
import contextlib
import errno
import logging
import sqlite3
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from weft.ledger.journal.batch_verification import StoredBatch, damaged, not_empty, too_large, trimmed, verify_run
from weft.ledger.journal.interface import BATCH_BYTES_MAX, JOURNAL_READ_BYTES_MAX
from weft.ledger.journal.lock import ProcessLock
from weft.ledger.journal.sqlite_repair import was_cut_by_copying
from weft.ledger.journal.tail_note import Tail, TailNote, read_tail
from weft.model.batch import SealedBatch
from weft.model.digest_encoding import NO_DIGEST, Digest
from weft.model.errors import JournalDamaged, JournalFailed, PositionTaken
from weft.model.ids import Position
from weft.model.remedy import with_remedy
from weft.runtime.durable_sqlite import SQLITE_ERRORS, opening

_log = logging.getLogger(__name__)

FILE_NAME: Final = "journal.sqlite"
TAIL_NOTE: Final = f"{FILE_NAME}.tail"
UNFINISHED: Final = "rebuilding"
"""The directory beside the journal in which another one is rebuilt. The old one is not opened meanwhile."""
SCHEMA_VERSION: Final = 2
_SCHEMA: Final = """
BEGIN IMMEDIATE;
CREATE TABLE batches (
    position INTEGER PRIMARY KEY,
    parent BLOB NOT NULL,
    digest BLOB NOT NULL,
    body BLOB NOT NULL
);
CREATE TABLE tail (only_row INTEGER PRIMARY KEY CHECK (only_row = 0), position INTEGER NOT NULL, digest BLOB NOT NULL);
INSERT INTO tail VALUES (0, 0, zeroblob(32));
PRAGMA user_version = 1;
COMMIT;
"""
_BEGINNING: Final = """
BEGIN IMMEDIATE;
ALTER TABLE tail ADD COLUMN first INTEGER NOT NULL DEFAULT 1;
PRAGMA user_version = 2;
COMMIT;
"""
"""A journal may begin after position 1: batches before `first` were trimmed and do not count as missing."""
_NOTE_TAIL: Final = """
CREATE TEMP TRIGGER note_tail AFTER INSERT ON main.batches BEGIN
    UPDATE tail SET position = NEW.position, digest = NEW.digest;
END
"""
_APPEND: Final = "INSERT INTO batches SELECT ?, ?, ?, ? WHERE EXISTS (SELECT 1 FROM tail WHERE position = ?)"
"""The whole transaction in one statement. Each statement makes this thread acquire the interpreter's lock again, which
costs more than the statement itself while the event loop is busy.
"""

_MAGIC: Final = b"SQLite format 3\0"
_HEADER: Final = struct.Struct(">16s44xI4xI")
"""The beginning of an SQLite file, with its `user_version` and its `application_id`."""
_ENCRYPTED: Final = int.from_bytes(b"WTLS")
"""The `application_id` while the cluster is encrypted. Otherwise it is 0, as in all journals of 0.5.0."""
_NOTHING: Final = Tail(Position(0), NO_DIGEST)
_ERRNOS: Final = {
    sqlite3.SQLITE_FULL: errno.ENOSPC,
    sqlite3.SQLITE_IOERR_SHMSIZE: errno.ENOSPC,
    sqlite3.SQLITE_READONLY: errno.EROFS,
    sqlite3.SQLITE_IOERR: errno.EIO,
    sqlite3.SQLITE_PERM: errno.EACCES,
    sqlite3.SQLITE_CANTOPEN: errno.EACCES,
}
"""The state of the disk behind an SQLite error, for the advice in the message."""
_DAMAGED: Final = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


class SqliteJournal:
    """A journal in `directory`. Only this object's thread accesses the file."""

    batch_bytes_max = BATCH_BYTES_MAX

    def __init__(self, directory: Path) -> None:
        """Open or create the journal. Raises `JournalLocked` if another process has it, otherwise `JournalFailed`."""
        self.path = directory / FILE_NAME
        self._lock = ProcessLock.take(directory / f"{FILE_NAME}.lock")
        if (directory / UNFINISHED).exists():
            self._lock.close()
            raise JournalFailed(
                f"a rebuild of {self.path} was not finished; run weft ledger rebuild again",
                path=str(self.path),
            )
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="journal")
        try:
            self._check_tail(directory / TAIL_NOTE)
            self._connection = self._thread.submit(self._open).result()
            self._note = self._open_note(directory / TAIL_NOTE)
        except BaseException:
            self._thread.shutdown()
            self._lock.close()
            raise

    async def append(self, sealed: SealedBatch, expected_position: Position) -> None:
        """Append a batch after `expected_position`; it is on disk when this returns."""
        if len(sealed.body) > self.batch_bytes_max:
            raise too_large(str(self.path), len(sealed.body), self.batch_bytes_max)
        await self._run(lambda: self._append(sealed, expected_position))

    async def read(self, after: Position, count_max: int) -> Sequence[SealedBatch]:
        return await self._run(lambda: self._read(after, count_max))

    async def oldest(self) -> Position:
        """The position of the oldest batch."""
        return await self._run(self._oldest)

    async def tail(self) -> Position:
        """The position of the last batch."""
        return await self._run(lambda: self._read_tail().position)

    async def trim(self, before: Position) -> None:
        """Delete every batch before a position. The file keeps its size, and later batches reuse the space."""
        await self._run(lambda: self._trim(before))

    async def truncate(self, after: Position, digest: Digest) -> None:
        """Delete every batch after the one with this position and digest. Only for a chain, which has them all."""
        await self._run(lambda: self._truncate(after, digest))

    async def begin(self, after: Position, digest: Digest) -> None:
        """Make an empty journal start after a position."""
        await self._run(lambda: self._begin(after, digest))

    async def probe(self) -> None:
        """Commit a transaction that writes as many pages as a small append, and leaves no row."""
        await self._run(self._probe)

    async def checkpoint(self) -> None:
        """Move the write-ahead log into the database, which then is complete without it. Raises `JournalFailed`.

        Closing does the same, but does not say if it failed.
        """
        await self._run(self._checkpoint)

    async def mark(self, *, is_encrypted: bool) -> None:
        """Record whether the cluster is encrypted, for `is_marked_encrypted`. Raises `JournalFailed`."""
        await self._run(lambda: self._mark(_ENCRYPTED if is_encrypted else 0))

    async def close(self) -> None:
        """Finish running work, close the file and release the lock."""
        await self._run(self._connection.close)
        self._thread.shutdown()
        self._note.close()
        self._lock.close()

    async def _run[Result](self, work: Callable[[], Result]) -> Result:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _open(self) -> sqlite3.Connection:
        with self._failing("open"), opening(self.path, in_one_thread=True) as connection:
            (version,) = connection.execute("PRAGMA user_version").fetchone()
            if version == 0:
                connection.executescript(_SCHEMA)
            if version in (0, 1):
                connection.executescript(_BEGINNING)
            connection.execute(_NOTE_TAIL)
            if version > SCHEMA_VERSION:
                raise _too_new(self.path, version)
        return connection

    def _check_tail(self, path: Path) -> None:
        """Refuse a journal that ends before its tail note. Only reads, so that a damaged log stays unchanged."""
        try:
            noted = read_tail(path)
        except OSError as error:
            raise JournalFailed(f"cannot read {path}: {error.strerror}", path=str(path)) from error
        if noted is None or noted.position == 0:
            return
        try:
            held = _peek(self.path, noted.position)
        except SQLITE_ERRORS:
            # The regular opening reports this error.
            return
        if held is None or held == noted:
            return
        if held.position < noted.position and was_cut_by_copying(self.path, path):
            _log.warning(
                "%s was copied while being written: it ends at position %d, and the original continued to %d",
                *(self.path, held.position, noted.position),
            )
            return
        what = (
            f"ends at position {held.position}"
            if held.position < noted.position
            else f"has a different batch at position {noted.position}"
        )
        raise JournalDamaged(
            f"{self.path} {what}, but batches up to position {noted.position} were acknowledged, according to "
            f"{path.name}: the journal is truncated, an older copy, or lost. If layers are configured, they have the "
            "rest: weft ledger rebuild --from layers. Without layers, repair what this disk still has: weft ledger "
            "rebuild --from journal",
            path=str(self.path),
            position=min(held.position + 1, noted.position),
        )

    def _open_note(self, path: Path) -> TailNote:
        """Open the tail note and write the current tail to it."""
        try:
            tail = self._thread.submit(self._read_tail).result()
            note = TailNote(path)
            note.reset(tail)
        except JournalFailed:
            self._thread.submit(self._connection.close).result()
            raise
        except OSError as error:
            self._thread.submit(self._connection.close).result()
            raise self._not_noted(error) from error
        return note

    def _not_noted(self, error: OSError) -> JournalFailed:
        path = self.path.with_name(TAIL_NOTE)
        return JournalFailed(with_remedy(f"cannot write {path}: {error.strerror}", error.errno), path=str(path))

    def _append(self, sealed: SealedBatch, expected_position: Position) -> None:
        batch = sealed.batch
        with self._failing("append to"):
            kept = self._connection.execute(
                _APPEND, (batch.position, batch.parent, sealed.digest, sealed.body, expected_position)
            )
            if kept.rowcount != 1:
                position, _ = self._tail()
                raise PositionTaken(
                    f"the tail of {self.path} is at {position}, not at {expected_position}",
                    path=str(self.path),
                    position=position,
                )
        try:
            self._note.write(Tail(batch.position, sealed.digest))
        except OSError as error:
            # The batch is in the journal. After a failure the writer reads the tail, and finds it.
            raise self._not_noted(error) from error

    def _read(self, after: Position, count_max: int) -> list[SealedBatch]:
        path = str(self.path)
        try:
            first = self._first()
            if after + 1 < first:
                raise trimmed(path, after + 1, first)
            parent = self._digest_at(after, first)
            found = self._connection.execute(
                "SELECT position, parent, digest, body FROM batches WHERE position > ? ORDER BY position LIMIT ?",
                (after, count_max),
            )
            rows, is_cut = _first_rows(map(StoredBatch._make, found), path)
            tail, tail_digest = self._tail()
        except SQLITE_ERRORS as error:
            raise JournalDamaged(
                f"{path} cannot be read after position {after}: {error}; restore it from a backup",
                path=path,
                position=after + 1,
            ) from error
        run = verify_run(rows, after, parent, path)
        reached = after + len(run)
        if reached < tail and len(run) < count_max and not is_cut:
            raise damaged(path, reached + 1, "is missing")
        if reached > tail or (reached == tail and run and run[-1].digest != tail_digest):
            raise damaged(path, reached, "is not the last one that the journal recorded")
        return run

    def _trim(self, before: Position) -> None:
        with self._failing("trim"), self._connection as connection:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute("UPDATE tail SET first = max(first, min(?, position))", (before,))
            connection.execute("DELETE FROM batches WHERE position < (SELECT first FROM tail)")

    def _probe(self) -> None:
        with self._failing("write to"), self._connection as connection:
            connection.execute("BEGIN IMMEDIATE")
            tail = self._tail()
            connection.execute("INSERT INTO batches VALUES (0, x'', x'', zeroblob(4096))")
            connection.execute("DELETE FROM batches WHERE position = 0")
            connection.execute("UPDATE tail SET position = ?, digest = ?", (tail.position, tail.digest))

    def _truncate(self, after: Position, digest: Digest) -> None:
        try:
            self._note.reset(Tail(after, digest))  # First, because the note must never be ahead of the file.
        except OSError as error:
            raise self._not_noted(error) from error
        with self._failing("truncate"), self._connection as connection:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute("DELETE FROM batches WHERE position > ?", (after,))
            connection.execute("UPDATE tail SET position = ?, digest = ?", (after, digest))

    def _checkpoint(self) -> None:
        with self._failing("complete"):
            (is_busy, _, _) = self._connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        if is_busy:
            raise JournalFailed(
                f"cannot complete {self.path}, because another program is reading it; stop that program and try again",
                path=str(self.path),
            )

    def _mark(self, application_id: int) -> None:
        with self._failing("write to"):
            if self._connection.execute("PRAGMA application_id").fetchone() != (application_id,):
                self._connection.execute(f"PRAGMA application_id = {application_id}")
                # The mark is read from the file itself, which works for a damaged journal too.
                self._connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchone()

    def _begin(self, after: Position, digest: Digest) -> None:
        with self._failing("begin"):
            moved = self._connection.execute(
                "UPDATE tail SET first = ?, position = ?, digest = ? WHERE position = 0", (after + 1, after, digest)
            )
        if moved.rowcount != 1:
            raise not_empty(str(self.path), self._tail()[0])
        try:
            self._note.reset(Tail(after, digest))
        except OSError as error:
            raise self._not_noted(error) from error

    @contextlib.contextmanager
    def _failing(self, what: str) -> Iterator[None]:
        try:
            yield
        except SQLITE_ERRORS as error:
            code = getattr(error, "sqlite_errorcode", 0)
            kind = code & 0xFF  # The other bits are its details.
            sentence = with_remedy(f"cannot {what} {self.path}: {error}", _ERRNOS.get(code, _ERRNOS.get(kind)))
            if kind in _DAMAGED:
                sentence += ". If layers are configured, they have the log: weft ledger rebuild"
            raise JournalFailed(sentence, path=str(self.path)) from error

    def _first(self) -> int:
        (first,) = self._connection.execute("SELECT first FROM tail").fetchone() or (1,)
        if not isinstance(first, int):
            raise _damaged_tail(self.path)
        return first

    def _digest_at(self, position: Position, first: int) -> Digest | None:
        if position == 0:
            return NO_DIGEST
        if position < first:
            return None
        row = self._connection.execute("SELECT digest FROM batches WHERE position = ?", (position,)).fetchone()
        if row is None:
            raise damaged(str(self.path), position, "is missing")
        return Digest(row[0])

    def _oldest(self) -> Position:
        with self._failing("read"):
            first, (tail, _) = self._first(), self._tail()
        return Position(first if first <= tail else 0)

    def _read_tail(self) -> Tail:
        with self._failing("read"):
            return self._tail()

    def _tail(self) -> Tail:
        return _tail_in(self._connection, self.path)


def _tail_in(connection: sqlite3.Connection, path: Path) -> Tail:
    """SQLite stores a type with each value, so in a damaged file any column may have any type."""
    match connection.execute("SELECT position, digest FROM tail").fetchone():
        case int(position), bytes(digest) if position >= 0:
            return Tail(Position(position), Digest(digest))
    raise _damaged_tail(path)


def _damaged_tail(path: Path) -> JournalDamaged:
    return JournalDamaged(
        f"{path} has lost the record of its tail; run weft ledger rebuild, or restore it from a backup", path=str(path)
    )


def check_layout(path: Path) -> None:
    """Raise `JournalFailed` if a later version of Weft wrote this journal. Reads only the first bytes of the file."""
    if (version := _read_header(path)[0]) > SCHEMA_VERSION:
        raise _too_new(path, version)


def is_marked_encrypted(path: Path) -> bool:
    """Whether this journal says that its cluster is encrypted. This process must not have it open."""
    return _read_header(path)[1] == _ENCRYPTED


def _read_header(path: Path) -> tuple[int, int]:
    """The `user_version` and the `application_id`; zeros unless it is an SQLite file."""
    with contextlib.suppress(OSError, struct.error), path.open("rb") as file:
        magic, version, application_id = _HEADER.unpack(file.read(_HEADER.size))
        if magic == _MAGIC:
            return version, application_id
    return 0, 0


def _too_new(path: Path, version: int) -> JournalFailed:
    return JournalFailed(
        f"{path} has layout {version}; this version of Weft reads layout {SCHEMA_VERSION}", path=str(path)
    )


def holds_nothing(directory: Path) -> bool:
    """Whether a directory has no journal, an empty one, or only an unfinished rebuild. Only reads."""
    path = directory / FILE_NAME
    if not path.exists() and (directory / UNFINISHED).exists():
        return True
    try:
        noted = read_tail(directory / TAIL_NOTE)
        return (noted is None or noted.position == 0) and _peek(path, Position(0)) == _NOTHING
    except (OSError, JournalDamaged, *SQLITE_ERRORS):
        return False


def _peek(path: Path, position: Position) -> Tail | None:
    """The batch at a position, or the tail if the journal ends before it; None if that batch was trimmed."""
    if not path.exists():
        return _NOTHING
    with contextlib.closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True)) as connection:
        if connection.execute("PRAGMA user_version").fetchone() == (0,):
            return _NOTHING
        tail = _tail_in(connection, path)
        if tail.position <= position:
            return tail
        row = connection.execute("SELECT digest FROM batches WHERE position = ?", (position,)).fetchone()
    return None if row is None else Tail(position, row[0])


def _first_rows(rows: Iterable[StoredBatch], path: str) -> tuple[list[StoredBatch], bool]:
    """The rows that one read may return, at least one, and whether there are more."""
    taken, size_bytes = list[StoredBatch](), 0
    for row in rows:
        if not isinstance(row.body, bytes):
            raise damaged(path, row.position, "is not stored as bytes")
        size_bytes += len(row.body)
        if taken and size_bytes > JOURNAL_READ_BYTES_MAX:
            return taken, True
        taken.append(row)
    return taken, False
