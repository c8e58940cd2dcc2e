"""Replaces the journal and the snapshots on a disk with new ones, which are complete in the directory `rebuilding`.

The old files are kept under other names, all with the same number. No coordinator opens the journal while `rebuilding`
exists.

What if the process is killed between two renames? Before the first one it writes a note into `rebuilding`, with the
number for the old files. The next rebuild or start finds this note and does the remaining renames first. It must not
rebuild from the old files instead, because some of them may have their new names already.
"""

import shutil
from pathlib import Path
from typing import Final

from weft.ledger.journal.lock import ProcessLock
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.journal.sqlite import FILE_NAME, TAIL_NOTE, UNFINISHED
from weft.model.decoding import decode_count
from weft.model.errors import JournalFailed
from weft.runtime.files import replace_file, sync_directory

NEW_SNAPSHOTS: Final = "snapshots"
"""The folder in `rebuilding` for the snapshots of the new journal."""
_NOTE: Final = "exchange"
_LOG_FILES: Final = (f"{FILE_NAME}-wal", f"{FILE_NAME}-shm")
"""These files exist only beside the old database, because the new one was closed."""


def exchange_files(directory: Path, snapshots: SnapshotFolder) -> str:
    """Replace the old journal and snapshots; returns the old journal's new path, or "" if there was none."""
    number = free_number(directory, snapshots)
    replace_file(directory / UNFINISHED / _NOTE, str(number).encode())
    sync_directory(directory)
    return _rename_all(directory, snapshots, number)


def finish_exchange(directory: Path, snapshots: SnapshotFolder) -> None:
    """Do the remaining renames of an exchange that was interrupted. The caller has the journal's lock."""
    note = directory / UNFINISHED / _NOTE
    if not note.exists():
        return
    if (number := decode_count(note.read_text(errors="replace").strip())) is None:
        raise JournalFailed(
            f"{note} is damaged, so an interrupted rebuild cannot be finished; write into it the highest N of the "
            f"files {directory / FILE_NAME}.before-N* if that rebuild renamed them, or else a higher number",
            path=str(note),
        )
    _rename_all(directory, snapshots, number)


def finish_exchange_if_any(directory: Path, snapshots: SnapshotFolder) -> None:
    """Take the journal's lock and finish an interrupted exchange. Raises `JournalLocked` if one is still running."""
    if (directory / UNFINISHED / _NOTE).exists():
        with ProcessLock.take(directory / f"{FILE_NAME}.lock"):
            finish_exchange(directory, snapshots)


def free_number(directory: Path, snapshots: SnapshotFolder) -> int:
    """The first number under which neither an old journal nor old snapshots are kept."""
    number = 1
    while any(directory.glob(f"{FILE_NAME}.before-{number}*")) or old_snapshots(snapshots, number).exists():
        number += 1
    return number


def old_snapshots(snapshots: SnapshotFolder, number: int) -> Path:
    """The folder in which the snapshots of an old journal are kept."""
    return snapshots.directory.with_name(f"{snapshots.directory.name}.before-{number}")


def describe_old(journal: str, snapshots: SnapshotFolder) -> str:
    """Say where an old journal is, and its snapshots: a trimmed journal cannot be opened without them."""
    kept = old_snapshots(snapshots, int(journal.rpartition("-")[2]))
    return f"the old journal is {journal}" + (f", and its snapshots are in {kept}" if kept.exists() else "")


def _rename_all(directory: Path, snapshots: SnapshotFolder, number: int) -> str:
    """Do the renames that were not done yet. A new file that is no longer in `rebuilding` is in its place already."""
    unfinished, aside = directory / UNFINISHED, directory / f"{FILE_NAME}.before-{number}"
    if (unfinished / FILE_NAME).exists():
        # SQLite would replay an old write-ahead log into the new database, so this is moved first.
        for name in _LOG_FILES:
            _rename(directory / name, _old_name(aside, name))
    for name in (TAIL_NOTE, FILE_NAME):
        _replace(directory / name, unfinished / name, _old_name(aside, name))
    _replace(snapshots.directory, unfinished / NEW_SNAPSHOTS, old_snapshots(snapshots, number))
    # Removing a directory takes several steps, and only a complete `rebuilding` may be found after a kill.
    done = directory / f"{UNFINISHED}.done"
    shutil.rmtree(done, ignore_errors=True)
    _rename(unfinished, done)
    shutil.rmtree(done, ignore_errors=True)
    return str(aside) if any(directory.glob(f"{aside.name}*")) else ""


def _old_name(aside: Path, name: str) -> Path:
    return aside.with_name(aside.name + name.removeprefix(FILE_NAME))


def _replace(old: Path, new: Path, aside: Path) -> None:
    """Rename `old` to `aside`, then `new` to `old`. An empty old directory is not kept."""
    if new.exists():
        if not old.is_dir() or any(old.iterdir()):
            _rename(old, aside)
        _rename(new, old)


def _rename(path: Path, to: Path) -> None:
    if path.exists():
        path.rename(to)
        sync_directory(path.parent)
        if to.parent != path.parent:
            sync_directory(to.parent)
