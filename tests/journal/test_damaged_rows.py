"""In a damaged SQLite file, a column may have any type, and the schema any bytes."""

import asyncio
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from harness.core import CoreHarness, append_all
from tests.fuzz.records import read_journal
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.sqlite import FILE_NAME, TAIL_NOTE
from weft.ledger.journal.sqlite_repair import repair_batch
from weft.model.errors import JournalDamaged, JournalFailed
from weft.model.ids import Position


@pytest.fixture
def path(tmp_path: Path) -> Path:
    journal = SqliteJournal(tmp_path)
    asyncio.run(append_all(journal, CoreHarness.with_cluster().log))
    asyncio.run(journal.close())
    return journal.path


def execute(path: Path, statement: str) -> None:
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute(statement)


@pytest.mark.parametrize("has_note", [True, False])
@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM tail",
        "UPDATE tail SET position = 'a'",
        "UPDATE tail SET position = -1",
        "UPDATE tail SET digest = 1",
        "UPDATE tail SET first = 'a'",
        "UPDATE batches SET body = 1",
    ],
)
async def test_value_of_another_type_is_damage(path: Path, statement: str, has_note: bool) -> None:
    execute(path, statement)
    if not has_note:
        path.with_name(TAIL_NOTE).unlink()
    with pytest.raises(JournalDamaged, match="weft ledger rebuild"):
        await read_journal(path.parent)


async def test_batch_that_has_become_text_is_repaired(path: Path) -> None:
    execute(path, "UPDATE batches SET body = CAST(body AS TEXT) WHERE position = 1")
    with pytest.raises(JournalDamaged):
        await read_journal(path.parent)
    assert repair_batch(path, Position(1))
    await read_journal(path.parent)


def test_schema_that_is_not_text_is_refused(path: Path) -> None:
    path.write_bytes(path.read_bytes().replace(b"CREATE TABLE tail", b"CREATE \xffABLE tail"))
    with pytest.raises(JournalFailed, match=f"cannot open .*{FILE_NAME}"):
        asyncio.run(read_journal(path.parent))
