"""One suite for every journal: batches are appended in order, and damage is reported by position."""

import asyncio
import inspect
import itertools
import os
import sqlite3
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from harness.core import CoreHarness, append_all, register_node
from weft.ledger.journal import Journal, MemoryJournal, SqliteJournal, open_journal
from weft.ledger.journal.sqlite import FILE_NAME
from weft.model.batch import SealedBatch
from weft.model.digest_encoding import log_digest
from weft.model.errors import (
    BatchTooLarge,
    JournalDamaged,
    JournalFailed,
    JournalLocked,
    JournalTrimmed,
    PositionTaken,
)
from weft.model.ids import Position
from weft.model.journal_address import JournalKind, JournalLocation
from weft.runtime.closing import closing

Opener = Callable[[], Awaitable[Journal]]
LOG = CoreHarness.with_cluster(*(register_node(str(number)) for number in range(3))).log
LONG = CoreHarness.with_cluster()
for number in range(10):
    LONG.execute(register_node(str(number)))


JOURNALS = ("memory", "sqlite", "disk", "nats", "postgres")
SHARED = ("memory", "nats", "postgres")
_names = itertools.count(1)


@pytest.fixture(params=JOURNALS)
def opener(request: pytest.FixtureRequest, tmp_path: Path) -> Opener:
    return opener_of(request, request.param, tmp_path)


@pytest.fixture(params=SHARED)
def shared_opener(request: pytest.FixtureRequest, tmp_path: Path) -> Opener:
    return opener_of(request, request.param, tmp_path)


@pytest.fixture
async def journal(opener: Opener) -> AsyncIterator[Journal]:
    async with closing(await opener()) as made:
        yield made


def opener_of(request: pytest.FixtureRequest, kind: str, directory: Path) -> Opener:
    """Return a function that opens the same journal each time, or a new one for journals in memory."""
    if kind == "memory":
        return coroutine(MemoryJournal)
    if kind == "sqlite":
        return coroutine(lambda: SqliteJournal(directory))
    if kind == "disk":
        return lambda: open_journal(JournalLocation(kind=JournalKind.SQLITE), directory)
    location = request.getfixturevalue(f"{kind}_server").location(f"suite{next(_names)}")
    return lambda: open_journal(location, directory)


def coroutine(make: Callable[[], Journal]) -> Opener:
    async def opened() -> Journal:
        return make()

    return opened


def use(opener: Opener | Callable[[], Journal], scenario: Callable[[Any], Awaitable[object]]) -> None:
    async def main() -> None:
        made = opener()
        async with closing(await made if inspect.isawaitable(made) else made) as journal:
            await scenario(journal)

    asyncio.run(main())


async def test_empty_journal_has_tail_zero(journal: Journal) -> None:
    assert await journal.tail() == 0
    assert list(await journal.read(Position(0), 10)) == []


async def test_appended_batches_are_read_in_order(journal: Journal) -> None:
    await append_all(journal, LONG.log)
    assert await journal.tail() == len(LONG.log)
    assert list(await journal.read(Position(0), 100)) == LONG.log
    assert list(await journal.read(Position(3), 4)) == LONG.log[3:7]
    assert list(await journal.read(Position(len(LONG.log)), 4)) == []


async def test_sqlite_returns_a_long_log_in_parts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.ledger.journal.sqlite.JOURNAL_READ_BYTES_MAX", 1)
    async with closing(SqliteJournal(tmp_path)) as journal:
        await append_all(journal, LOG)
        parts = [await journal.read(Position(after), 100) for after in range(len(LOG))]
        assert parts == [[sealed] for sealed in LOG]


@pytest.mark.parametrize("expected", [0, 2])
async def test_append_elsewhere_than_tail_is_refused(journal: Journal, expected: int) -> None:
    await journal.append(LOG[0], Position(0))
    with pytest.raises(PositionTaken) as refusal:
        await journal.append(LOG[1], Position(expected))
    assert refusal.value.position == 1
    assert list(await journal.read(Position(0), 10)) == LOG[:1]
    await journal.append(LOG[1], Position(1))


async def test_one_of_two_simultaneous_appends_wins(journal: Journal) -> None:
    await journal.append(LOG[0], Position(0))
    outcomes = await asyncio.gather(*(journal.append(LOG[1], Position(1)) for _ in range(2)), return_exceptions=True)
    assert sorted(type(outcome).__name__ for outcome in outcomes) == ["NoneType", "PositionTaken"]


