"""`availability.sqlite`: what a coordinator remembers about its layers.

The file holds *notes*, short texts under names, such as the cursors of the layers. It also holds the tables of
`weft.ledger.availability.posted_blobs`. It is written like the journal, in WAL mode with `synchronous=FULL`, and a tail
file beside it counts its changes, so that a file which lost its end is refused.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec

from weft.ledger.journal.sqlite_repair import was_cut_by_copying
from weft.ledger.journal.tail_note import Tail, TailNote, read_tail
from weft.model.decoding import decode_count
from weft.model.digest_encoding import NO_DIGEST
from weft.model.errors import PendingFailed
from weft.model.ids import Position
from weft.runtime.durable_sqlite import opening

Statement = tuple[str, tuple[Any, ...]]

FILE_NAME: Final = "availability.sqlite"
_COMMITS: Final = "commits"
"""The note that counts the synced changes of the file."""
_LAYOUT: Final = 1
_SCHEMA: Final = """
BEGIN IMMEDIATE;
CREATE TABLE pending (
    sequence INTEGER PRIMARY KEY AUTOINCREMENT,
    commitment TEXT NOT NULL UNIQUE,
    source TEXT NOT NULL,
    stored_at_ms INTEGER NOT NULL,
    size_bytes INTEGER NOT NULL,
    position INTEGER,
    retry_count INTEGER NOT NULL DEFAULT 0,
    last_error TEXT,
    is_stuck INTEGER NOT NULL DEFAULT 0
);
CREATE TABLE settled (sequence INTEGER PRIMARY KEY, commitment TEXT NOT NULL UNIQUE, source TEXT NOT NULL);
CREATE TABLE notes (name TEXT PRIMARY KEY, value TEXT NOT NULL);
CREATE TABLE counts (only_row INTEGER PRIMARY KEY CHECK (only_row = 0), pending INTEGER, stuck INTEGER);
INSERT INTO counts VALUES (0, 0, 0);
CREATE INDEX pending_by_stuck ON pending (is_stuck, sequence);
CREATE TRIGGER pending_added AFTER INSERT ON pending BEGIN
    UPDATE counts SET pending = pending + 1, stuck = stuck + NEW.is_stuck;
END;
CREATE TRIGGER pending_changed AFTER UPDATE OF is_stuck ON pending BEGIN
    UPDATE counts SET stuck = stuck + NEW.is_stuck - OLD.is_stuck;
END;
CREATE TRIGGER pending_settled AFTER DELETE ON pending BEGIN
    UPDATE counts SET pending = pending - 1, stuck = stuck - OLD.is_stuck;
