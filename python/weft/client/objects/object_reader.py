"""Reads parts of an object like a file, and fetches only the chunks that these parts are in."""

import io
import os
from collections import OrderedDict
from collections.abc import Buffer, Callable
from typing import Final

from weft.model.errors import BadArgument
from weft.model.object import CHUNK_BYTES

_KEPT_CHUNKS: Final = 2
"""Readers of column formats go back and forth between the end of a file and one part of it."""


class StoredFile(io.BufferedReader):
    """An object as a buffered file. Libraries ask for its `size`, to read from its end."""

    def __init__(self, reader: "ObjectReader", buffer_size: int) -> None:
        super().__init__(reader, buffer_size)
        self.size = reader.size


class ObjectReader(io.RawIOBase):
    """An object as a file that can be read and searched. For one thread, like other files."""

    def __init__(self, name: str, size_bytes: int, read_chunk: Callable[[int], bytearray]) -> None:
        super().__init__()
        self.name = name
        self.size = size_bytes
        self._read_chunk = read_chunk
        self._position = 0
        self._chunks: OrderedDict[int, bytearray] = OrderedDict()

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
        """Fill a buffer as far as the current chunk reaches."""
        into = memoryview(buffer).cast("B")
        if self._position >= self.size or not into:
            return 0
        index, start = divmod(self._position, CHUNK_BYTES)
        part = memoryview(self._chunk(index))[start : start + len(into)]
        into[: len(part)] = part
        self._position += len(part)
        return len(part)

    def _chunk(self, index: int) -> bytearray:
        chunk = self._chunks.pop(index, None)
        if chunk is None:
            while len(self._chunks) >= _KEPT_CHUNKS:
                self._chunks.popitem(last=False)
            chunk = self._read_chunk(index)
        self._chunks[index] = chunk
        return chunk
