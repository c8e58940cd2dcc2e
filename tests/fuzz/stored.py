"""What a coordinator keeps beside its journal: snapshot files, and the notes about its layers."""

import asyncio
import sqlite3
from collections.abc import Mapping
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import msgspec

from harness.core import CoreHarness, register_node
from tests.fuzz.records import folder_of
from tests.fuzz.running import Parser
from weft.ledger.availability.acknowledged_log import check_journal
from weft.ledger.availability.anchor import Anchor
from weft.ledger.availability.cursors import Cursors
from weft.ledger.availability.notes import FILE_NAME, Notes
from weft.ledger.availability.posted_blobs import has_listed_blobs
from weft.ledger.core.snapshot import describe
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.ids import Position
from weft.model.signing_keys import Domain, SigningKey

_KEY = SigningKey(bytes(32), Domain.PUBLISHER)
_NOTES = {
    "shipped": f"{'ab' * 16} 4",
    "acknowledged": f"{'ab' * 16} 6",
    "stretches": '[{"role":"secondary","first":5,"last":6,"proof":"ab"}]',
    "publisher": _KEY.public.hex(),
    "anchor": f"{_KEY.public.hex()} 3",
    "commits": "1",
}
_LISTED = (
    "INSERT INTO pending (commitment, source, stored_at_ms, size_bytes, position) VALUES ('ab', 'secondary', 1, 1, 5)"
)
CHANGES = {
    **{name: f"UPDATE notes SET value = ? WHERE name = '{name}'" for name in _NOTES},
    **{column: f"UPDATE pending SET {column} = ?" for column in ("position", "source", "commitment")},
    "count": "UPDATE counts SET pending = ?",
}


def parsers() -> list[Parser]:
    files = notes_files()
    values = _NOTES | {"position": 5, "source": "secondary", "commitment": "ab", "count": 1}
    return [
        _snapshot_parser(),
        Parser("notes rows", partial(_read_changed_row, files), list(map(msgspec.msgpack.encode, values.items()))),
        Parser("notes database", lambda content: _read_files(files | {FILE_NAME: content}), [files[FILE_NAME]]),
    ]


def _snapshot_parser() -> Parser:
    core = CoreHarness.with_cluster()
    core.execute(register_node("a"))
    snapshot, folder = describe(core.state), SnapshotFolder(Path("snapshots"), _KEY)
    folder.open()
    path = folder.write(snapshot)

    def parse(content: bytes) -> object:
        path.write_bytes(content)
        return folder.read(snapshot.position)

    return Parser("snapshot file", parse, [path.read_bytes()])


def notes_files() -> dict[str, bytes]:
    async def fill(folder: Path) -> None:
        notes = Notes(folder)
        await notes.put(_NOTES, (_LISTED, ()))
        await notes.close()

    with folder_of({}) as folder:
        asyncio.run(fill(folder))
        return {path.name: path.read_bytes() for path in folder.iterdir()}


def read_changed_notes(files: Mapping[str, bytes], name: str, value: object) -> None:
    """`name` is a key of `CHANGES`. A flipped bit can give a value any type."""
    with folder_of(files) as folder:
        with (
            suppress(TypeError, LookupError, OverflowError, sqlite3.Error),
            closing(sqlite3.connect(folder / FILE_NAME, isolation_level=None)) as connection,
        ):
            connection.execute(CHANGES[name], (value,))
        asyncio.run(_read_notes(folder))


def _read_changed_row(files: Mapping[str, bytes], change: bytes) -> None:
    try:
        name, value = msgspec.msgpack.decode(change)
    except ValueError, TypeError, RecursionError:
        name, value = "stretches", change.decode(errors="replace")
    read_changed_notes(files, name, value)


def _read_files(files: Mapping[str, bytes]) -> None:
    with folder_of(files) as folder:
        asyncio.run(_read_notes(folder))


async def _read_notes(folder: Path) -> None:
    """As a coordinator that starts."""
    notes = Notes(folder)
    try:
        has_listed_blobs(notes)
        await check_journal(notes, Cursors(notes), Position(10), _KEY)
        await notes.put({"position": str(Anchor(notes, _KEY).position)})
    finally:
        await notes.close()
