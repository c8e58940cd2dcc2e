"""A rebuild keeps every acknowledged batch on the disk, unless it is forced."""

import errno
import resource
import shutil
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from harness.core import append_all, core_with_nodes, register_node
from harness.fakes import KEYRING, SECRET, CountingRandom, FakeClock
from tests.availability.lab import list_as_earlier_version
from tests.coordinator.test_recovering import Server, settings_of, start
from weft.coordinator.recovery.rebuild import Restored, begin_log, restore_from_journal, restore_from_layers
from weft.ledger.availability.cursors import Cursors
from weft.ledger.availability.layer import commit_to
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.log_assembly import rebuild_from_layers
from weft.ledger.availability.notes import Notes
from weft.ledger.core.snapshot import describe
from weft.ledger.core.state import state_digest
from weft.ledger.journal import Journal, SqliteJournal
from weft.ledger.journal.envelope import Kind, wrap
from weft.ledger.journal.snapshot_store import SnapshotFolder, seal_snapshot
from weft.model.batch import SealedBatch
from weft.model.commands import OpenTerm
from weft.model.errors import JournalFailed, SnapshotFailed
from weft.model.ids import Position
from weft.model.journal_address import JournalKind, JournalLocation
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.closing import closing

KEY = SigningKey.from_secret(SECRET, Domain.PUBLISHER)


LOG = core_with_nodes("1", "2", "3", "4").log
END = Position(len(LOG))
SHORT = LOG[:-2]
LATER = core_with_nodes("1", "2", "3", "4", "5").log[-1]


def envelope(sealed: SealedBatch) -> bytes:
    return wrap(KEY, sealed.batch.cluster_id, Kind.BATCH, sealed.batch.position, sealed.body)


async def prepare_disk(directory: Path, log: Sequence[SealedBatch], *, shipped: int = 0) -> None:
    """Write a journal with the whole log, and record that only a fallback has the batches in `log`."""
    journal = SqliteJournal(directory)
    await append_all(journal, LOG)
    await journal.close()
    batches = {sealed.batch.position: commit_to(envelope(sealed)) for sealed in log}
    await list_as_earlier_version(directory, batches, f"{LOG[0].batch.cluster_id.hex()} {shipped}")


async def restore(directory: Path, log: Sequence[SealedBatch], *, forced: bool = False) -> Restored:
    layer = MemoryLayer(FakeClock(), CountingRandom())
    for sealed in log:
        await layer.put(envelope(sealed))
    location = JournalLocation(kind=JournalKind.SQLITE)
    snapshots = SnapshotFolder(directory / "snapshots", KEY)
    return await restore_from_layers([layer], location, directory, snapshots, KEY, lambda _: None, forced=forced)


async def tail(directory: Path) -> Position:
    async with closing(SqliteJournal(directory)) as journal:
        return await journal.tail()


@pytest.mark.parametrize(("pending", "shipped"), [(LOG[-2:], 0), ((), END)])
async def test_rebuild_without_acknowledged_batches_is_refused(
    tmp_path: Path, pending: Sequence[SealedBatch], shipped: int
) -> None:
    disk = tmp_path
    await prepare_disk(disk, pending, shipped=shipped)
    with pytest.raises(JournalFailed, match=f"up to position {END}, .* the log only up to {END - 2}"):
        await restore(disk, SHORT)
    assert await tail(disk) == END
    assert (await restore(disk, LOG)).position == END, "a complete log is accepted"


async def test_rebuild_reports_ignored_snapshot_of_abandoned_log(tmp_path: Path) -> None:
    abandoned, continued = core_with_nodes("1"), core_with_nodes("1")
    for core, count in ((abandoned, 3), (continued, 1)):
        for number in range(count):
            core.execute(OpenTerm(writer=f"{number} of {count}", address=""))
            core.execute(register_node(f"{number}-of-{count}"))
    layer = MemoryLayer(FakeClock(), CountingRandom())
    for blob in [*map(envelope, continued.log), *seal_snapshot(describe(abandoned.state), KEY)]:
        await layer.put(blob)
    location, snapshots = JournalLocation(kind=JournalKind.SQLITE), SnapshotFolder(tmp_path / "snapshots", KEY)
    restored = await restore_from_layers([layer], location, tmp_path, snapshots, KEY, lambda _: None)
    assert restored.state_digest == state_digest(continued.state)
    assert await tail(tmp_path) == len(continued.log)
    (doubt,) = restored.doubts
    assert abandoned.state.marks.log_digest.hex() in doubt


async def test_rebuild_with_different_acknowledged_batch_is_refused(tmp_path: Path) -> None:
    disk, other = tmp_path, core_with_nodes("1", "2", "another", "4", "5").log
    await prepare_disk(disk, LOG[-2:])
    with pytest.raises(JournalFailed, match="that is not in the log"):
        await restore(disk, other)
    assert await tail(disk) == END