@pytest.mark.parametrize("kind", ["sqlite", "nats", "postgres"])
async def test_durable_journal_survives_reopening(request: pytest.FixtureRequest, tmp_path: Path, kind: str) -> None:
    opener = opener_of(request, kind, tmp_path)
    async with closing(await opener()) as journal:
        await append_all(journal, LONG.log)
    async with closing(await opener()) as journal:
        assert list(await journal.read(Position(0), 100)) == LONG.log
        assert list(await journal.read(Position(4), 3)) == LONG.log[4:7]


async def test_reading_trimmed_batches_is_refused(journal: Journal) -> None:
    await append_all(journal, LONG.log[:9])
    await journal.trim(Position(5))
    assert (await journal.oldest(), await journal.tail()) == (5, 9)
    for after in (0, 3):
        with pytest.raises(JournalTrimmed) as gone:
            await journal.read(Position(after), 10)
        assert gone.value.oldest == 5
    assert list(await journal.read(Position(4), 10)) == LONG.log[4:9]
    assert list(await journal.read(Position(5), 10)) == LONG.log[5:9]
    await journal.append(LONG.log[9], Position(9))
    await journal.trim(Position(3))
    assert (await journal.oldest(), await journal.tail()) == (5, 10)
    await journal.trim(Position(99))
    assert (await journal.oldest(), await journal.tail()) == (10, 10)
    assert list(await journal.read(Position(9), 10)) == LONG.log[9:10]


@pytest.mark.parametrize("before", [0, 1])
async def test_trimming_before_first_batch_does_nothing(journal: Journal, before: int) -> None:
    await append_all(journal, LONG.log[:3])
    await journal.trim(Position(before))
    assert (await journal.oldest(), await journal.tail()) == (1, 3)
    assert list(await journal.read(Position(0), 10)) == LONG.log[:3]


@pytest.mark.parametrize("kind", ["sqlite", "nats", "postgres"])
async def test_trimming_survives_reopening(request: pytest.FixtureRequest, tmp_path: Path, kind: str) -> None:
    opener = opener_of(request, kind, tmp_path)
    async with closing(await opener()) as journal:
        await append_all(journal, LONG.log)
        await journal.trim(Position(4))
    async with closing(await opener()) as journal:
        assert await journal.oldest() == 4
        assert list(await journal.read(Position(3), 100)) == LONG.log[3:]


async def test_empty_journal_begins_after_snapshot(journal: Journal) -> None:
    await journal.begin(Position(6), LONG.log[5].digest)
    assert (await journal.oldest(), await journal.tail()) == (0, 6)
    assert list(await journal.read(Position(6), 10)) == []
    with pytest.raises(PositionTaken):
        await journal.append(LONG.log[0], Position(0))
    await append_all(journal, LONG.log[6:9])
    assert (await journal.oldest(), await journal.tail()) == (7, 9)
    assert list(await journal.read(Position(6), 10)) == LONG.log[6:9]
    with pytest.raises(JournalTrimmed):
        await journal.read(Position(5), 10)
    with pytest.raises(PositionTaken):
        await journal.begin(Position(6), LONG.log[5].digest)


async def test_too_large_batch_is_refused(journal: Journal) -> None:
    limit_bytes = journal.batch_bytes_max
    body = bytes(limit_bytes + 1)
    large = SealedBatch(batch=LOG[0].batch, body=body, digest=log_digest(body))
    with pytest.raises(BatchTooLarge) as refusal:
        await journal.append(large, Position(0))
    assert refusal.value.limit_bytes == limit_bytes
    assert await journal.tail() == 0
    await journal.append(LOG[0], Position(0))


async def test_follower_is_woken_by_append(shared_opener: Opener) -> None:
    async with closing(await shared_opener()) as journal:
        await journal.append(LOG[0], Position(0))
        waiting = asyncio.ensure_future(journal.wait(Position(1), 10_000))
        await asyncio.sleep(0.05)
        await journal.append(LOG[1], Position(1))
        await asyncio.wait_for(waiting, 5)
        assert list(await journal.read(Position(1), 10)) == LOG[1:2]
        await asyncio.wait_for(journal.wait(Position(1), 10_000), 5)


def test_wait_for_append_times_out(shared_opener: Opener) -> None:
    use(shared_opener, lambda journal: asyncio.wait_for(journal.wait(Position(0), 20), 5))


