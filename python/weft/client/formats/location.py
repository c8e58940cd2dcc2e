"""A local path or an fsspec URL."""

import io
import os
import posixpath
import secrets
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
from numpy.typing import NDArray

from weft.client.formats.blocks import bytes_of
from weft.client.objects.file_target import Produce, Write, stream_into_path
from weft.model.errors import BadArgument

PathOrUrl = str | os.PathLike[str]


@dataclass(frozen=True)
class Location:
    """A file or folder of an fsspec `filesystem`, or of this machine if that is None."""

    path: str
    filesystem: Any = None

    @classmethod
    def of(cls, given: PathOrUrl, storage_options: Mapping[str, Any] | None = None) -> "Location":
        """Raises BadArgument if a URL needs a package that is not installed."""
        if not isinstance(given, str | os.PathLike):
            raise TypeError(f"expected a path or a URL, not {type(given).__name__}")
        text = os.fsdecode(given) if isinstance(given, os.DirEntry) or "://" not in str(given) else str(given)
        if "://" not in text:
            return cls(str(Path(text).expanduser()))
        try:
            from fsspec.core import url_to_fs
            from fsspec.implementations.local import LocalFileSystem

            filesystem, path = url_to_fs(text, **storage_options or {})
        except ModuleNotFoundError as error:
            raise BadArgument(f"this URL needs {error.name}; install it") from None
        except (ImportError, ValueError) as error:
            raise BadArgument(f"this URL cannot be opened: {error}") from None
        return cls(path, None if type(filesystem) is LocalFileSystem else filesystem)

    @property
    def name(self) -> str:
        """The last part of the path, without a URL's query."""
        return posixpath.basename(str(self).rstrip("/"))

    def __str__(self) -> str:
        # The query may hold credentials.
        return self.path.partition("?")[0] if self.path.startswith(("http://", "https://")) else self.path

    def sibling(self, name: str) -> "Location":
        """A file in the same folder."""
        return replace(self, path=posixpath.join(posixpath.dirname(str(self)), name))

    def is_folder(self) -> bool:
        """Whether it is a folder."""
        if self.filesystem is None:
            return Path(self.path).is_dir()
        return bool(self.filesystem.info(self.path)["type"] == "directory")

    def files(self) -> list["Location"]:
        """The files below a folder, sorted. Names that begin with a dot or an underscore are ignored, as by Spark."""
        if self.filesystem is None:
            found = [
                f"{folder}/{name}"
                for folder, _, names in os.walk(self.path, onerror=_raise, followlinks=True)
                for name in names
            ]
        else:
            found = self.filesystem.find(self.path)
        shown = (
            path for path in found if not any(part[:1] in "._" for part in Path(path).relative_to(self.path).parts)
        )
        return [replace(self, path=path) for path in sorted(shown)]

    def open(self) -> BinaryIO:
        """Open the file for reading."""
        file: BinaryIO = Path(self.path).open("rb") if self.filesystem is None else self.filesystem.open(self.path)  # noqa: SIM115
        return file

    def write(self, produce: Produce) -> None:
        """Replace the file once the new content is complete."""
        if self.filesystem is None:
            return stream_into_path(produce, self.path)
        # Most object stores commit an upload when its file is closed, even after an error.
        draft = self.sibling(f".weft-{secrets.token_hex(8)}").path
        try:
            with self.filesystem.open(draft, "wb") as file:
                produce(file.write)
            self.filesystem.mv(draft, self.path)
        except BaseException:
            with suppress(Exception):
                self.filesystem.rm_file(draft)
            raise
        return None


class WriteOnlyFile(io.RawIOBase):
    """A `Write` for libraries that want a file."""

    def __init__(self, write: Write) -> None:
        self._write = write

    def writable(self) -> bool:
        """Always true."""
        return True

    def write(self, data: Any) -> int:
        """Pass all bytes on."""
        self._write(data)
        return memoryview(data).nbytes


def read_exactly(file: BinaryIO, into: NDArray[Any]) -> None:
    """Fill a C-contiguous array. Raises ValueError at the end of the file."""
    rest = bytes_of(into).data
    while rest:
        if not (count := file.readinto(rest)):  # type: ignore[attr-defined]
            raise ValueError("the file is truncated")
        rest = rest[count:]


def read_bytes(file: BinaryIO, size_bytes: int) -> bytes:
    """As `read_exactly`, for a header."""
    read_exactly(file, content := np.empty(size_bytes, np.uint8))
    return content.tobytes()


def check_size(size_bytes: int, needed_bytes: int) -> None:
    """Raises ValueError if a file is shorter than its header says."""
    if size_bytes < needed_bytes:
        raise ValueError(f"the file is truncated: it has {size_bytes:,} of {needed_bytes:,} bytes; copy it again")


def _raise(error: OSError) -> None:
    raise error
