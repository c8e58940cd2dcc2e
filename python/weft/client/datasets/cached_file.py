"""An open file of the fsspec protocol `weftcache`."""

import errno
import io
import os
from collections.abc import Iterator
from typing import Any, Final

from weft.client.datasets.reader import Reader

_BUFFER_BYTES: Final = 32 << 10


class RawFile(io.RawIOBase):
    """An unbuffered file."""

    def __init__(self, reader: Reader) -> None:
        self._reader, self._position = reader, 0

    @property
    def size(self) -> int:
        """The size in bytes."""
        return self._reader.version.info.size

    def readable(self) -> bool:
        """Always true."""
        return True

    def seekable(self) -> bool:
        """Always true."""
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Set the position."""
        origin = self._reader.version.current_size() if whence == os.SEEK_END else (0, self._position)[whence]
        if (position := origin + offset) < 0:
            raise OSError(errno.EINVAL, "seek before the start of the file")
        self._position = position
        return position

    def readinto(self, buffer: Any) -> int:
        """Fill a buffer, unless the file ends first."""
        into, done = memoryview(buffer).cast("B"), 0
        for piece in self._pieces(len(into)):
            into[done : (done := done + len(piece))] = piece
        self._position += done
        return done

    def readall(self) -> bytes:
        """The rest of the file."""
        pieces = self._pieces(2**63)
        # Unlike `join`, this does not hold all pieces besides the result.
        with io.BytesIO() as content:
            content.writelines(pieces)
            self._position += content.tell()
            return content.getvalue()

    def close(self) -> None:
        """Release the source's file."""
        self._reader.close()
        self._reader.version.close()
        super().close()

    def _pieces(self, size_bytes: int) -> Iterator[memoryview]:
        """The next bytes, including those that were appended since the file was opened."""
        offset, end = self._position, self._position + size_bytes
        for piece in self._reader.read(offset, size_bytes):
            offset += len(piece)
            yield piece
        if offset < end and offset < self._reader.version.current_size():
            yield from self._reader.read(offset, end - offset)


class CachedFile(io.BufferedReader):
    """An open file, with the attributes that libraries expect of fsspec's."""

    mode = "rb"

    def __init__(self, reader: Reader, fs: Any, path: str) -> None:
        super().__init__(raw := RawFile(reader), _BUFFER_BYTES)
        self.fs, self.path, self._raw = fs, path, raw

    @property
    def size(self) -> int:
        """The size in bytes."""
        return self._raw.size

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return _reopen, (self.fs, self.path, self.tell())


def _reopen(fs: Any, path: str, position: int) -> Any:
    (file := fs.open(path)).seek(position)
    return file
