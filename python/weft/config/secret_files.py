"""Reads the files that settings name: secrets, keys and certificates. Others must not be able to read private ones."""

import errno
import os
import stat
from pathlib import Path
from typing import Final

from weft.config.reading import clean, trim
from weft.model.errors import Misconfigured
from weft.model.escaping import quote_word
from weft.model.text_files import decode_text

FILE_BYTES_MAX: Final = 4 << 20
"""Secrets and keys have a few kilobytes, and all authorities of a system some hundred. Larger files are wrong paths."""
_NO_MODES: Final = (
    " (if that has no effect, the file system does not support permissions: move the file to one that does)"
)


def read_file(path: Path, name: str, *, is_private: bool) -> bytes:
    """The content of a small file. Raises `Misconfigured`, naming `name`.

    A private file must not be readable by other users. But some cannot be changed: container tools mount keys with mode
    0440 or 0444, or read-only. These are accepted, and so are files that root shares with a group.
    """
    try:
        # Opened once, so that the file that is checked is the one that is read; a pipe without a writer does not block.
        with open(os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK), "rb") as file:  # noqa: PTH123 - a descriptor
            found = os.fstat(file.fileno())
            if not stat.S_ISREG(found.st_mode) or found.st_size > FILE_BYTES_MAX:
                raise Misconfigured(f"{name}: {path} is not a secret or certificate file", variable=name)
            if is_private and _is_exposed(found, os.fstatvfs(file.fileno())):
                remedy = f"chmod 600 {quote_word(path)}{_NO_MODES}"
                raise Misconfigured(f"{name}: others can read {path}; run: {remedy}", variable=name)
            return file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        advice = "; give this process's user read permission" if error.errno == errno.EACCES else ""
        raise Misconfigured(f"{name}: cannot read {path}: {error.strerror}{advice}", variable=name) from error


def read_text(path: Path, name: str, *, is_private: bool, with_quotes: bool = False) -> str:
    """The text in a file, without what editors leave around it. Raises `Misconfigured`, naming `name`."""
    content = read_file(path, name, is_private=is_private)
    try:
        return (trim if with_quotes else clean)(decode_text(content))
    except ValueError as error:
        raise Misconfigured(f"{name}: {path} cannot be used: {error}", variable=name) from error


def _is_exposed(found: os.stat_result, disk: os.statvfs_result) -> bool:
    mode = stat.S_IMODE(found.st_mode)
    if not mode & 0o222 or disk.f_flag & os.ST_RDONLY:
        return False
    allowed = 0o040 if found.st_uid == 0 else 0
    return bool(mode & 0o077 & ~allowed)
