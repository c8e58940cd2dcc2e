"""The parts of statx(2) that `os.stat` lacks."""

import ctypes
import errno
import os
import struct
from typing import Final, NamedTuple

_AT_FDCWD, _AT_EMPTY_PATH, _AT_FORCE_SYNC, _AT_DONT_SYNC = -100, 0x1000, 0x2000, 0x4000
_BASIC_STATS, _MNT_ID_UNIQUE = 0x7FF, 0x4000
_ATTRIBUTES: Final = struct.Struct("=28xH2xQQ48xqI4xqI132x")
"""The mode, the inode, the size, and the seconds and nanoseconds of ctime and mtime."""
_MASK_AND_MOUNT: Final = struct.Struct("=I140xQ104x")
_statx: Final = getattr(ctypes.CDLL(None, use_errno=True), "statx", None)


class Attributes(NamedTuple):
    """Some fields of `os.stat_result`."""

    st_mode: int
    st_ino: int
    st_size: int
    st_mtime_ns: int
    st_ctime_ns: int


def fstat_at_server(descriptor: int) -> Attributes | os.stat_result:
    """Like `os.fstat`, but bypasses the attribute cache of a network file system."""
    if _statx is not None:
        found = ctypes.create_string_buffer(_ATTRIBUTES.size)
        if _statx(descriptor, b"", _AT_EMPTY_PATH | _AT_FORCE_SYNC, _BASIC_STATS, found) == 0:
            mode, inode, size, changed_s, changed_ns, modified_s, modified_ns = _ATTRIBUTES.unpack(found)
            return Attributes(mode, inode, size, modified_s * 10**9 + modified_ns, changed_s * 10**9 + changed_ns)
        if (number := ctypes.get_errno()) not in (errno.ENOSYS, errno.EPERM):
            raise OSError(number, os.strerror(number))
    return os.fstat(descriptor)


def unique_mount_id(path: str) -> int | None:
    """An ID of a path's mount that is never reused, or None before Linux 6.8."""
    found = ctypes.create_string_buffer(_MASK_AND_MOUNT.size)
    if _statx is None or _statx(_AT_FDCWD, os.fsencode(path), _AT_DONT_SYNC, _MNT_ID_UNIQUE, found) != 0:
        return None
    mask, mount_id = _MASK_AND_MOUNT.unpack(found)
    return mount_id if mask & _MNT_ID_UNIQUE else None
