"""Locks a journal for one process. The kernel releases the lock when the process ends, so `kill -9` leaves nothing to
clean up.
"""

import os
import socket
from pathlib import Path

from weft.model.errors import JournalFailed, JournalLocked
from weft.model.remedy import with_remedy
from weft.runtime.closing import Closeable
from weft.runtime.files import try_lock
from weft.runtime.presence import Presence, holder_elsewhere


class ProcessLock(Closeable):
    """Held from `take` to `close`. The file is never removed, because two processes could then lock two files."""

    def __init__(self, descriptor: int, presence: Presence) -> None:
        self._descriptor = descriptor
        self._presence = presence

    @classmethod
    def take(cls, path: Path) -> "ProcessLock":
        """Take the lock and record the process id. Raises `JournalLocked` naming the file and the other process."""
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
            is_ours = try_lock(descriptor) and holder_elsewhere(path) is None
        except OSError as error:
            raise _refused(path, error) from error
        if not is_ours:
            # The process may be one of another container or machine, where the number means another process.
            pid, _, host = os.pread(descriptor, 320, 0).decode(errors="replace").strip().partition(" ")
            pid, where = pid or "unknown", f" on {host}" if host else ""
            os.close(descriptor)
            raise JournalLocked(
                f"{path} is held by process {pid}{where}, another coordinator on the same data directory; "
                "stop that one, or give this one its own directory with --data-dir",
                path=str(path),
                pid=pid,
            )
        try:
            os.ftruncate(descriptor, 0)
            os.pwrite(descriptor, f"{os.getpid()} {socket.gethostname()}\n".encode(), 0)
        except OSError as error:
            os.close(descriptor)
            raise _refused(path, error) from error
        return cls(descriptor, Presence(path))

    def close(self) -> None:
        if self._descriptor >= 0:
            self._presence.close()
            os.close(self._descriptor)
            self._descriptor = -1


def _refused(path: Path, error: OSError) -> JournalFailed:
    return JournalFailed(with_remedy(f"cannot write {path}: {error.strerror}", error.errno), path=str(path))
