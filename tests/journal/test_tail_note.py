"""A SQLite journal that lost its end is refused, unless an operator accepts the loss."""

import asyncio
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from harness.core import CoreHarness, append_all, register_node
from harness.fakes import KEYRING, SECRET
from weft.coordinator.recovery.rebuild import Restored
from weft.coordinator.recovery.salvage import salvage_journal
from weft.ledger.availability.notes import Notes
from weft.ledger.core.snapshot import describe
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.journal.tail_note import Tail, TailNote, read_tail
from weft.model.batch import SealedBatch
from weft.model.digest_encoding import Digest
from weft.model.errors import JournalDamaged, PendingFailed
from weft.model.ids import Position
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.closing import closing

KEY = SigningKey.from_secret(SECRET, Domain.PUBLISHER)
CORE = CoreHarness.with_cluster()
for number in range(30):
    CORE.execute(register_node(str(number)))
LOG = CORE.log
END = Position(len(LOG))


def disk_after_kill(directory: Path, log: list[SealedBatch] = LOG) -> Path:
    """Return a disk as `kill -9` leaves it: the newest batches are only in the write-ahead log."""
    original, disk = directory / "living", directory / "disk"
    original.mkdir()

    async def fill() -> None:
        journal = SqliteJournal(original)
        await append_all(journal, log)
        shutil.copytree(original, disk)
        await journal.close()
        # A disk after a kill has the original note, not a copy.
        note, noted = TailNote(disk / "journal.sqlite.tail"), read_tail(disk / "journal.sqlite.tail")
        assert noted is not None
        note.reset(noted)
        note.close()

    asyncio.run(fill())
    return disk


def flip(path: Path, offset: int) -> None:
    content = bytearray(path.read_bytes())
    content[offset] ^= 1
    path.write_bytes(bytes(content))


