"""Reads files that others name or write, in bounded time and memory."""

import errno
import io
import os
import stat
from pathlib import Path
from typing import BinaryIO, Final

from weft.model.sizes import format_size

_PART_BYTES: Final = 1 << 20


def open_regular(path: Path) -> BinaryIO:
    """Open a file for reading. Raises OSError for a pipe or a device, which may block or never end."""
    file = open(path, "rb", opener=_open_without_waiting)  # noqa: SIM115 - the caller closes it.
    if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
        file.close()
        raise OSError(errno.EINVAL, "it is a pipe or a device, not a regular file", str(path))
    os.set_blocking(file.fileno(), True)
    return file


def read_regular(path: Path, bytes_max: int) -> bytes:
    """The content of a regular file. Raises OSError, also if it is larger."""
    with open_regular(path) as file:
        if os.fstat(file.fileno()).st_size > bytes_max:
            raise _too_large(bytes_max)
        return read_at_most(file, bytes_max)


def read_at_most(file: BinaryIO | io.BufferedIOBase, bytes_max: int) -> bytes:
    """The rest of a file or a stream. Raises OSError if it is larger."""
    content = io.BytesIO()
    # One read would allocate the whole limit.
    while part := file.read(_PART_BYTES):
        if content.tell() + len(part) > bytes_max:
            raise _too_large(bytes_max)
        content.write(part)
    return content.getvalue()


def _open_without_waiting(path: str, flags: int) -> int:
    return os.open(path, flags | os.O_NONBLOCK | os.O_NOCTTY)


def _too_large(bytes_max: int) -> OSError:
    return OSError(errno.EFBIG, f"it exceeds the limit of {format_size(bytes_max)}")
