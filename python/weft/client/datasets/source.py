"""What the cache needs of the place where a dataset is stored. A source is only ever read."""

import hashlib
import time
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple, Protocol

VERSION_BYTES: Final = 12
UNKNOWN_NS: Final = -(2**63)
"""In place of `changed_ns`, if changes cannot be noticed."""
_SETTLED_NS: Final = 2_100_000_000
"""Some file systems count time in whole seconds, so a second change within this time may not change the version."""
_SKEW_NS_MAX: Final = 60_000_000_000
"""How far a file server's clock may be ahead."""


class Info(NamedTuple):
    """A file, a folder or a symbolic link. `version` changes with the content, and was last changed at `changed_ns`."""

    mode: int
    size: int = 0
    modified_ns: int = 0
    changed_ns: int = 0
    version: bytes = bytes(VERSION_BYTES)
    target: bytes = b""

    @property
    def is_settled(self) -> bool:
        """Whether any further change will give it another version."""
        return self.changed_ns != UNKNOWN_NS and not -_SKEW_NS_MAX < time.time_ns() - self.changed_ns < _SETTLED_NS


class SourceFile(Protocol):
    """An open file. Threads may share it."""

    def stat(self, *, is_exact: bool = True) -> Info:
        """What it is now. Unless that `is_exact`, a network file system may answer from its own cache."""

    def read_into(self, offset: int, into: memoryview) -> int:
        """Fill a buffer, and return the number of bytes: fewer only at the end of the file."""

    def close(self) -> None:
        """Release it."""


class Source(Protocol):
    """Paths are absolute. Errors are the source's own."""

    @property
    def lists_all(self) -> bool:
        """Whether a file that its folder's listing lacks does not exist."""

    def identify(self, path: str) -> bytes:
        """A name for a path that is equal on two hosts only if they see the same file there."""

    def stat(self, path: str) -> Info:
        """What is at a path. A link is not followed."""

    def list(self, folder: str) -> Iterator[tuple[str, Info]]:
        """The entries of a folder."""

    def open(self, path: str) -> SourceFile:
        """Open a file, following links."""


def digest(*parts: object, size: int = 20) -> bytes:
    """A hash of strings, bytes and numbers. Keys are made of it, so that they reveal no path."""
    return hashlib.blake2b(ascii(parts).encode(), digest_size=size).digest()


@cache
def machine_id() -> str:
    """Tells this machine from others, until it reboots."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
