"""What an object is made from and read into on this machine: paths, open files and memory.

Content that can be read only once (a pipe, a process substitution, `-`) is first copied to a temporary file, because it
must be hashed first and then read by several threads.
"""

import contextlib
import os
import shutil
import stat
import threading
from collections.abc import Callable, Iterator
from typing import Any, BinaryIO

from weft.client.objects.temporary_files import full_disk_explained, temporary_file
from weft.dataplane.buffers import memory_of
from weft.dataplane.object_store_client import Sink, Source
from weft.model.errors import BadArgument
from weft.model.object import CHUNK_BYTES

Progress = Callable[[int, int], None]
"""Called with the bytes that were moved so far, and with the total. May be called from several threads, in turn."""


@contextlib.contextmanager
def open_content(content: Any) -> Iterator["BinaryIO | memoryview"]:
    """Open the content as a regular file or as bytes in memory. Raises `BadArgument`.

    Accepts a path, an open binary file, or any object with memory.
    """
    if isinstance(content, str | os.PathLike):
        with _open_path(content) as file:
            yield file
        return
    try:
        memory = memoryview(memory_of(content))
    except BadArgument:
        if not hasattr(content, "read"):
            raise
        with _copy_of(content) as file:
            yield file
    else:
        yield memory.cast("B") if memory.nbytes else memoryview(b"")


@contextlib.contextmanager
def _open_path(path: "str | os.PathLike[str]") -> Iterator[BinaryIO]:
    try:
        file = open(path, "rb", buffering=0)  # noqa: PTH123, SIM115 - closed below, and a path may be of any kind.
    except OSError as error:
        raise BadArgument(f"{os.fspath(path)} cannot be read: {error.strerror}") from error
    with file:
        if stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            yield file
        else:
            with _copy_of(file) as copy:
                yield copy


@contextlib.contextmanager
def _copy_of(file: Any) -> Iterator[BinaryIO]:
    with temporary_file() as copy:
        try:
            with full_disk_explained():
                shutil.copyfileobj(file, copy, CHUNK_BYTES)
            copy.seek(0)
        except (OSError, TypeError) as error:
            raise BadArgument(f"{file!r} cannot be copied to a temporary file: {error}") from error
        yield copy


class FileSource:
    """A regular file that several threads can read at once."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def read_chunk(self, index: int, into: memoryview) -> None:
        """Fill `into` with the chunk."""
        done = 0
        while done < len(into):
            count = os.preadv(self._descriptor, [into[done:]], index * CHUNK_BYTES + done)
            if count == 0:
                raise BadArgument("the file became shorter during the put")
            done += count


class BytesSource:
    """Bytes in memory."""

    def __init__(self, content: memoryview) -> None:
        self._content = content

    def read_chunk(self, index: int, into: memoryview) -> None:
        """Fill `into` with the chunk."""
        into[:] = self._content[index * CHUNK_BYTES :][: len(into)]


class BufferSink:
    """Memory that is as large as the object."""

    def __init__(self, target: memoryview) -> None:
        self._target = target
        self._done = 0

    def append(self, chunk: memoryview) -> None:
        """Store the next chunk."""
        self._target[self._done : self._done + len(chunk)] = chunk
        self._done += len(chunk)


class FileSink:
    """Writes from the start of the file, over bytes that an earlier holder sent."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        os.ftruncate(descriptor, 0)
        self._done = 0

    def append(self, chunk: memoryview) -> None:
        """Store the next chunk."""
        while chunk:
            count = os.pwrite(self._descriptor, chunk, self._done)
            self._done += count
            chunk = chunk[count:]


class ProgressCounter:
    """Counts the bytes of one transfer, which may go to several nodes at once."""

    def __init__(self, progress: Progress, total_bytes: int = 0) -> None:
        self._total_bytes = total_bytes
        self._progress = progress
        self._done_bytes = 0
        self._lock = threading.Lock()

    def expect(self, size_bytes: int) -> None:
        """Add to the total: another node gets the object."""
        with self._lock:
            self._total_bytes += size_bytes

    def add(self, size_bytes: int) -> None:
        """Note that a chunk was moved. A repeated transfer counts again, but never beyond the total."""
        with self._lock:
            self._done_bytes = min(self._total_bytes, self._done_bytes + size_bytes)
            self._progress(self._done_bytes, self._total_bytes)


class CountedSource:
    """A source whose chunks are counted."""

    def __init__(self, source: Source, counter: ProgressCounter) -> None:
        self._source = source
        self._counter = counter

    def expect(self, size_bytes: int) -> None:
        """Note that this much more will be read."""
        self._counter.expect(size_bytes)

    def read_chunk(self, index: int, into: memoryview) -> None:
        """Fill `into` with the chunk."""
        self._source.read_chunk(index, into)
        self._counter.add(len(into))


class CountedSink:
    """A sink whose chunks are counted."""

    def __init__(self, sink: Sink, counter: ProgressCounter) -> None:
        self._sink = sink
        self._counter = counter

    def append(self, chunk: memoryview) -> None:
        """Store the next chunk."""
        self._sink.append(chunk)
        self._counter.add(len(chunk))
