"""One reader of a file: it keeps the blocks around its position, and reads ahead while its reads are sequential."""

import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from typing import Final, NamedTuple

from weft.client.datasets.file_version import BLOCK_BYTES, FileVersion, VersionChanged

Submit = Callable[[Callable[[], memoryview]], "Future[memoryview] | None"]

_CHUNK_BLOCKS: Final = 16
"""The most that one request to the source fetches. Chunks are aligned, so that all hosts claim the same ones."""
_AHEAD_BYTES_MAX: Final = 8 * _CHUNK_BLOCKS * BLOCK_BYTES
_WHOLE_BYTES_MAX: Final = 1 << 20
"""A file of up to this size is fetched whole when its beginning is read."""
_DISORDER_BYTES: Final = 2 * BLOCK_BYTES
"""The kernel's own readahead arrives on several threads, slightly out of order."""


class _Load(NamedTuple):
    blocks: range
    content: "Future[memoryview]"


class Reader:
    """`submit` runs a function in another thread, if it can. Threads may share a reader."""

    def __init__(self, version: FileVersion, submit: Submit) -> None:
        self.version, self._submit = version, submit
        self._reset()

    def read(self, offset: int, size_bytes: int) -> Iterator[memoryview]:
        """The bytes from an offset on, in pieces; fewer at the end of the file."""
        if self._process != os.getpid():
            self._reset()
            self.version.inherit()
        end, is_direct = offset + size_bytes, self.version.has_changed
        while offset < end:
            try:
                piece = self._read_changed(offset, end) if is_direct else self._piece(offset, end)
            except VersionChanged:
                is_direct = True
                continue
            if not piece:
                return
            offset += len(piece)
            yield piece

    def close(self) -> None:
        """Cancel the readahead."""
        if self._process == os.getpid():
            with self._lock:
                self._keep_only(range(0))

    def _reset(self) -> None:
        self._process, self._lock = os.getpid(), threading.Lock()
        self._loads: dict[int, _Load] = {}
        """By the number of each of their blocks."""
        self._position = self._sequential_bytes = 0

    def _read_changed(self, offset: int, end: int) -> memoryview:
        return self.version.read_changed(offset, min(end - offset, _CHUNK_BLOCKS * BLOCK_BYTES))

    def _piece(self, offset: int, end: int) -> memoryview:
        if self.version.has_changed:
            raise VersionChanged
        if offset >= (end := min(end, self.version.info.size)):
            return memoryview(b"")
        with self._lock:
            load, is_own = self._plan(offset, end)
            stop = min(end, load.blocks.stop * BLOCK_BYTES)
            self._sequential_bytes += stop - offset
            self._position = max(self._position, stop)
        try:
            if is_own:
                self._run(load)
            return load.content.result()[offset - load.blocks.start * BLOCK_BYTES :][: stop - offset]
        except BaseException:
            # The source's errors are not cached.
            with self._lock:
                self._loads = {number: one for number, one in self._loads.items() if one is not load}
            raise

    def _run(self, load: _Load) -> None:
        try:
            load.content.set_result(self.version.load(load.blocks))
        except BaseException as error:
            load.content.set_exception(error)

    def _plan(self, offset: int, end: int) -> tuple[_Load, bool]:
        """The load with the byte at `offset`, and whether the caller must run it. Later ones are started."""
        size, first = self.version.info.size, offset // BLOCK_BYTES
        if not self._position - _DISORDER_BYTES <= offset <= self._position + _DISORDER_BYTES:
            self._position, self._sequential_bytes = offset, 0
        ahead = 2 * self._sequential_bytes if self._sequential_bytes >= BLOCK_BYTES else 0
        wanted = size if offset == 0 and size <= _WHOLE_BYTES_MAX else min(end + ahead, offset + _AHEAD_BYTES_MAX)
        # Readahead grows in steps, so that its requests are as large as the distance.
        step = min(_CHUNK_BLOCKS, 1 << max(0, (ahead // BLOCK_BYTES).bit_length() - 1))
        last = min(-(-wanted // (step * BLOCK_BYTES)) * step, -(-size // BLOCK_BYTES))
        if (own := self._loads.get(first)) is None or own.blocks.start == first:
            self._keep_only(
                range(first - _DISORDER_BYTES // BLOCK_BYTES, first + _AHEAD_BYTES_MAX // BLOCK_BYTES + _CHUNK_BLOCKS)
            )
        # Readahead that has not begun is done here rather than awaited.
        is_own = own is None or own.content.cancel()
        if own is None or is_own:
            own = self._add(self._run_from(first, last) if own is None else own.blocks, Future())
            own.content.set_running_or_notify_cancel()
        number = own.blocks.stop
        while number < last:
            if (load := self._loads.get(number)) is None:
                blocks = self._run_from(number, last)
                if (started := self._submit(lambda blocks=blocks: self.version.load(blocks))) is None:  # type: ignore[misc]
                    break
                load = self._add(blocks, started)
            number = load.blocks.stop
        return own, is_own

    def _run_from(self, first: int, last: int) -> range:
        """The missing blocks from `first` on, within its chunk."""
        last = min(last, (first // _CHUNK_BLOCKS + 1) * _CHUNK_BLOCKS)
        return range(first, next((number for number in range(first, last) if number in self._loads), last))

    def _add(self, blocks: range, content: "Future[memoryview]") -> _Load:
        self._loads |= dict.fromkeys(blocks, load := _Load(blocks, content))
        return load

    def _keep_only(self, blocks: range) -> None:
        for number, load in list(self._loads.items()):
            if load.blocks.stop <= blocks.start or load.blocks.start >= blocks.stop:
                del self._loads[number]
                load.content.cancel()
