"""Helpers to replace files durably, to sync directories and to lock files."""

import fcntl
import os
from collections.abc import Iterable
from pathlib import Path


def replace_file(path: Path, content: bytes) -> None:
    """Write a file that only this user can read. After a crash it has its old content or the new one, and no other."""
    draft = path.with_suffix(".new")
    write_synced(draft, [content])
    draft.replace(path)
    sync_directory(path.parent)


def write_synced(path: Path, parts: Iterable[bytes]) -> None:
    """Write a file that only this user can read, and wait until its bytes are on the disk."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with os.fdopen(descriptor, "wb") as file:
        file.writelines(parts)
        file.flush()
        os.fsync(file.fileno())


def sync_directory(directory: Path) -> None:
    """Sync a directory's entries to disk. Otherwise a power cut may undo a rename or a new file."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def try_lock(descriptor: int) -> bool:
    """Lock an open file; returns False if another process has the lock. The kernel unlocks it when the process ends."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
