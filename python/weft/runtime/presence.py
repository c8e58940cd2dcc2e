"""Finds out whether a process of another machine uses a directory, where file locks do not tell.

NFS with `nolock` and Lustre with `localflock` grant a lock on every machine. So the holder of a lock also names its
machine in a file next to the lock, and removes the file when it exits. A process that finds another machine's name
there appends a question, and the holder answers by removing it. Without an answer, the file was left by a crash or was
copied. Until it is asked, the holder only reads, so an idle machine does not write to its disk.
"""

import contextlib
import os
import socket
import threading
import time
from pathlib import Path
from typing import Final

from weft.runtime.child_process import boot_id

_LOOK_S: Final = 0.25
_ANSWER_S: Final = 3.0
"""How long a holder has to answer."""
_SAME_NAME_ANSWER_S: Final = 1.0
"""The same if it has this machine's hostname, and so is most likely this machine before a power cut."""
_QUESTION: Final = b"?\n"


class Presence:
    """Answers for the holder of the lock at `lock`, until `close`. On a full disk the lock alone has to do."""

    def __init__(self, lock: Path) -> None:
        self._path, self._name = _beside(lock), _own_name()
        self._closed = threading.Event()
        with contextlib.suppress(OSError):
            self._path.touch(mode=0o600)
            self._path.write_bytes(self._name)
        threading.Thread(target=self._answer, name="weft presence", daemon=True).start()

    def close(self) -> None:
        """Remove the file. Call it before the lock is released; safe to repeat."""
        if not self._closed.is_set():
            self._closed.set()
            with contextlib.suppress(OSError):
                if self._path.read_bytes().startswith(self._name):
                    self._path.unlink()

    def _answer(self) -> None:
        while not self._closed.wait(_LOOK_S):
            with contextlib.suppress(OSError):
                # Opened anew each time: only that makes NFS check its cached content.
                if self._path.read_bytes().startswith(self._name + _QUESTION):
                    os.truncate(self._path, len(self._name))


_unanswered: set[tuple[Path, bytes]] = set()
"""The files and names that this process has asked in vain. One command may check a lock several times."""


def holder_elsewhere(lock: Path) -> str | None:
    """The hostname of another machine or container on which the holder of a lock is running, or None."""
    path = _beside(lock)
    try:
        name = path.read_bytes().partition(b"\n")[0] + b"\n"
        if name in (b"\n", _own_name()) or (path, name) in _unanswered:
            return None
        with path.open("r+b") as file:
            file.seek(len(name))
            file.write(_QUESTION)
        host = name.decode(errors="replace").strip().partition(" ")[2]
        ends_s = time.monotonic() + (_SAME_NAME_ANSWER_S if host == socket.gethostname() else _ANSWER_S)
        while time.monotonic() < ends_s:
            time.sleep(_LOOK_S / 2)
            if path.read_bytes() == name:
                return host
        _unanswered.add((path, name))
    except OSError:
        pass
    return None


def _beside(lock: Path) -> Path:
    return lock.with_name(f"{lock.name}.holder")


def _own_name() -> bytes:
    return f"{boot_id() or '-'} {socket.gethostname()}\n".encode()
