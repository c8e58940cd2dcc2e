"""`weft ledger rebuild --from journal`: salvages a damaged journal file when no layer has the log.

The files are copied, the copy is repaired as far as possible (`weft.ledger.journal.sqlite_repair`), and its batches go
into a new journal, each verified against the one before it. If that ends before the last acknowledged batch, the log is
refused, unless an operator gives up the missing batches with `--force`.

What if the repair makes it worse? A power cut may have torn a transaction that was never acknowledged, and SQLite is
right to ignore that one. So the unrepaired copy is tried too, and the one that leads further is used.
"""

import asyncio
import contextlib
import shutil
from pathlib import Path

import msgspec

from weft.coordinator.recovery.rebuild import Restored, rebuild_beside, replay_journal, undamaged_snapshots
from weft.ledger.availability.acknowledged_log import check_rebuilt
from weft.ledger.availability.log_assembly import JournalTarget, OnProgress
from weft.ledger.journal import Journal, SqliteJournal
from weft.ledger.journal.authentication import AuthenticatedJournal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.journal.sqlite import FILE_NAME, TAIL_NOTE, UNFINISHED, check_layout
from weft.ledger.journal.sqlite_repair import repair_batch, repair_checksums
from weft.ledger.journal.tail_note import Tail, read_tail
from weft.ledger.publisher_key import PublisherKey
from weft.model.errors import JournalDamaged, JournalFailed, JournalTrimmed
from weft.model.ids import Position
from weft.model.keyring import Keyring


async def salvage_journal(
    directory: Path, snapshots: SnapshotFolder, keyring: Keyring, report: OnProgress, *, forced: bool
) -> Restored:
    """Rebuild a journal from its own files and the snapshots on this disk.

    Raises `JournalDamaged`, and changes nothing, if acknowledged batches are missing; `forced` gives them up. The old
    files are kept under another name.
    """
    check_layout(directory / FILE_NAME)
    copy = directory / f"{UNFINISHED}.old"
    noted: Tail | None = None

    async def fill(target: JournalTarget) -> None:
        nonlocal noted
        noted = read_tail(directory / TAIL_NOTE)
        try:
            await _recover_longest(directory, copy, target, snapshots, keyring, report, noted)
        finally:
            shutil.rmtree(copy, ignore_errors=True)
        _check(directory, target, noted, forced=forced)

    async def check(target: JournalTarget) -> str:
        key = PublisherKey(keyring)
        return await check_rebuilt(directory, target.state, target.journal, key, "the journal", forced=forced)

    restored = await rebuild_beside(directory, snapshots, fill, check)
    if noted is None or noted.position <= restored.position:
        return restored
    given_up = f"discarding acknowledged batches: positions {restored.position + 1} to {noted.position}"
    return msgspec.structs.replace(restored, doubts=(*restored.doubts, given_up))


def _check(directory: Path, target: JournalTarget, noted: Tail | None, *, forced: bool) -> None:
    marks = target.state.marks
    if target.state.ledger is None:
        raise JournalDamaged(
            f"no log remains in {directory}; to start a new one: weft ledger begin",
            path=str(directory),
            position=1,
        )
    if not forced and noted is not None and marks.position < noted.position:
        raise JournalDamaged(
            f"the log in {directory} can be repaired from position 1 to {marks.position}, but batches up to "
            f"{noted.position} were acknowledged; discard the rest with --force, or restore the journal from a backup",
            path=str(directory),
            position=marks.position + 1,
        )


async def _recover_longest(
    directory: Path,
    copy: Path,
    target: JournalTarget,
    snapshots: SnapshotFolder,
    keyring: Keyring,
    report: OnProgress,
    noted: Tail | None,
) -> None:
    """Rebuild from a copy with repaired checksums. If that does not reach the end, try the unrepaired copy too."""

    async def follow_copy(*, is_repaired: bool) -> int:
        await target.forget()
        try:
            await asyncio.to_thread(copy_journal, directory, copy, is_repaired=is_repaired)
        except OSError as error:
            raise JournalFailed(
                f"cannot copy the journal to {copy} for repair: {error.strerror}; fix this and rerun the rebuild",
                path=str(copy),
            ) from error
        await _replay_until_damage(copy, target, snapshots, keyring, report)
        return target.state.marks.position

    repaired = await follow_copy(is_repaired=True)
    if noted is not None and repaired >= noted.position:
        return
    if await follow_copy(is_repaired=False) < repaired:
        await follow_copy(is_repaired=True)


async def _replay_until_damage(
    copy: Path, target: JournalTarget, snapshots: SnapshotFolder, keyring: Keyring, report: OnProgress
) -> None:
    """Rebuild from a journal up to its first damaged batch, then from a later snapshot if there is one."""
    whole = list(undamaged_snapshots(snapshots))
    journal: Journal | None = None
    with contextlib.suppress(JournalFailed):
        journal = AuthenticatedJournal(SqliteJournal(copy), lambda: keyring, is_shared=False)
    if journal is not None:
        try:
            with contextlib.suppress(JournalDamaged, JournalTrimmed):
                await replay_journal(journal, snapshots, report, target)
            # Batches are read in runs, and the damaged run was skipped. Its batches before the damage are good.
            await _replay_single_batches(journal, copy / FILE_NAME, target)
        finally:
            await journal.close()
    if whole and whole[-1].position > target.state.marks.position:
        await target.begin(whole[-1])


async def _replay_single_batches(journal: Journal, path: Path, target: JournalTarget) -> None:
    """Apply one batch at a time, and repair each damaged one if possible."""
    repaired = 0
    while True:
        try:
            run = await journal.read(target.state.marks.position, 1)
        except JournalTrimmed:
            return
        except JournalDamaged:
            due = Position(target.state.marks.position + 1)
            if repaired == due or not await asyncio.to_thread(repair_batch, path, due):
                return
            repaired = due
            continue
        if not run:
            return
        try:
            await target.take(run[0])
        except JournalDamaged:
            return


def copy_journal(directory: Path, copy: Path, *, is_repaired: bool) -> None:
    """Copy a journal without its tail note: SQLite changes a damaged write-ahead log as soon as it opens it."""
    shutil.rmtree(copy, ignore_errors=True)
    copy.mkdir(mode=0o700)
    for end in ("-wal", ""):
        if (directory / f"{FILE_NAME}{end}").exists():
            shutil.copyfile(directory / f"{FILE_NAME}{end}", copy / f"{FILE_NAME}{end}")
    if is_repaired:
        repair_checksums(copy / f"{FILE_NAME}-wal")
