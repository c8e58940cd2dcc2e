"""Files in memory that a VMM maps as its guest's memory.

They are anonymous: no other user can open them or make them first, no `/dev/shm` limits them, and each ends with the
last process that uses it, however that ends.
"""

import contextlib
import mmap
import os
import socket
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final, Self

from weft.runtime.memfd import create_memfd

# Looking for the file of another copy takes milliseconds. Another user may hold the name for ever, and must not matter.
_TURN_S: Final = 2.0
_PAUSE_S: Final = 0.005


class MemoryFile:
    """An open file in memory, as a context manager."""

    def __init__(self, descriptor: int, size_bytes: int) -> None:
        self._descriptor = descriptor
        self.size_bytes: Final = size_bytes

    @classmethod
    def create(cls, name: str, size_bytes: int) -> Self:
        """Make an empty one. The name is only for people who look at a process."""
        descriptor = create_memfd(name)
        os.fchmod(descriptor, 0o600)
        os.ftruncate(descriptor, size_bytes)
        return cls(descriptor, size_bytes)

    @classmethod
    def in_common(cls, identity: str, size_bytes: int, others: Callable[[], Iterable[int]]) -> Self:
        """The file that copies of one saved guest have in common on this machine.

        Every copy's VMM maps it privately. What comes from the lenders is written there once, and what a copy changes
        is its own, which the kernel takes care of. `identity` differs for every guest that was ever saved, and `others`
        returns the processes that may serve copies of it.
        """
        name = f"weft-copies-{identity}"
        # Two copies that start together would make two files.
        with _turn(f"{name}-{os.geteuid()}"):
            found = (_find(name, process) for process in others() if process != os.getpid())
            descriptor = next((one for one in found if one is not None), None)
            return cls.create(name, size_bytes) if descriptor is None else cls(descriptor, size_bytes)

    @property
    def path(self) -> Path:
        """Where a process that this one starts can open it."""
        return Path(f"/proc/{os.getpid()}/fd/{self._descriptor}")

    def empty(self) -> None:
        """Give its memory back to this machine. Pages that copies still need come again when they are touched."""
        with mmap.mmap(self._descriptor, self.size_bytes) as content:
            content.madvise(mmap.MADV_REMOVE)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        os.close(self._descriptor)


@contextlib.contextmanager
def _turn(name: str) -> Iterator[None]:
    """Let one process at a time into the block, as far as other users do not prevent that."""
    ends_at = time.monotonic() + _TURN_S
    with socket.socket(socket.AF_UNIX) as sign:
        while time.monotonic() < ends_at:
            try:
                # A name without a file, which ends with the process.
                sign.bind(f"\0{name}")
                break
            except OSError:
                time.sleep(_PAUSE_S)
        yield


def _find(name: str, process: int) -> int | None:
    """Open the file of this name in another process of this user; None if it has none."""
    with contextlib.suppress(OSError):
        for path in Path(f"/proc/{process}/fd").iterdir():
            if not _is_called(path, name):
                continue
            descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NONBLOCK)
            # Another user's process may have put something else there meanwhile.
            if _is_called(Path(f"/proc/self/fd/{descriptor}"), name) and os.fstat(descriptor).st_uid == os.geteuid():
                return descriptor
            os.close(descriptor)
    return None


def _is_called(path: Path, name: str) -> bool:
    # The process may have closed the descriptor since it was listed.
    with contextlib.suppress(FileNotFoundError):
        return str(path.readlink()) == f"/memfd:{name} (deleted)"
    return False