async def test_only_last_pulse_is_kept(shared_opener: Opener) -> None:
    async with closing(await shared_opener()) as journal:
        assert await journal.last_pulse() == b""
        for sign in (b"one", b"two", b"three"):
            await journal.pulse(sign)
        assert await journal.last_pulse() == b"three"
        await journal.pulse(b"")
        assert await journal.last_pulse() == b""
        assert await journal.tail() == 0


async def test_only_last_note_is_kept(shared_opener: Opener) -> None:
    async with closing(await shared_opener()) as journal:
        assert await journal.last_note() == b""
        for text in (b"one", b"two", b"three"):
            await journal.note(text)
        await journal.pulse(b"alive")
        assert await journal.last_note() == b"three"
        assert await journal.tail() == 0


def open_written_journal(directory: Path) -> sqlite3.Connection:
    """Write a journal of ten batches, and return a connection to change it."""
    use(lambda: SqliteJournal(directory), lambda journal: append_all(journal, LONG.log[:10]))
    return sqlite3.connect(directory / FILE_NAME, isolation_level=None)


def damage_at(directory: Path) -> int:
    with pytest.raises(JournalDamaged, match="restore") as damage:
        use(lambda: SqliteJournal(directory), lambda journal: journal.read(Position(0), 100))
    assert str(directory) in str(damage.value)
    return int(damage.value.position)


@pytest.mark.parametrize("position", [1, 5, 10])
@pytest.mark.parametrize("column", ["body", "digest", "parent"])
def test_flipped_bit_is_reported_by_position(tmp_path: Path, position: int, column: str) -> None:
    with open_written_journal(tmp_path) as connection:
        (value,) = connection.execute(f"SELECT {column} FROM batches WHERE position = ?", (position,)).fetchone()
        flipped = value[:-1] + bytes([value[-1] ^ 1])
        connection.execute(f"UPDATE batches SET {column} = ? WHERE position = ?", (flipped, position))
    connection.close()
    assert damage_at(tmp_path) == position


@pytest.mark.parametrize(("gone", "missing"), [("position = 4", 4), ("position > 7", 8), ("position > 0", 1)])
def test_missing_batches_are_reported_by_position(tmp_path: Path, gone: str, missing: int) -> None:
    with open_written_journal(tmp_path) as connection:
        connection.execute(f"DELETE FROM batches WHERE {gone}")
    connection.close()
    assert damage_at(tmp_path) == missing


def test_exchanged_batches_are_detected(tmp_path: Path) -> None:
    with open_written_journal(tmp_path) as connection:
        connection.executescript(
            "UPDATE batches SET position = -4 WHERE position = 4; UPDATE batches SET position = 4 WHERE position = 5;"
            "UPDATE batches SET position = 5 WHERE position = -4;"
        )
    connection.close()
    assert damage_at(tmp_path) == 4


def test_foreign_file_is_not_overwritten(tmp_path: Path) -> None:
    (tmp_path / FILE_NAME).write_bytes(b"a letter to a friend" * 100)
    with pytest.raises(JournalFailed, match=FILE_NAME):
        SqliteJournal(tmp_path)


def test_journal_of_later_layout_is_refused(tmp_path: Path) -> None:
    with open_written_journal(tmp_path) as connection:
        connection.execute("PRAGMA user_version = 99")
    connection.close()
    with pytest.raises(JournalFailed, match="layout 99"):
        SqliteJournal(tmp_path)


async def test_second_process_is_refused(tmp_path: Path) -> None:
    async with closing(SqliteJournal(tmp_path)):
        with pytest.raises(JournalLocked) as refusal:
            SqliteJournal(tmp_path)
        assert str(tmp_path) in str(refusal.value)
        assert refusal.value.pid == str(os.getpid())


def test_killed_process_leaves_no_lock(tmp_path: Path) -> None:
    program = (
        "import os, pathlib, sys; from weft.ledger.journal import SqliteJournal; "
        "SqliteJournal(pathlib.Path(sys.argv[1])); os.kill(os.getpid(), 9)"
    )
    subprocess.run(
        [sys.executable, "-c", program, str(tmp_path)], check=False, env={**os.environ, "PYTHONPATH": "python"}
    )

    async def scenario(journal: Journal) -> None:
        assert await journal.tail() == 0

    use(lambda: SqliteJournal(tmp_path), scenario)
