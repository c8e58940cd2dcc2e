"""A local path or an fsspec URL."""

import errno
import gzip
import io
import math
import os
import posixpath
import re
import secrets
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, BinaryIO, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.formats.blocks import Shape, bytes_of
from weft.client.formats.url_errors import redact_logs
from weft.client.objects.file_target import Produce, Write, stream_into_path
from weft.model.errors import BadArgument, WeftError
from weft.model.url_redaction import redact, redacted_errors
from weft.runtime.bounded_files import open_regular, read_at_most

PathOrUrl = str | os.PathLike[str]
Files = Mapping[str, "Location"]
"""By their paths relative to a folder."""

METADATA_BYTES_MAX: Final = 256 << 20
"""A table's log lists a million files in this much."""
AXES_MAX: Final = 64
"""NumPy's limit."""

_CREDENTIALS: Final = re.compile(r"^(?!arn:)/?[^/]*:[^@]*@|\?(.*&)?([\w-]*signature|sig)=", re.IGNORECASE)
"""What remains in the path if a protocol takes no login or signature from its URLs."""


@dataclass(frozen=True, repr=False)
class Location:
    """A file or folder of an fsspec `filesystem`, or of this machine if that is None."""

    path: str
    filesystem: Any = None

    @classmethod
    @redacted_errors()
    def of(cls, given: PathOrUrl, storage_options: Mapping[str, Any] | None = None) -> "Location":
        """Raises BadArgument if a URL needs a package that is not installed."""
        if not isinstance(given, str | os.PathLike):
            raise TypeError(f"expected a path or a URL, not {type(given).__name__}")
        text = os.fsdecode(given) if isinstance(given, os.DirEntry) or "://" not in str(given) else str(given)
        if "://" not in text:
            return cls(str(Path(os.path.expanduser(text))))  # noqa: PTH111 - as in a shell, an unknown ~name stays.
        redact_logs()
        try:
            from fsspec.core import url_to_fs
            from fsspec.implementations.local import LocalFileSystem

            filesystem, path = url_to_fs(text, **storage_options or {})
        except ModuleNotFoundError as error:
            raise BadArgument(f"this URL needs {error.name}; install it") from None
        except (ImportError, ValueError) as error:
            raise BadArgument(f"this URL cannot be opened: {redact(error)}") from None
        except OSError, WeftError:
            raise
        except Exception as error:  # A file system opens its archive or its index here, and has errors of its own.
            raise BadArgument(
                f"this URL cannot be opened ({type(error).__name__}: {redact(error)}); check its form, such as "
                "zip://MEMBER::ARCHIVE, and the file that it names"
            ) from None
        if "://" not in path and _CREDENTIALS.search(path):
            raise BadArgument("this protocol takes no credentials in its URL; use storage_options or the environment")
        return cls(path, None if type(filesystem) is LocalFileSystem else filesystem)

    @property
    def name(self) -> str:
        """The last part of the path, without a URL's query."""
        return posixpath.basename(str(self).rstrip("/"))

    def __str__(self) -> str:
        return redact(self._without_query())

    def _without_query(self) -> str:
        return self.path.partition("?")[0] if self.path.startswith(("http://", "https://")) else self.path

    def sibling(self, name: str) -> "Location":
        """A file in the same folder. It keeps the query, unless the server accepts that only for this file."""
        path = posixpath.join(posixpath.dirname(self._without_query()), name)
        with suppress(OSError):
            if (query := self.path.removeprefix(self._without_query())) and self.filesystem.exists(path + query):
                path += query
        return replace(self, path=path)

    @property
    def parent(self) -> "Location":
        """The folder above."""
        return replace(self, path=posixpath.dirname(self._without_query().rstrip("/")))

    def child(self, name: str) -> "Location":
        """A file or folder in this folder."""
        return replace(self, path=posixpath.join(self._without_query(), name))

    def resolved(self) -> "Location":
        """On this machine, the absolute path without links."""
        return replace(self, path=os.path.realpath(self.path)) if self.filesystem is None else self

    def exists(self) -> bool:
        """Whether it is a file or a folder."""
        return Path(self.path).exists() if self.filesystem is None else bool(self.filesystem.exists(self.path))

    def forget_listings(self) -> None:
        """Make changes by other clients visible. fsspec caches listings for the life of the process."""
        filesystem = self.filesystem
        while hasattr(filesystem, "invalidate_cache"):
            filesystem.invalidate_cache()
            filesystem = getattr(filesystem, "fs", None)  # Not every wrapper passes the call on.

    def is_folder(self) -> bool:
        """Whether it is a folder. In a bucket, an empty object may mark one."""
        if self.filesystem is None:
            return Path(self.path).is_dir()
        info = self.filesystem.info(self.path)
        return info["type"] == "directory" or (info.get("size") == 0 and bool(self.files()))

    def files(self) -> dict[str, "Location"]:
        """The files below a folder, sorted by their relative paths."""
        if self.filesystem is None:
            found = list(_local_files(self.path))
        else:
            # pyarrow's call, for which `weftcache::` follows links to folders.
            entries = self.filesystem.find(self.path, withdirs=True, detail=True)
            below = (path for path in entries if path != self.path and not path.endswith("/"))
            found = [path for path in below if entries[path]["type"] != "directory"]
        return {str(Path(path).relative_to(self.path)): replace(self, path=path) for path in sorted(found)}

    def first_bytes(self, count: int) -> bytes:
        """The beginning of the file."""
        # An open file of an object store reads megabytes ahead, and an empty object has no range.
        if getattr(self.filesystem, "async_impl", False) and "://" not in self.path and self.filesystem.size(self.path):
            return bytes(self.filesystem.cat_file(self.path, start=0, end=count))
        with self.open() if self.filesystem is None else self.filesystem.open(self.path) as file:
            return bytes(file.read(count))

    def open(self) -> BinaryIO:
        """Open the file for reading. From an HTTP server that ignores ranges, it is downloaded first."""
        if self._lacks_ranges():
            with ExitStack() as stack:
                self.filesystem.get_file(self.path, copy := stack.enter_context(tempfile.TemporaryFile()))
                copy.seek(0)
                stack.pop_all()
                return copy
        file: BinaryIO = open_regular(Path(self.path)) if self.filesystem is None else self.filesystem.open(self.path)
        return file

    def read_metadata(self, *, is_gzipped: bool = False) -> bytes:
        """The content of a file that describes data, such as an index. Raises ValueError if it is too large."""
        with self.open() as file:
            try:
                return read_at_most(gzip.GzipFile(fileobj=file) if is_gzipped else file, METADATA_BYTES_MAX)
            except OSError as error:
                if error.errno != errno.EFBIG:
                    raise
                raise ValueError(f"{self.name} is too large for metadata: {error.strerror}") from None

    def _lacks_ranges(self) -> bool:
        if self.filesystem is None or "http" not in self.filesystem.protocol:
            return False
        with self.filesystem.open(self.path, cache_type="none") as file:
            try:
                file.seek(1)
                file.read(1)
            except ValueError:
                return True
        return False

    @redacted_errors()
    def write(self, produce: Produce) -> None:
        """Replace the file once the new content is complete."""
        if self.filesystem is None:
            return stream_into_path(produce, self.path)
        self.forget_listings()
        # A writer may lack the permission to list.
        with suppress(FileNotFoundError, PermissionError):
            if self.is_folder():
                raise BadArgument(f"{self} cannot be written: it is a folder; remove it, or choose another name")
        # Most object stores commit an upload when its file is closed, even after an error.
        draft = self.sibling(f".weft-{secrets.token_hex(8)}").path
        try:
            with self.filesystem.open(draft, "wb") as file:
                produce(file.write)
            self._replace_with(draft)
        except BaseException:
            with suppress(Exception):
                self.filesystem.rm_file(draft)
            raise
        return None

    def _replace_with(self, draft: str) -> None:
        from fsspec import AbstractFileSystem

        # The generic `mv` expands wildcards, and moves a file into a prefix that has the target's name.
        if type(self.filesystem).mv is AbstractFileSystem.mv or self.filesystem.async_impl:
            self.filesystem.cp_file(draft, self.path)
            self.filesystem.rm_file(draft)
        else:
            self.filesystem.mv(draft, self.path)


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


def check_shape(shape: Shape, item_bytes: int) -> None:
    """Raises ValueError for a shape in a header that no array can have."""
    if len(shape) > AXES_MAX:
        raise ValueError(f"it has a shape of {len(shape):,} axes, and at most {AXES_MAX} are supported")
    # NumPy refuses these even if another axis is empty.
    if any(length < 0 for length in shape) or math.prod(filter(None, (*shape, item_bytes))) > sys.maxsize:
        raise ValueError("it has a shape with a negative or impossibly large length; copy it again")


def _local_files(root: str) -> Iterator[str]:
    """Follows links to folders, except back into a folder on the way there: two such links would never end."""
    for folder, inner, names in os.walk(root, onerror=_raise, followlinks=True):
        path = Path(folder)
        above = path.parents[: len(path.relative_to(root).parts)]
        if path.is_symlink() and any(map(path.samefile, above)):
            inner.clear()
        else:
            yield from (f"{folder}/{name}" for name in names)


def _raise(error: OSError) -> None:
    raise error