def flip_middle_byte(disk: Path) -> None:
    wal = disk / "journal.sqlite-wal"
    flip(wal, wal.stat().st_size // 2)


def truncate_wal(disk: Path) -> None:
    wal = disk / "journal.sqlite-wal"
    with wal.open("r+b") as file:
        file.truncate(wal.stat().st_size - 1)


def remove_wal(disk: Path) -> None:
    (disk / "journal.sqlite-wal").unlink()


def empty_journal(disk: Path) -> None:
    remove_wal(disk)
    (disk / "journal.sqlite").write_bytes(b"")


def remove_journal(disk: Path) -> None:
    remove_wal(disk)
    (disk / "journal.sqlite").unlink()


Damage = Callable[[Path], None]
DAMAGES = (flip_middle_byte, truncate_wal, remove_wal, empty_journal, remove_journal)


async def log_of(disk: Path) -> list[SealedBatch]:
    async with closing(SqliteJournal(disk)) as journal:
        return list(await journal.read(Position(0), 100))


def test_journal_opens_complete_after_kill(tmp_path: Path) -> None:
    assert asyncio.run(log_of(disk_after_kill(tmp_path))) == LOG


@pytest.mark.parametrize("harm", DAMAGES)
def test_truncated_journal_is_refused_and_unchanged(tmp_path: Path, harm: Damage) -> None:
    disk = disk_after_kill(tmp_path)
    harm(disk)
    transient = ("-shm", ".lock", ".lock.holder")
    before = {path.name: path.read_bytes() for path in disk.iterdir() if not path.name.endswith(transient)}
    for _ in range(2):
        with pytest.raises(JournalDamaged, match=f"up to position {END} were acknowledged.*rebuild --from layers"):
            SqliteJournal(disk)
    assert before == {name: (disk / name).read_bytes() for name in before}


async def test_copy_made_while_journal_is_written_opens(tmp_path: Path) -> None:
    """`tar` copies the journal first and its tail note last, and more batches are appended in between."""
    original, copy = tmp_path / "original", tmp_path / "copy"
    original.mkdir()
    journal = SqliteJournal(original)
    for index, sealed in enumerate(LOG):
        if index == END - 5:
            shutil.copytree(original, copy)
        await journal.append(sealed, Position(index))
    shutil.copy(original / "journal.sqlite.tail", copy)
    await journal.close()
    assert await log_of(copy) == LOG[:-5]


async def salvage(disk: Path, *, forced: bool = False) -> Restored:
    return await salvage_journal(disk, SnapshotFolder(disk / "snapshots", KEY), KEYRING, lambda _: None, forced=forced)


def test_salvage_reads_past_flipped_bit(tmp_path: Path) -> None:
    disk = disk_after_kill(tmp_path)
    flip_middle_byte(disk)
    salvaged = asyncio.run(salvage(disk))
    assert (salvaged.position, salvaged.doubts) == (END, ())
    assert asyncio.run(log_of(disk)) == LOG
    assert (disk / "journal.sqlite.before-1-wal").exists()


def test_salvage_drops_acknowledged_batches_only_by_force(tmp_path: Path) -> None:
    disk = disk_after_kill(tmp_path)
    truncate_wal(disk)
    with pytest.raises(JournalDamaged, match=r"can be repaired from position 1 to .*--force"):
        asyncio.run(salvage(disk))
    salvaged = asyncio.run(salvage(disk, forced=True))
    kept = asyncio.run(log_of(disk))
    assert 1 < len(kept) == salvaged.position < END
    assert kept == LOG[: len(kept)]
    assert f"positions {salvaged.position + 1} to {END}" in salvaged.doubts[-1]


def test_salvage_corrects_one_flipped_bit_per_batch(tmp_path: Path) -> None:
    disk = disk_after_kill(tmp_path)
    # Opening and closing moves the write-ahead log into the database.
    asyncio.run(log_of(disk))
    database = disk / "journal.sqlite"
    start = database.read_bytes().index(LOG[20].body)
    flip(database, start + 5)
    shutil.copytree(disk, tmp_path / "one")
    flip(database, start + 9)
    with pytest.raises(JournalDamaged, match="position 21"):
        asyncio.run(log_of(disk))
    assert asyncio.run(salvage(tmp_path / "one")).position == END
    assert asyncio.run(log_of(tmp_path / "one")) == LOG
    assert asyncio.run(salvage(disk, forced=True)).position == 20


def test_salvage_continues_from_snapshot(tmp_path: Path) -> None:
    disk = disk_after_kill(tmp_path)
    snapshots = SnapshotFolder(disk / "snapshots", KEY)
    snapshots.open()
    snapshots.write(describe(CORE.state))
    remove_wal(disk)
    salvaged = asyncio.run(salvage(disk))
    assert (salvaged.position, salvaged.doubts) == (END, ())


def test_salvage_of_empty_disk_is_refused(tmp_path: Path) -> None:
    disk = disk_after_kill(tmp_path)
    empty_journal(disk)
    with pytest.raises(JournalDamaged, match="weft ledger begin"):
        asyncio.run(salvage(disk, forced=True))


def test_damaged_slot_of_tail_note_falls_back(tmp_path: Path) -> None:
    path = tmp_path / "note"
    note = TailNote(path)
    for position in (6, 7):
        note.write(Tail(Position(position), Digest(bytes([position]) * 32)))
    note.close()
    assert read_tail(path) == (7, bytes([7]) * 32)
    flip(path, 512 + 20)
    assert read_tail(path) == (6, bytes([6]) * 32)
    flip(path, 20)
    assert read_tail(path) is None


def test_truncated_notes_are_refused(tmp_path: Path) -> None:
    original, disk = tmp_path / "living", tmp_path / "disk"
    original.mkdir()

    async def fill() -> None:
        notes = Notes(original)
        for number in range(20):
            await notes.put({"last": str(number)})
        shutil.copytree(original, disk)
        await notes.close()

    asyncio.run(fill())
    wal = disk / "availability.sqlite-wal"
    flip(wal, wal.stat().st_size // 2)
    for _ in range(2):
        with pytest.raises(PendingFailed, match=r"has lost the last \d+ of its 20 changes.*rebuild --from layers"):
            Notes(disk)
    for path in disk.glob("availability.sqlite*"):
        if path.suffix != ".tail":
            path.unlink()
    notes = Notes(disk)
    assert notes.get("last") == ""
    asyncio.run(notes.close())
