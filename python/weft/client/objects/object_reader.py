"""Reads parts of an object like a file. It fetches the blocks that are read, and reads ahead in a sequential scan."""

import io
import os
from collections.abc import Buffer, Callable
from typing import Final, NamedTuple

from weft.dataplane.object_messages import READ_BYTES_MAX
from weft.model.errors import BadArgument
from weft.model.object import BLOCK_BYTES, CHUNK_BYTES, block_count, chunk_size

_KEPT_BYTES_MAX: Final = 2 * CHUNK_BYTES
"""Readers of column formats go back and forth between the end of a file and one part of it."""
_KEPT_PARTS_MAX: Final = 64
"""They are searched one by one."""
_BUFFER_BYTES: Final = 8 << 10
"""Much smaller than a block, so that filling the buffer seldom fetches a second one."""


class StoredFile(io.BufferedReader):
    """An object as a buffered file. Libraries ask for its `size`, to read from its end."""

    def __init__(self, reader: "ObjectReader") -> None:
        super().__init__(reader, _BUFFER_BYTES)
        self.size = reader.size


class _Part(NamedTuple):
    """Fetched bytes. `scan_start` is where the sequential scan began that has led to them."""

    offsets: range
    content: bytes | bytearray
    scan_start: int


class ObjectReader(io.RawIOBase):
    """An object as a file that can be read and searched. For one thread, like other files.

    `fetch` gets a whole chunk, or blocks of one chunk up to `READ_BYTES_MAX`.
    """

    def __init__(self, name: str, size_bytes: int, fetch: Callable[[range], bytes | bytearray]) -> None:
        super().__init__()
        self.name = name
        self.size = size_bytes
        self._fetch = fetch
        self._position = 0
        self._parts: list[_Part] = []
        """The most recently used one is first."""

    def readable(self) -> bool:
        """An object can be read."""
        return True

    def seekable(self) -> bool:
        """Reading may begin at any offset."""
        return True

    def tell(self) -> int:
        """The offset of the next byte."""
        return self._position

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Go to another offset, also beyond the end."""
        begin = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self.size}.get(whence)
        if begin is None or begin + offset < 0:
            raise BadArgument(f"an object of {self.size} bytes has no offset {offset} (whence {whence})")
        self._position = begin + offset
        return self._position

    def readinto(self, buffer: Buffer, /) -> int:
        """Fill a buffer as far as the current part reaches."""
        into = memoryview(buffer).cast("B")
        taken = self._take(len(into))
        into[: len(taken)] = taken
        return len(taken)

    def readall(self) -> bytes:
        """Read to the end."""
        rest = io.BytesIO()
        while taken := self._take(self.size - self._position):
            rest.write(taken)
        return rest.getvalue()

    def _take(self, wanted_bytes: int) -> memoryview:
        """The next bytes, as far as one part has them."""
        if self._position >= self.size or not wanted_bytes:
            return memoryview(b"")
        part = next((one for one in self._parts if self._position in one.offsets), None)
        if part is None:
            part = self._fetch_part(wanted_bytes)
        self._parts = [part, *(one for one in self._parts if one is not part)]
        taken = memoryview(part.content)[self._position - part.offsets.start :][:wanted_bytes]
        self._position += len(taken)
        return taken

    def _fetch_part(self, wanted_bytes: int) -> _Part:
        start = self._position - self._position % BLOCK_BYTES
        scan_start = next((one.scan_start for one in self._parts if one.offsets.stop == start), start)
        # Readahead of half of the scan so far wastes at most a third of what is fetched.
        size_bytes = max(self._position - start + wanted_bytes, (start - scan_start) // 2)
        offsets = self._offsets(start, size_bytes)
        while (
            len(self._parts) >= _KEPT_PARTS_MAX
            or sum(len(one.offsets) for one in self._parts) + len(offsets) > _KEPT_BYTES_MAX
        ):
            self._parts.pop()
        return _Part(offsets, self._fetch(offsets), scan_start)

    def _offsets(self, start: int, size_bytes: int) -> range:
        """What to fetch first of these bytes: their chunk if they are most of it, and otherwise some blocks."""
        index = start // CHUNK_BYTES
        chunk = range(index * CHUNK_BYTES, index * CHUNK_BYTES + chunk_size(self.size, index))
        stop = min(chunk.stop, start + block_count(size_bytes) * BLOCK_BYTES)
        if 4 * (stop - start) >= 3 * len(chunk):
            return chunk
        return range(start, min(stop, start + READ_BYTES_MAX))
