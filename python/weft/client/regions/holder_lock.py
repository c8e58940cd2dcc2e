"""Detects whether the process that holds an attachment still runs, if it ran on this machine.

The attachment of a killed process would block its region until the lease expires. So each process locks a small file
for every attachment it has, and the kernel releases the lock when the process ends. If another process of this machine
finds the file unlocked, the holder is gone. Without a file (another machine, another container, after a restart)
nothing is known, and the lease decides. The file stays until the coordinator has closed the attachment: it may not
answer now, and nothing else shows that the holder is gone.

The answer to a request for a temporary region may be lost. So its program locks a file for the region's name too, and
before it asks.

The locks are record locks, which a forked child does not inherit. Only that of a `read` attachment belongs to the open
file instead, so it is held until the last process that has inherited the mapping lets go (`inherited_leases.py`).

The files lie where a logout does not remove them: when an ordinary user's last session ends, logind removes that user's
files in /dev/shm and /run/user, also those of programs that go on. Processes of one machine may see different places,
so all of them are searched.
"""

import contextlib
import fcntl
import hashlib
import os
import struct
from pathlib import Path
from typing import Final

from weft.runtime.child_process import boot_id

# The first that can be written is used.
_ROOTS: Final = (Path("/run/lock"), Path("/var/tmp"), Path("/dev/shm"))  # noqa: S108
# Closing any descriptor of a file drops the process's record locks on it, so a process never opens its own files twice.
_held: set[str] = set()
_FOLDER: Final = "weft-attachments"
_FLOCK: Final = "hh4xqqi4x"
"""fcntl(2), `struct flock` with 64 bits: type, whence, start, length and the holder's process id."""
_WRITE_LOCK: Final = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)


class HolderLock:
    """Held for as long as an attachment is open, or until the process ends.

    `attachment_id` may be what `region_key` returns, for a region that is about to be made.
    """

    def __init__(self, attachment_id: str, *, is_inherited: bool = False) -> None:
        """Never fails: without the lock, only the lease shows that this process is gone."""
        self.attachment_id = attachment_id
        self._is_inherited = is_inherited
        self._creator = os.getpid()
        self._descriptor: int | None = None
        self._path: Path | None = None
        # Before the file appears, because another thread may be scanning.
        _held.add(attachment_id)
        for path in _paths_of(attachment_id):
            with contextlib.suppress(OSError):
                path.parent.mkdir(mode=0o700, exist_ok=True)
                # A file without a lock looks abandoned, so it gets its name only when it is locked.
                draft = path.with_name(f".{path.name}")
                descriptor = os.open(draft, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, 0o600)
                try:
                    fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK if is_inherited else fcntl.F_SETLK, _WRITE_LOCK)
                    self._file = os.fstat(descriptor)
                    draft.rename(path)
                except OSError:
                    draft.unlink(missing_ok=True)
                    os.close(descriptor)
                    raise
                self._descriptor, self._path = descriptor, path
                return
        _held.discard(attachment_id)

    @property
    def is_creator(self) -> bool:
        """Whether this process made the lock, and did not inherit it."""
        return os.getpid() == self._creator

    def take_alone(self) -> bool:
        """Stop sharing an inherited lock. Returns whether no other process has it; this one then holds it alone.

        Where that cannot be known, only its creator counts as the last.
        """
        if not self._is_inherited or self._path is None:
            return self.is_creator
        self.abandon()
        try:
            descriptor = os.open(self._path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
        except OSError:
            return self.is_creator
        try:
            fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _WRITE_LOCK)
        except OSError:
            os.close(descriptor)
            return False
        self._descriptor = descriptor
        return True

    def release(self) -> None:
        """Release the lock when the attachment has ended. Releasing twice is harmless."""
        if self._descriptor is None or self._path is None:
            return
        with contextlib.suppress(OSError):
            self._path.unlink()
        self.abandon()

    def abandon(self) -> None:
        """Release the lock but keep its file, so that programs of this machine find the attachment abandoned."""
        if self._descriptor is None:
            return
        # A child that became a daemon may have closed the descriptor, and opened another file under its number.
        with contextlib.suppress(OSError):
            if os.path.samestat(os.fstat(self._descriptor), self._file):
                os.close(self._descriptor)
        self._descriptor = None
        _held.discard(self.attachment_id)


def region_key(name: str) -> str:
    """What to lock for a region of which no attachment is known yet."""
    return f"region-{hashlib.sha256(name.encode()).hexdigest()[:32]}"


def is_abandoned(attachment_id: str) -> bool:
    """Whether a process of this machine held the attachment and ended without closing it."""
    return attachment_id not in _held and any(map(_is_unlocked, _paths_of(attachment_id)))


def all_abandoned() -> list[str]:
    """Every attachment and region that processes of this user have abandoned here. Root sees those of all users."""
    users = "*" if os.getuid() == 0 else str(os.getuid())
    names = (f"{_FOLDER}-{users}-{boot_id()}", f"{_FOLDER}-{users}")
    folders = [folder for root in _ROOTS for name in names for folder in _find(root, name)]
    found = {path.name: path for folder in folders for path in _find(folder, "[!.]*")}
    return sorted(key for key, path in found.items() if key not in _held and _is_unlocked(path))


def forget(attachment_id: str) -> None:
    """Remove the files of an abandoned attachment, which the coordinator has closed."""
    for root in _ROOTS:
        for path in _find(root, f"{_FOLDER}-*/{attachment_id}"):
            if attachment_id not in _held and _is_unlocked(path):
                with contextlib.suppress(OSError):
                    path.unlink()


def remove_empty_folders() -> None:
    """Remove this user's folders if they hold no lock. The next lock creates its folder again."""
    for path in _paths_of("any"):
        with contextlib.suppress(OSError):
            path.parent.rmdir()


def _find(folder: Path, pattern: str) -> list[Path]:
    """The files of this pattern. None if the folder cannot be read, as by a process that may open no more files."""
    try:
        return list(folder.glob(pattern))
    except OSError:
        return []


def _is_unlocked(path: Path) -> bool:
    """Whether a file of this user (for root, of any) is there, and no process has its lock. Only looks."""
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
    except OSError:
        return False
    try:
        if os.getuid() not in (0, os.fstat(descriptor).st_uid):
            return False
        kind, *_ = struct.unpack(_FLOCK, fcntl.fcntl(descriptor, fcntl.F_GETLK, _WRITE_LOCK))
        # The holder may have released it since it was opened. It unlinks before it unlocks, so check in reverse order.
        return bool(kind == fcntl.F_UNLCK) and os.fstat(descriptor).st_nlink > 0
    except OSError:
        return False
    finally:
        os.close(descriptor)


def _paths_of(attachment_id: str) -> list[Path]:
    """Where the file may be. The machine's current run is in the name.

    On a shared disk, a lock could look free from another machine, and so could one in a copy of a virtual machine.
    """
    folder = f"{_FOLDER}-{os.getuid()}"
    now = f"{folder}-{boot_id()}"
    return [root / (folder if root == _ROOTS[-1] else now) / attachment_id for root in _ROOTS]
