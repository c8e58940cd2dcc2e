"""Writes an object, a part of one or a region to a file, or to whatever a path names.

A regular file appears complete or not at all, with its old mode and owner or those of a new file. Other targets keep
their kind: a link is followed, and a device, a pipe or an open file is written to. A file with several names, or in a
folder that cannot be written, is overwritten in place once the content is local and the disk has space for it.

What if the path is /dev/stdout? It names an open file of this process, perhaps one to which a script appends. That
file is written to at its position, because opening it again would truncate it.
"""

import contextlib
import errno
import os
import stat
import sys
from collections.abc import Buffer, Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

from weft.client.objects.temporary_files import full_disk_explained, temporary_file
from weft.model.decoding import decode_count
from weft.model.errors import BadArgument, WeftError
from weft.model.object import CHUNK_BYTES
from weft.runtime.files import replacing, sync_directory

Fill = Callable[[int], None]
"""Writes the whole content to the file of a descriptor, and verifies it if it has a hash. May write in any order."""
Write = Callable[[Buffer], None]
"""Writes every byte of the next part."""
Produce = Callable[[Write], None]
"""Passes the content on in order, part by part."""

_WRITEBACK_BYTES = 64 << 20
_DESCRIPTOR_MAX = 2**31 - 1
_LINKS_MAX = 40
"""As many links as Linux follows in one path."""


def writable_bytes(memory: Buffer, size_bytes: int) -> memoryview:
    """The memory as bytes. Raises `BadArgument` when it is too small or read-only."""
    target = memoryview(memory)
    if target.readonly:
        raise BadArgument("the buffer to fetch into is read-only")
    if target.nbytes < size_bytes:
        raise BadArgument(f"the object has {size_bytes} bytes and the buffer {target.nbytes}")
    return target.cast("B") if target.nbytes else memoryview(bytearray())


def fetch_into_path(fill: Fill, path: "str | os.PathLike[str]") -> None:
    """Write the content to a path. Raises `BadArgument` when the path cannot be written."""
    with _map_errors(os.fspath(path)):
        if (descriptor := own_descriptor(path)) is not None:
            with open(descriptor, "wb", buffering=0, closefd=False) as file:
                fetch_into_file(fill, file)
            return
        target = Path(os.path.realpath(path))
        try:
            status = target.stat()
        except FileNotFoundError:
            status = None
        if status is None or (
            stat.S_ISREG(status.st_mode) and status.st_nlink == 1 and os.access(target.parent, os.W_OK)
        ):
            _replace(fill, target, status)
        elif stat.S_ISREG(status.st_mode):
            with target.open("r+b", buffering=0) as file:
                fetch_into_file(fill, file, before_write=partial(_reserve, file))
                # Only now, because the earlier content must survive a failed fetch.
                file.truncate()
                os.fsync(file.fileno())
        else:
            with target.open("wb", buffering=0) as file:
                fetch_into_file(fill, file)


def fetch_into_file(fill: Fill, file: Any, *, before_write: Callable[[int], None] | None = None) -> None:
    """Write the content to an open binary file, after it was fetched and verified. Raises `BadArgument`.

    `before_write` is called with the size of the content, and may still refuse it.
    """
    with temporary_file() as copy:
        with _map_errors("a temporary file"), full_disk_explained():
            fill(copy.fileno())
        with _map_errors(str(getattr(file, "name", file))):
            size_bytes = copy.seek(0, os.SEEK_END)
            if before_write is not None:
                before_write(size_bytes)
            copy.seek(0)
            while chunk := copy.read(CHUNK_BYTES):
                write_all(file, chunk)
            if hasattr(file, "flush"):
                file.flush()


def stream_into_path(produce: Produce, path: "str | os.PathLike[str]") -> None:
    """Write content that has no hash of its own to a path. Raises `BadArgument`.

    A device or a pipe gets each part as it arrives, so the content may be larger than this machine's disks.
    """
    with _map_errors(os.fspath(path)):
        if (descriptor := own_descriptor(path)) is not None:
            _stream(produce, descriptor)
        elif (target := Path(path)).exists() and not target.is_file():
            with target.open("wb", buffering=0) as file:
                _stream(produce, file.fileno())
        else:
            fetch_into_path(lambda descriptor: _stream(produce, descriptor), path)


def stream_to_standard_output(produce: Produce) -> None:
    """Write content that has no hash of its own to standard output. Raises `BadArgument`."""
    with _map_errors("standard output"):
        _stream(produce, sys.stdout.fileno())


def own_descriptor(path: "str | os.PathLike[str]") -> int | None:
    """The number of this process's open file that a path such as /dev/stdout names, or None for any other path."""
    path = Path(path)
    own_files = f"/proc/{os.getpid()}/fd"
    for _ in range(_LINKS_MAX):
        if os.path.realpath(path.parent) == own_files:
            return decode_count(path.name, _DESCRIPTOR_MAX)
        if not path.is_symlink():
            return None
        path = path.parent / path.readlink()
    return None


def write_all(file: Any, part: Buffer) -> None:
    """Write every byte. An unbuffered file may accept only some of them, and returns how many."""
    rest = memoryview(part).cast("B") if memoryview(part).nbytes else memoryview(b"")
    while rest:
        taken = file.write(rest)
        rest = rest[len(rest) if taken is None else taken :]


def _stream(produce: Produce, descriptor: int) -> None:
    is_file, cached_bytes = stat.S_ISREG(os.fstat(descriptor).st_mode), 0

    def write(part: Buffer) -> None:
        nonlocal cached_bytes
        write_all(file, part)
        if is_file and (cached_bytes := cached_bytes + memoryview(part).nbytes) >= _WRITEBACK_BYTES:
            # This starts the writeback, so that the disk works during the transfer, and frees what it has finished.
            os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            cached_bytes = 0

    with open(descriptor, "wb", buffering=0, closefd=False) as file:
        produce(write)
        if is_file:
            # A network file system may only now find that there is no space.
            os.fsync(descriptor)


def _reserve(file: BinaryIO, size_bytes: int) -> None:
    """Make the disk reserve the space before the earlier content of a file is overwritten."""
    before_bytes = os.fstat(file.fileno()).st_size
    try:
        os.posix_fallocate(file.fileno(), 0, max(size_bytes, 1))
    except OSError as error:
        os.truncate(file.fileno(), before_bytes)
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            raise


def _replace(fill: Fill, target: Path, before: os.stat_result | None) -> None:
    # An existing file may be private, so its successor is until it has the same mode.
    with replacing(target, mode=0o666 if before is None else 0o600) as file:
        fill(file.fileno())
        if before is not None:
            # Only root may give a file to another user.
            with contextlib.suppress(PermissionError):
                os.fchown(file.fileno(), before.st_uid, before.st_gid)
            os.fchmod(file.fileno(), stat.S_IMODE(before.st_mode))
    # Some file systems cannot sync a folder. The file is complete in any case.
    with contextlib.suppress(OSError):
        sync_directory(target.parent)


@contextlib.contextmanager
def _map_errors(name: str) -> Iterator[None]:
    try:
        yield
    except WeftError:
        raise
    except OSError as error:
        raise BadArgument(f"{name} cannot be written: {error.strerror}") from error