END;
PRAGMA user_version = 1;
COMMIT;
"""
_NOTE: Final = "INSERT OR REPLACE INTO notes VALUES (?, ?)"
_REMEDY: Final = (
    ". It lists the blobs that only the fallbacks have: restore it, or move it away and run `weft ledger rebuild "
    "--from layers`, which reads them all"
)


class Notes:
    """The file in a directory, or in memory without one. Every method raises `PendingFailed`."""

    def __init__(self, directory: Path | None) -> None:
        self.path = ":memory:" if directory is None else str(directory / FILE_NAME)
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="notes")
        self._tail: TailNote | None = None
        # The first use is in another thread than all later ones.
        with self._failing("cannot be opened"):
            if directory is not None:
                self._check_end(Path(self.path))
            with opening(self.path, in_one_thread=False) as self._connection:
                (layout,) = self._connection.execute("PRAGMA user_version").fetchone()
                if layout == 0:
                    self._connection.executescript(_SCHEMA)
                elif layout != _LAYOUT:
                    raise PendingFailed(f"{self.path} has layout {layout}; this Weft reads {_LAYOUT}", path=self.path)
                self._notes: dict[str, str] = dict(
                    self.ask_at_start("SELECT name, value FROM notes", row=tuple[str, str])
                )
                commits = self.count_in(_COMMITS, self.get(_COMMITS))
                if directory is not None:
                    self._tail = TailNote(Path(f"{self.path}.tail"))
                    self._tail.reset(Tail(Position(commits), NO_DIGEST))

    def get(self, name: str) -> str:
        """The note with this name; empty if there is none."""
        return self._notes.get(name, "")

    def count_in(self, name: str, text: str) -> int:
        """The number in a part of the note with this name; 0 if that is empty."""
        if (count := decode_count(text or "0")) is None:
            raise self.damaged(f"the note {name!r} has no valid number")
        return count

    def damaged(self, cause: str) -> PendingFailed:
        """The error for content that Weft cannot have written. SQLite has no checksums that would notice it."""
        return PendingFailed(f"{self.path} is damaged: {cause}{_REMEDY}", path=self.path)

    async def put(self, notes: Mapping[str, str], *statements: Statement, synced: bool = True) -> None:
        """Store notes and run statements, all or none. Without `synced`, a power cut may undo it."""
        await self._run(lambda: self._commit(dict(notes), statements, synced))

    async def ask(self, query: str, *values: object, row: Any = tuple) -> list[Any]:
        """The rows of a query, each converted to the type `row`."""
        return await self._run(lambda: self.ask_at_start(query, *values, row=row))

    def ask_at_start(self, query: str, *values: object, row: Any = tuple) -> list[Any]:
        """The same without a thread, before any other use of the file."""
        with self._failing("cannot be read"):
            rows = self._connection.execute(query, values).fetchall()
        try:
            return [msgspec.convert(one, row) for one in rows]
        except msgspec.ValidationError as error:
            raise self.damaged(f"a row is invalid ({error})") from error

    async def keep_copy(self) -> str:
        """Copy the file to a free name beside it, and return that."""
        number = 1
        while (path := Path(f"{self.path}.before-{number}")).exists():
            number += 1

        def copy() -> None:
            with self._failing(f"cannot be copied to {path}"), closing(sqlite3.connect(path)) as target:
                target.execute("PRAGMA synchronous=FULL")
                self._connection.backup(target)

        await self._run(copy)
        return str(path)

    async def close(self) -> None:
        """Finish running writes and close the file."""
        await self._run(self.close_files)
        self._thread.shutdown()

    def close_files(self) -> None:
        """Close them in this thread, without waiting for writes. Safe to repeat."""
        self._connection.close()
        if self._tail is not None:
            self._tail.close()
            self._tail = None

    async def _run[T](self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _commit(self, notes: dict[str, str], statements: tuple[Statement, ...], synced: bool) -> None:
        commits = Position(self.count_in(_COMMITS, self.get(_COMMITS)) + 1)
        if synced:
            notes[_COMMITS] = str(commits)
        with self._failing("cannot be written"):
            # NORMAL endangers no other transaction, because SQLite syncs the write-ahead log before it copies from it.
            self._connection.execute(f"PRAGMA synchronous={'FULL' if synced else 'NORMAL'}")
            with self._connection:
                self._connection.execute("BEGIN IMMEDIATE")
                self._connection.executemany(_NOTE, notes.items())
                for statement in statements:
                    self._connection.execute(*statement)
            self._notes |= notes
            if synced and self._tail is not None:
                self._tail.write(Tail(commits, NO_DIGEST))

    def _check_end(self, path: Path) -> None:
        """Refuse a file that lost its end. A missing one is accepted, because it was moved away."""
        tail_path = Path(f"{path}.tail")
        try:
            noted = read_tail(tail_path)
            if noted is None or not path.exists():
                return
            # Read-only, because an ordinary connection would discard the damaged part of the write-ahead log.
            with closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode=ro", uri=True)) as connection:
                is_empty = connection.execute("PRAGMA user_version").fetchone() == (0,)
                query = "SELECT value FROM notes WHERE name = ?"
                row = None if is_empty else connection.execute(query, (_COMMITS,)).fetchone()
        except OSError, sqlite3.Error, UnicodeDecodeError:
            # The regular opening reports this error.
            return
        count = 0 if row is None else self.count_in(_COMMITS, str(row[0]))
        if count < noted.position and not was_cut_by_copying(path, tail_path):
            raise PendingFailed(
                f"{path} has lost the last {noted.position - count} of its {noted.position} changes: it is truncated, "
                f"or an older copy{_REMEDY}",
                path=str(path),
            )

    @contextmanager
    def _failing(self, what: str) -> Iterator[None]:
        try:
            yield
        except UnicodeDecodeError as error:
            raise self.damaged("its schema is not valid UTF-8") from error
        except (sqlite3.Error, OSError) as error:
            if str(error).startswith("Could not decode to UTF-8"):
                raise self.damaged("a text is not valid UTF-8") from error
            is_damaged = getattr(error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
            raise PendingFailed(
                f"{self.path} {what}: {error}{_REMEDY if is_damaged else ''}", path=self.path
            ) from error
