"""Temporary files for content that is not complete yet. Many machines have a small disk for them."""

import contextlib
import errno
import io
import os
import tempfile
from collections.abc import Iterator
from typing import Any

from weft import config
from weft.model.errors import Misconfigured


class ScratchFile(io.FileIO):
    """A temporary file that says what to do if its disk is full. It has no name, and is gone when it is closed."""

    def __init__(self) -> None:
        with temporary_file(buffering=0) as made:
            super().__init__(os.dup(made.fileno()), "r+b")

    def write(self, data: Any) -> int:
        """Write a part of the data, and return how much."""
        with full_disk_explained():
            return super().write(data)


def temporary_file(buffering: int = -1) -> Any:
    """A file without a name. Raises `Misconfigured` if this process can write to no directory.

    In a container with read-only disks, the data directory is often the only one.
    """
    with contextlib.suppress(OSError):
        return tempfile.TemporaryFile(buffering=buffering)
    with contextlib.suppress(OSError, Misconfigured):
        return tempfile.TemporaryFile(buffering=buffering, dir=config.data_directory(os.environ))
    raise Misconfigured(
        "content is kept in a temporary file until it is complete, and this process can write to no directory for it; "
        "set TMPDIR to one",
        variable="TMPDIR",
    )


@contextlib.contextmanager
def full_disk_explained() -> Iterator[None]:
    """Add the remedy to the error if the disk for temporary files is full."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise OSError(
            error.errno,
            f"{error.strerror} in {tempfile.gettempdir()}, where content is kept until it is complete; set TMPDIR to a "
            "directory with more room",
        ) from error
