"""The archive: copies of every blob of a layer that prunes, on the local disk, with the position of each in the layer.

    DIR/blobs/ab/ab12…    the bytes, in a file named by their commitment; complete or not there at all
    DIR/place             the identity of the layer; each layer has its own archive
    DIR/index.sqlite      positions of blobs, blobs sent but not yet seen to arrive, and `read_heights`

A blob's file is synced and renamed, and its folder synced, before the index mentions it. Reading a changed or lost file
raises `BlobDamaged` or `BlobMissing`. If the index is lost, the files remain, and reading the layer again restores
their positions, as far back as the layer goes.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple

from weft.ledger.availability import read_heights
from weft.ledger.availability.layer import Commitment, commit_to
from weft.ledger.availability.read_heights import Origin, Others, Span
from weft.model.errors import BlobDamaged, BlobMissing, LayerFailed
from weft.runtime.durable_sqlite import opening
from weft.runtime.files import replace_file, replacing, sync_directory

INDEX_NAME: Final = "index.sqlite"
_OWNER_NAME: Final = "place"
SCHEMA_VERSION: Final = 1
_SCHEMA: Final = """
BEGIN IMMEDIATE;
CREATE TABLE places (
    height INTEGER NOT NULL,
    ordinal INTEGER NOT NULL,
    mark BLOB NOT NULL,
    commitment TEXT NOT NULL,
    PRIMARY KEY (height, mark)
) WITHOUT ROWID;
CREATE INDEX places_by_commitment ON places (commitment, height);
CREATE TABLE sent (mark BLOB PRIMARY KEY, height INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE covered (only_row INTEGER PRIMARY KEY CHECK (only_row = 0), first INTEGER NOT NULL, last INTEGER NOT NULL);
INSERT INTO covered VALUES (0, 1, 0);
PRAGMA user_version = 1;
COMMIT;
"""


class Location(NamedTuple):
    """The position of a blob: the height, its number there, and the layer's own commitment to it (`mark`)."""

    height: int
    ordinal: int
    commitment: Commitment
    mark: bytes


def archive_of(identity: str, root: Path, apart: str) -> Path:
    """The archive directory for a layer: `root`, or one beside it if `root` belongs to another layer.

    The first layer to use `root` owns it. A directory without an owner is from an older version and goes to the first
    caller. `apart` is the suffix for the other directory. Raises `LayerFailed`.
    """
    layer, owner = identity.partition(":")[0], root / _OWNER_NAME
    try:
        if not owner.exists():
            root.mkdir(mode=0o700, parents=True, exist_ok=True)
            replace_file(owner, identity.encode())
        is_ours = owner.read_text() == identity
    except (OSError, UnicodeDecodeError) as error:
        raise LayerFailed(f"cannot read or write {owner}: {error}", layer=layer, path=str(owner)) from error
    return root if is_ours else root.with_name(f"{root.name}-{apart}")


class Archive:
    """Blobs and their positions, in one directory. Only this object's thread accesses it."""

    def __init__(self, directory: Path, *, layer: str) -> None:
        """Open or create the archive. Raises `LayerFailed` on a disk error."""
        self._directory = directory
        self._blobs = directory / "blobs"
        self._layer = layer
        self._synced: set[Path] = set()
        """Folders whose entries this process knows to be synced."""
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="archive")
        try:
            self._index = self._thread.submit(self._open).result()
        except BaseException:
            self._thread.shutdown()
            raise

    async def keep(self, blobs: Iterable[tuple[Commitment, bytes]]) -> None:
        """Store blobs; they are on disk when this returns. Existing ones are left alone."""
        await self._run(lambda: self._keep(list(blobs)))

    async def read(self, commitment: Commitment) -> bytes:
        """Return a blob, verified. Raises `BlobMissing`, `BlobDamaged`."""
        return await self._run(lambda: self._read(commitment))

    async def note(self, locations: Sequence[Location]) -> None:
        """Record the heights of submitted blobs. An ordinal that was read from the block stays."""
        await self._transact(lambda: self._place(locations, "IGNORE"))

    async def forget(self, location: Location) -> None:
        """Remove a position at which the node no longer has a blob. The blob is kept, and the height is unread."""

        def forget() -> None:
            self._index.execute("DELETE FROM places WHERE height = ? AND mark = ?", (location.height, location.mark))
            read_heights.remove(self._index, location.height)

        await self._transact(forget)

    async def location_of(self, commitment: Commitment, *, is_last: bool = False) -> Location | None:
        """The first position of a blob, or its last one, if any."""
        rows = await self._ask(
            "SELECT height, ordinal, commitment, mark FROM places WHERE commitment = ? ORDER BY height * ? LIMIT 1",
            commitment,
            -1 if is_last else 1,
        )
        return _location(rows[0]) if rows else None

    async def locations(self, height: int, ordinal: int, below: int, count_max: int) -> list[Location]:
        """The positions from a given one on and below a height, in order."""
        rows = await self._ask(
            "SELECT height, ordinal, commitment, mark FROM places "
            "WHERE (height, ordinal) >= (?, ?) AND height < ? ORDER BY height, ordinal, mark LIMIT ?",
            height,
            ordinal,
            below,
            count_max,
        )
        return [_location(row) for row in rows]

    async def sent(self, marks: Sequence[bytes]) -> Mapping[bytes, int]:
        """Which of these were sent but never seen to arrive, with the chain's height at that time."""
        asked = ",".join("?" * len(marks))
        rows = await self._ask(f"SELECT mark, height FROM sent WHERE mark IN ({asked})", *marks)  # noqa: S608 — question marks.
        return {bytes(mark): int(height) for mark, height in rows}

    async def note_sent(self, marks: Sequence[bytes], height: int) -> None:
        """Record that these are about to be sent. One that was sent earlier keeps its earlier height."""
        await self._change(("INSERT OR IGNORE INTO sent VALUES (?, ?)", [(mark, height) for mark in marks]))

    async def forget_sent(self, marks: Sequence[bytes]) -> None:
        """Remove blobs that certainly did not arrive from the list of sent ones."""
        await self._change(("DELETE FROM sent WHERE mark = ?", [(mark,) for mark in marks]))

    async def span_from(self, height: int, *, with_old: bool = False) -> Span | None:
        """The first run of read heights that ends at or after a height. `with_old` includes an earlier version's."""
        return await self._run(lambda: read_heights.span_from(self._index, height, with_old=with_old))

    async def cover(
        self, span: Span, locations: Sequence[Location] = (), others: Sequence[Others] = (), reader: bytes = b""
    ) -> None:
        """Record heights as read, with all that the key `reader` found there. The blobs must have been kept."""

        def cover() -> None:
            # Of two copies in one block, the first decides the order.
            self._place(locations[::-1], "REPLACE")
            read_heights.add(self._index, span, others, reader)

        await self._transact(cover)

    async def occupied(self, span: Span, count_max: int) -> list[int]:
        """The first of these heights that have blobs of any publisher."""
        rows = await self._ask(
            "SELECT height FROM places WHERE height BETWEEN ? AND ? "
            "UNION SELECT height FROM others WHERE height BETWEEN ? AND ? ORDER BY height LIMIT ?",
            *span,
            *span,
            count_max,
        )
        return [int(height) for (height,) in rows]

    async def others(self, span: Span) -> list[Others]:
        """The blobs of other publishers at these heights."""
        return await self._run(lambda: read_heights.others_in(self._index, span))

    async def origin(self) -> Origin:
        """Where the log that was begun on this disk starts."""
        return await self._run(lambda: read_heights.origin(self._index))

    async def note_origin(self, origin: Origin) -> None:
        await self._change(("UPDATE source SET cluster = ?, origin = ?", [origin]))

    async def drop_outdated(self, chain_id: str, held: Span, reader: bytes) -> None:
        """Have heights read again that were read from another chain, or with another key."""
        await self._transact(lambda: read_heights.drop_outdated(self._index, chain_id, held, reader))

    async def close(self) -> None:
        """Finish running work and close the index."""
        await self._run(self._index.close)
        self._thread.shutdown()

    async def _run[T](self, work: Callable[[], T]) -> T:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._thread, work)
        except sqlite3.Error as error:
            path = str(self._directory / INDEX_NAME)
            raise LayerFailed(f"the archive's index {path} failed: {error}", layer=self._layer, path=path) from error

    def _open(self) -> sqlite3.Connection:
        path = self._directory / INDEX_NAME
        try:
            self._blobs.mkdir(mode=0o700, parents=True, exist_ok=True)
            # Opening and later use may be in different threads.
            with opening(path, in_one_thread=False) as index:
                (version,) = index.execute("PRAGMA user_version").fetchone()
                if version == 0:
                    index.executescript(_SCHEMA)
                if version not in (0, SCHEMA_VERSION):
                    raise LayerFailed(
                        f"{path} has layout {version}; this version of Weft reads layout {SCHEMA_VERSION}",
                        layer=self._layer,
                        path=str(path),
                    )
                index.executescript(read_heights.TABLES)
        except (OSError, sqlite3.Error) as error:
            raise LayerFailed(f"cannot open {path}: {error}", layer=self._layer, path=str(path)) from error
        return index

    def _keep(self, blobs: Sequence[tuple[Commitment, bytes]]) -> None:
        folders: set[Path] = set()
        try:
            for commitment, blob in blobs:
                path = self._path(commitment)
                if path.exists() and commit_to(path.read_bytes()) == commitment:
                    # The bytes were synced before the rename, but the rename itself perhaps never was.
                    folders |= {self._blobs, path.parent} - self._synced
                    continue
                if not path.parent.exists():
                    path.parent.mkdir(mode=0o700, exist_ok=True)
                    folders.add(self._blobs)
                with replacing(path) as file:
                    file.write(blob)
                folders.add(path.parent)
            for folder in folders:
                sync_directory(folder)
            self._synced |= folders
        except OSError as error:
            self._synced.clear()
            raise LayerFailed(
                f"cannot store a blob in {self._directory}: {error.strerror}",
                layer=self._layer,
                path=str(self._directory),
            ) from error

    def _read(self, commitment: Commitment) -> bytes:
        path = self._path(commitment)
        try:
            blob = path.read_bytes()
        except FileNotFoundError as error:
            raise BlobMissing(
                f"the archive has no blob {commitment}", layer=self._layer, commitment=commitment
            ) from error
        except OSError as error:
            raise BlobDamaged(
                f"{path} cannot be read: {error.strerror}", layer=self._layer, commitment=commitment
            ) from error
        if commit_to(blob) != commitment:
            raise BlobDamaged(f"{path} was modified", layer=self._layer, commitment=commitment)
        return blob

    async def _change(self, *changes: tuple[str, Sequence[tuple[object, ...]]]) -> None:
        """Carry out all these statements, each for its rows, or none."""

        def change() -> None:
            for statement, rows in changes:
                self._index.executemany(statement, rows)

        await self._transact(change)

    async def _transact(self, work: Callable[[], None]) -> None:
        def transact() -> None:
            with self._index:
                self._index.execute("BEGIN IMMEDIATE")
                work()

        await self._run(transact)

    def _place(self, locations: Sequence[Location], on_conflict: Literal["IGNORE", "REPLACE"]) -> None:
        """Record the positions of blobs. They then no longer count as only sent."""
        rows = [(location.height, location.ordinal, location.mark, location.commitment) for location in locations]
        self._index.executemany(f"INSERT OR {on_conflict} INTO places VALUES (?, ?, ?, ?)", rows)  # noqa: S608
        self._index.executemany("DELETE FROM sent WHERE mark = ?", [(location.mark,) for location in locations])

    async def _ask(self, statement: str, *values: object) -> list[tuple[Any, ...]]:
        return await self._run(lambda: self._index.execute(statement, values).fetchall())

    def _path(self, commitment: Commitment) -> Path:
        return self._blobs / commitment[:2] / commitment


def _location(row: tuple[Any, ...]) -> Location:
    height, ordinal, commitment, mark = row
    return Location(height, ordinal, Commitment(str(commitment)), mark)
