"""One version of an open file, whose blocks come from the pool or from the source.

A block's key includes the version, which is checked again after each fetch. If the file has changed meanwhile, the rest
is read from the source alone, provided that all blocks so far are still the same there. So a reader survives a rename,
a deletion or an append, and gets ESTALE rather than a mix of two contents.
"""

import errno
import os
import stat
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from weft.client.datasets.buffers import take_buffer
from weft.client.datasets.shared_store import SharedStore
from weft.client.datasets.source import UNKNOWN_NS, Info, Source, SourceFile, digest, warn_once
from weft.dataplane import block_checksum
from weft.model.url_redaction import redact, redacted_errors

BLOCK_BYTES: Final = 256 << 10
"""What a small random read costs. Most images fit into one, and so need one round trip."""
_ATTEMPTS_MAX: Final = 8


class VersionChanged(Exception):  # noqa: N818 - it never reaches a program.
    """From now on, only `read_changed` can read the file."""


class FileVersion:
    """With `listed`, the source is immutable, and is opened only at the first miss. Threads may share it."""

    def __init__(self, source: Source, store: SharedStore, path: str, listed: Info | None) -> None:
        self._source, self._store, self._path, self._is_immutable = source, store, path, listed is not None
        self._file: SourceFile | None = None
        self._lock, self._is_closed = threading.Lock(), False
        self._checksums: dict[int, tuple[int, int]] = {}
        """The length and the checksum of each block that has been read."""
        self._has_grown = self.has_changed = False
        try:
            self.info = listed or self._opened().stat(is_exact=False)
            if not stat.S_ISREG(self.info.mode):
                number = errno.EISDIR if stat.S_ISDIR(self.info.mode) else errno.ENXIO
                raise OSError(number, os.strerror(number), redact(path))
            self._key = digest("blocks", 2, self.info.version)
            if not (listed or self.info.modified_ns) and self.info.changed_ns == UNKNOWN_NS:
                warn_once("files without an ETag or a modification time are not cached, unless declared immutable")
        except BaseException:
            self.close()
            raise

    def inherit(self) -> None:
        """Recover from a fork, at which another thread may have held the lock."""
        self._lock = threading.Lock()

    def load(self, blocks: range) -> memoryview:
        """The bytes of consecutive blocks. Raises VersionChanged."""
        info, start = self.info, blocks.start * BLOCK_BYTES
        if self.has_changed:
            raise VersionChanged
        content = take_buffer(min(blocks.stop * BLOCK_BYTES, info.size) - start)

        def fetch(numbers: range) -> None:
            into = content[numbers.start * BLOCK_BYTES : numbers.stop * BLOCK_BYTES]
            with self._read_errors():
                count = self._opened().read_into(start + numbers.start * BLOCK_BYTES, into)
                self._check(info, is_whole=count == len(into))

        if self._is_immutable or info.is_settled:
            self._store.fill([self._key + number.to_bytes(8) for number in blocks], _blocks_of(content), fetch)
        else:
            fetch(range(len(blocks)))
        if not self._is_immutable:
            checksums = _checksums(blocks.start, content)
            with self._lock:
                if self.has_changed:
                    raise VersionChanged
                self._checksums |= checksums
        return content

    def current_size(self) -> int:
        """The size that the file has if it is open at the source. Once it has grown, `read_changed` reads it."""
        if self._is_immutable or not self._source.shows_appends:
            return self.info.size
        with self._read_errors():
            size = self._opened().stat(is_exact=False).size
        with self._lock:
            self.has_changed |= size > self.info.size
        return size

    def read_changed(self, offset: int, size_bytes: int) -> memoryview:
        """Read from the source, after VersionChanged. Raises OSError if that would mix two contents."""
        first, file = offset // BLOCK_BYTES, self._opened()
        start, end = first * BLOCK_BYTES, -(-(offset + size_bytes) // BLOCK_BYTES) * BLOCK_BYTES
        with self._lock, self._read_errors():
            self.has_changed = True
            for _ in range(_ATTEMPTS_MAX):
                before = file.stat()
                content = _read(file, start, min(end, before.size) - start)
                if before.version != self.info.version and not self._is_still_the_same(file, before):
                    break
                if len(content) < min(end, before.size) - start:
                    continue
                after = file.stat()
                # A file that is being appended to never has the same version twice.
                if after.version == before.version or (
                    after.size > before.size and _read(file, start, len(content)) == content
                ):
                    self._has_grown |= before.size > self.info.size
                    self.info = before
                    self._checksums |= _checksums(first, content)
                    return content[offset - start :][:size_bytes]
        raise OSError(errno.ESTALE, "the file was overwritten while it was read; open it again", redact(self._path))

    def close(self) -> None:
        """Release the source's file. Reads in progress may fail."""
        self._is_closed = True
        if self._file is not None:
            self._file.close()

    @contextmanager
    def _read_errors(self) -> Iterator[None]:
        """Readers such as zarr take FileNotFoundError to mean that there never was any data."""
        try:
            with redacted_errors():
                yield
        except FileNotFoundError:
            message = "the file has disappeared from the source since it was opened or listed"
            raise OSError(errno.ESTALE, message, redact(self._path)) from None

    def _opened(self) -> SourceFile:
        if self._file is None:
            with self._lock:
                if self._is_closed:
                    raise ValueError("I/O operation on closed file")
                self._file = self._file or self._source.open(self._path)
        return self._file

    def _check(self, info: Info, *, is_whole: bool) -> None:
        now = self._opened().stat()
        if is_whole and now.version == info.version:
            return
        if not self._is_immutable:
            raise VersionChanged
        # A new owner or hard link changes the version too.
        may_be_same = info.changed_ns == UNKNOWN_NS or (info.changed_ns and now.modified_ns == info.modified_ns)
        if not (is_whole and may_be_same and now.size == info.size):
            message = (
                "the source is declared immutable, but this file has changed; run `weft cache clear` and start again"
            )
            raise OSError(errno.ESTALE, message, redact(self._path))

    def _is_still_the_same(self, file: SourceFile, now: Info) -> bool:
        """After one append, further growth is checked only at both ends, or reading a log would take quadratic time."""
        numbers = sorted(self._checksums)
        for number in numbers[:1] + numbers[1:][-1:] if self._has_grown and now.size > self.info.size else numbers:
            length, checksum = self._checksums[number]
            if block_checksum(_read(file, number * BLOCK_BYTES, length)) != checksum:
                return False
        return True


def _blocks_of(content: memoryview) -> list[memoryview]:
    return [content[start : start + BLOCK_BYTES] for start in range(0, len(content), BLOCK_BYTES)]


def _checksums(first: int, content: memoryview) -> dict[int, tuple[int, int]]:
    return {number: (len(block), block_checksum(block)) for number, block in enumerate(_blocks_of(content), first)}


def _read(file: SourceFile, offset: int, size_bytes: int) -> memoryview:
    content = memoryview(bytearray(max(0, size_bytes)))
    return content[: file.read_into(offset, content)] if content else content
