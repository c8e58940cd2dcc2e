"""What the cache needs of the place where a dataset is stored. A source is only ever read."""

import hashlib
import logging
import stat
import time
from collections.abc import Iterator
from functools import cache, lru_cache
from pathlib import Path
from typing import Final, NamedTuple, Protocol

VERSION_BYTES: Final = 12
UNKNOWN_NS: Final = -(2**63)
"""In place of `changed_ns`, if changes cannot be noticed."""
_SETTLED_NS: Final = 2_100_000_000
"""Some file systems count time in whole seconds, so a second change within this time may not change the version."""
_SKEW_NS_MAX: Final = 60_000_000_000
"""How far a file server's clock may be ahead."""
IRREGULAR: Final = "/"
"""The name of an extra entry in a listing that omits objects, because a file tree cannot represent their names."""


class Uncacheable(Exception):  # noqa: N818 - it is no error where the call can be passed to the source.
    """Only the source itself can answer a call."""


class Info(NamedTuple):
    """A file, a folder or a symbolic link.

    `version` identifies a file's content among all files of all sources, and was last changed at `changed_ns`.
    """

    mode: int
    size: int = 0
    modified_ns: int = 0
    changed_ns: int = 0
    version: bytes = bytes(VERSION_BYTES)
    target: bytes = b""

    @property
    def is_settled(self) -> bool:
        """Whether any further change will give it another version."""
        return self.changed_ns != UNKNOWN_NS and is_settled_after(time.time_ns() - self.changed_ns)


FOLDER: Final = Info(stat.S_IFDIR | 0o555)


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

    lists_all: bool = True
    """Whether a file that its folder's listing lacks does not exist."""
    shows_appends: bool = False
    """Whether a file that is open at the source shows what is appended to it. An object keeps its size."""

    def join(self, folder: str, relative: str) -> str:
        """The path of something below a folder."""
        return f"{folder.rstrip('/')}/{relative}" if folder else relative

    def real_path(self, path: str) -> str:
        """The path with all links resolved."""
        return path

    def identify(self, path: str) -> bytes:
        """A name for a real path that is equal on two hosts only if they see the same file there."""

    def stat(self, path: str, prefers_folder: bool = False) -> Info:
        """What is at a path. A link is not followed. A URL may be both a file and a folder."""

    def list(self, folder: str) -> Iterator[tuple[str, Info]]:
        """The entries of a folder."""

    def open(self, path: str) -> SourceFile:
        """Open a file, following links."""


def is_settled_after(age_ns: int) -> bool:
    """Whether a timestamp of this age differs from that of any further change."""
    return not -_SKEW_NS_MAX < age_ns < _SETTLED_NS


@lru_cache(256)
def warn_once(message: str) -> None:
    """Log a warning, unless it was logged recently."""
    logging.getLogger("weft.client.cache").warning(message)


def digest(*parts: object, size: int = 20) -> bytes:
    """A hash of strings, bytes and numbers. Keys are made of it, so that they reveal no path."""
    return hashlib.blake2b(ascii(parts).encode(), digest_size=size).digest()


@cache
def machine_id() -> str:
    """Tells this machine from others, until it reboots."""
    return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
