"""A source in this machine's file system, which is usually a network file system."""

import ctypes
import errno
import os
import re
import stat
import struct
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from weft.client.datasets.source import VERSION_BYTES, Info, digest, machine_id

_CLUSTER_TYPES: Final = frozenset({"afs", "beegfs", "gpfs", "panfs", "wekafs"})
"""File systems that name no server, and are the same wherever they have the same name."""
_NAMES_SERVER: Final = re.compile(r"//|[^/]+:")
_NAMES_THIS_HOST: Final = re.compile(r"(//|[^/:]*@)?(localhost|127\.[\d.]+|\[::1\])[:/]")
_FOLDERS_MAX: Final = 65_536
_STATX_FLAGS, _STATX_BASIC_STATS = 0x1000 | 0x2000, 0x7FF
"""AT_EMPTY_PATH and AT_STATX_FORCE_SYNC."""
_STATX: Final = struct.Struct("=28xH10xQ48xqI4xqI132x")
"""The mode, the size, and the seconds and nanoseconds of ctime and mtime."""
_statx: Final = getattr(ctypes.CDLL(None, use_errno=True), "statx", None)


class _Place(NamedTuple):
    """A folder's name in the cluster, and the type of its file system."""

    name: bytes
    kind: str
    is_shared: bool


class LocalSource:
    """See `Source`."""

    lists_all = True

    def __init__(self) -> None:
        self._mounts = _read_mounts()
        self._place = lru_cache(_FOLDERS_MAX)(self._find_place)

    def identify(self, path: str) -> bytes:
        """The path within its file system, after that file system's server, or this machine."""
        if path in self._mounts:
            return self._place(path).name
        folder, _, name = path.rpartition("/")
        return self._place(folder or "/").name + b"/" + os.fsencode(name)

    def stat(self, path: str) -> Info:
        """See `Source`."""
        return _info_at(path, os.lstat(path))

    def list(self, folder: str) -> Iterator[tuple[str, Info]]:
        """See `Source`."""
        with os.scandir(folder) as entries:
            for entry in entries:
                with suppress(FileNotFoundError):
                    yield entry.name, _info_at(entry.path, entry.stat(follow_symlinks=False))

    def open(self, path: str) -> "_LocalFile":
        """See `Source`."""
        return _LocalFile(path)

    def _find_place(self, folder: str) -> _Place:
        if (place := self._mounts.get(folder)) is None:
            above, _, name = folder.rpartition("/")
            # After a chroot, the root may be no mount point.
            place = self._place(above or "/") if name or above else _Place(digest(machine_id(), os.getpid()), "", False)
            # Looking for links in a network file system would ask its server.
            if not place.is_shared and Path(folder).is_symlink() and (real := os.path.realpath(folder)) != folder:
                return self._place(real)
            place = place._replace(name=place.name + b"/" + os.fsencode(name))
        if place.kind == "autofs" and os.access(f"{folder}/.", os.F_OK):  # That has mounted it.
            self._mounts = _read_mounts()
            return self._mounts.get(folder, place)
        return place


class _LocalFile:
    def __init__(self, path: str) -> None:
        # Opening a named pipe must not wait for its writer.
        self._file = open(path, "rb", 0, opener=lambda name, flags: os.open(name, flags | os.O_NONBLOCK))  # noqa: SIM115
        # The kernel's readahead would fetch blocks that other hosts have claimed.
        with suppress(OSError):
            os.posix_fadvise(self._file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)

    def stat(self, *, is_exact: bool = True) -> Info:
        if is_exact and _statx is not None:
            found = ctypes.create_string_buffer(_STATX.size)
            if _statx(self._file.fileno(), b"", _STATX_FLAGS, _STATX_BASIC_STATS, found) == 0:
                mode, size, changed_s, changed_ns, modified_s, modified_ns = _STATX.unpack(found)
                return _info(mode, size, modified_s * 10**9 + modified_ns, changed_s * 10**9 + changed_ns)
            if (number := ctypes.get_errno()) not in (errno.ENOSYS, errno.EPERM):
                raise OSError(number, os.strerror(number), self._file.name)
        return _info_at("", os.fstat(self._file.fileno()))

    def read_into(self, offset: int, into: memoryview) -> int:
        done = 0
        while done < len(into) and (count := os.preadv(self._file.fileno(), [into[done:]], offset + done)):
            done += count
        return done

    def close(self) -> None:
        self._file.close()


def _info(mode: int, size: int, modified_ns: int, changed_ns: int, target: bytes = b"") -> Info:
    # Without the inode number, which many FUSE file systems make up on each host.
    return Info(mode, size, modified_ns, changed_ns, digest(size, modified_ns, changed_ns, size=VERSION_BYTES), target)


def _info_at(path: str, found: os.stat_result) -> Info:
    target = os.readlink(os.fsencode(path)) if stat.S_ISLNK(found.st_mode) else b""  # noqa: PTH115 - it keeps every byte.
    return _info(found.st_mode, found.st_size, found.st_mtime_ns, found.st_ctime_ns, target)


def _read_mounts() -> dict[str, _Place]:
    """By mount point. A file system that does not say where it is stored counts as this machine's."""
    mounts = {}
    for line in os.fsdecode(Path("/proc/self/mountinfo").read_bytes()).splitlines():
        fields = [re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), one) for one in line.split(" ")]
        (device, root, point), (kind, server) = fields[2:5], fields[fields.index("-", 6) + 1 :][:2]
        is_shared = kind in _CLUSTER_TYPES or bool(_NAMES_SERVER.match(server) and not _NAMES_THIS_HOST.match(server))
        name = digest(kind, server) if is_shared else digest(machine_id(), device, server)
        mounts[point] = _Place(name + os.fsencode(root.rstrip("/")), kind, is_shared)
    return mounts