async def test_forced_rebuild_sets_cursors_aside(tmp_path: Path) -> None:
    disk, kept = tmp_path, tmp_path / "kept"
    kept.mkdir()
    await prepare_disk(disk, LOG[-3:], shipped=END)
    restored = await restore(disk, SHORT, forced=True)
    assert (restored.position, await tail(disk)) == (END - 2, END - 2)
    shutil.copy(restored.list_aside, kept / "availability.sqlite")
    for directory, available in ((disk, 0), (kept, END)):
        notes = Notes(directory)
        assert Cursors(notes).available == available
        await notes.close()


async def prepare_trimmed_disk(directory: Path) -> None:
    """Write a journal that begins after a snapshot, and this snapshot."""
    await prepare_disk(directory, ())
    snapshots = SnapshotFolder(directory / "snapshots", KEY)
    snapshots.open()
    for count in (1, 2):
        snapshots.write(describe(core_with_nodes(*"1234"[:count]).state))
    journal = SqliteJournal(directory)
    await journal.trim(Position(snapshots.positions()[-1] + 1))
    await journal.close()


async def replay(directory: Path) -> Restored:
    """Rebuild from the journal and the snapshots on this disk."""
    location, snapshots = JournalLocation(kind=JournalKind.SQLITE), SnapshotFolder(directory / "snapshots", KEY)
    return await restore_from_journal(location, directory, snapshots, KEYRING, lambda _: None)


def begin_another(directory: Path) -> Awaitable[object]:
    async def found(journal: Journal) -> None:
        await journal.append(core_with_nodes().log[0], Position(0))

    return begin_log(directory, SnapshotFolder(directory / "snapshots", KEY), found)


@pytest.mark.parametrize("rebuild", [replay, lambda disk: restore(disk, LOG)])
async def test_failed_snapshot_leaves_trimmed_journal_usable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rebuild: Callable[[Path], Awaitable[Restored]]
) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    await prepare_trimmed_disk(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr(SnapshotFolder, "_write_file", fail)
        with pytest.raises(SnapshotFailed, match="No space left"):
            await rebuild(tmp_path)
    assert (await replay(tmp_path)).position == END
    assert len(list((tmp_path / "snapshots").iterdir())) == 1, "snapshots of other positions are removed"


async def test_journal_that_does_not_fit_on_disk_is_not_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)

    async def rebuild_then_fill_disk(*arguments: Any, **options: Any) -> None:
        await rebuild_from_layers(*arguments, **options)
        # SQLite can no longer move its write-ahead log into the database.
        resource.setrlimit(resource.RLIMIT_FSIZE, (8_192, limits[1]))

    with monkeypatch.context() as patch:
        patch.setattr("weft.coordinator.recovery.rebuild.rebuild_from_layers", rebuild_then_fill_disk)
        try:
            with pytest.raises(JournalFailed, match=r"cannot complete .*journal\.sqlite"):
                await restore(tmp_path, LOG)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert await tail(tmp_path) == 0


@pytest.mark.parametrize("replace", [begin_another, lambda disk: restore(disk, SHORT)])
async def test_old_trimmed_journal_is_kept_with_its_snapshots(
    tmp_path: Path, replace: Callable[[Path], Awaitable[object]]
) -> None:
    disk, old = tmp_path / "disk", tmp_path / "old"
    disk.mkdir()
    old.mkdir()
    await prepare_trimmed_disk(disk)
    await replace(disk)
    assert await tail(disk) < END
    for name in ("journal.sqlite", "snapshots"):
        (disk / f"{name}.before-1").rename(old / name)
    assert (await replay(old)).position == END


async def kill_in_exchange(directory: Path, monkeypatch: pytest.MonkeyPatch, renames: int) -> Path:
    """Return a disk on which a rebuild was killed after this many renames."""
    source, disk = directory / "lived-in", directory / "disk"
    source.mkdir()
    count, rename = 0, Path.rename

    def rename_until_killed(path: Path, target: Path) -> Path:
        nonlocal count
        count += 1
        if count == renames + 1:
            raise InterruptedError
        return rename(path, target)

    await prepare_trimmed_disk(source)
    journal = SqliteJournal(source)
    await journal.append(LATER, END)
    # After a kill, appended batches are in the write-ahead log only.
    shutil.copytree(source, disk)
    await journal.close()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", rename_until_killed)
        with pytest.raises(InterruptedError):
            await restore(disk, LOG)
    return disk


@pytest.mark.parametrize("renames", range(9))
async def test_rebuild_finishes_killed_exchange_of_journals(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, renames: int
) -> None:
    disk = await kill_in_exchange(tmp_path, monkeypatch, renames)
    with pytest.raises(JournalFailed, match="a rebuild"):
        SqliteJournal(disk)
    assert (await replay(disk)).position == END
    again = SqliteJournal(disk)
    assert list(await again.read(Position(0), 100)) == LOG
    await again.close()
    assert not list(disk.glob("rebuilding*"))
    assert not list(disk.glob("*.before-2*"))


async def test_start_finishes_killed_exchange_of_journals(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = await kill_in_exchange(tmp_path, monkeypatch, 5)
    assert not (disk / "journal.sqlite").exists()
    layer = Server(FakeClock())
    await layer.hold(SHORT)
    assert await start(settings_of(disk), layer) == END, "the layers have less of the log"
