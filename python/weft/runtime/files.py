"""Helpers to replace files durably, to sync directories and to lock files."""

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import BinaryIO


def replace_file(path: Path, content: bytes, *, owner: int | None = None) -> None:
    """Write a file that only this user or `owner` can read. After a crash it has its old content or the new one."""
    with replacing(path) as file:
        if owner is not None:
            os.fchown(file.fileno(), owner, -1)
        file.write(content)
    sync_directory(path.parent)


@contextlib.contextmanager
def replacing(
    path: Path, *, mode: int = 0o600, rename: Callable[[Path, Path], object] | None = None
) -> Iterator[BinaryIO]:
    """Yield a new file, which is synced and renamed to `path` after the block. An exception leaves `path` as it was.

    The umask applies to `mode`. The new name survives a power cut only after `sync_directory`. `rename` takes the
    place of `Path.replace`.
    """
    # Without the target's name, which may be as long as the file system allows.
    draft = path.with_name(f".weft-{os.getpid()}.{os.urandom(4).hex()}")
    # O_EXCL follows no link that the directory's owner may have put there.
    descriptor = os.open(draft, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
    try:
        with os.fdopen(descriptor, "wb") as file:
            yield file
            file.flush()
            os.fsync(descriptor)
        (rename or Path.replace)(draft, path)
    finally:
        with contextlib.suppress(OSError):
            draft.unlink()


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
