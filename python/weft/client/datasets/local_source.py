"""A source in this machine's file system, which is usually a network file system."""

import os
import stat
from collections.abc import Iterator
from contextlib import suppress

from weft.client.datasets.mount_table import Location, mount_table
from weft.client.datasets.source import VERSION_BYTES, Info, Source, digest
from weft.client.datasets.statx import Attributes, fstat_at_server


class LocalSource(Source):
    """See `Source`."""

    shows_appends = True

    def identify(self, path: str) -> bytes:
        """See `Source`."""
        return mount_table().locate(path).name

    def real_path(self, path: str) -> str:
        """See `Source`."""
        return os.path.realpath(path, strict=True)

    def stat(self, path: str, prefers_folder: bool = False) -> Info:  # noqa: ARG002
        """See `Source`."""
        found = os.lstat(path)
        return _info_at(os.path.realpath(path) if stat.S_ISREG(found.st_mode) else path, found)

    def list(self, folder: str) -> Iterator[tuple[str, Info]]:
        """See `Source`."""
        with os.scandir(self.real_path(folder)) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    yield entry.name, _info_at(entry.path, entry.stat(follow_symlinks=False))

    def open(self, path: str) -> "_LocalFile":
        """See `Source`."""
        return _LocalFile(path)


class _LocalFile:
    def __init__(self, path: str) -> None:
        # Opening a named pipe must not wait for its writer.
        self._file = open(path, "rb", 0, opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK))  # noqa: SIM115
        self._location = mount_table().locate(os.readlink(f"/proc/self/fd/{self._file.fileno()}"))  # noqa: PTH115
        # The kernel's readahead would fetch blocks that other hosts have claimed.
        with suppress(OSError):
            os.posix_fadvise(self._file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)

    def stat(self, *, is_exact: bool = True) -> Info:
        return _info(self._location, (fstat_at_server if is_exact else os.fstat)(self._file.fileno()))

    def read_into(self, offset: int, into: memoryview) -> int:
        done = 0
        while done < len(into) and (count := os.preadv(self._file.fileno(), [into[done:]], offset + done)):
            done += count
        return done

    def close(self) -> None:
        self._file.close()


def _info(location: Location, found: Attributes | os.stat_result, target: bytes = b"") -> Info:
    # Renaming a folder changes no time of its files, so the inode is needed. sshfs makes one up on each host.
    inode = None if location.kind == "fuse.sshfs" else found.st_ino
    fields = found.st_size, found.st_mtime_ns, found.st_ctime_ns
    return Info(found.st_mode, *fields, digest(location.name, inode, fields, size=VERSION_BYTES), target)


def _info_at(path: str, found: os.stat_result) -> Info:
    target = os.readlink(os.fsencode(path)) if stat.S_ISLNK(found.st_mode) else b""  # noqa: PTH115 - it keeps every byte.
    return _info(mount_table().locate(path) if stat.S_ISREG(found.st_mode) else Location(b"", ""), found, target)
