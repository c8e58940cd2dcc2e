"""The fsspec protocol `weftcache`, which is chained in front of any URL.

pandas.read_parquet("weftcache::s3://bucket/sales")
"""

import atexit
import errno
import io
import os
import stat
from datetime import UTC, datetime
from functools import lru_cache, partial
from typing import Any, Final, NoReturn

import fsspec
from fsspec.implementations.local import LocalFileSystem
from fsspec.utils import tokenize

from weft.client.cluster import connect
from weft.client.datasets.arrow_exit import wait_for_arrow_threads
from weft.client.datasets.dataset import DEFAULT_CACHE, DEFAULT_TTL_S, Dataset
from weft.client.datasets.local_source import LocalSource
from weft.client.datasets.reader import Reader
from weft.client.datasets.source import Info
from weft.client.datasets.url_source import UrlSource
from weft.model.errors import BadArgument

try:
    from fsspec.implementations.chained import ChainedFileSystem
except ImportError:
    raise ImportError(
        f"weftcache needs fsspec 2025.10 or later, and this is {fsspec.__version__}; upgrade it"
    ) from None

_DATASETS_MAX: Final = 16
_BUFFER_BYTES: Final = 32 << 10

atexit.register(wait_for_arrow_threads)


class WeftCacheFileSystem(ChainedFileSystem):  # type: ignore[misc]  # fsspec has no types.
    """A read-only view of `fs`, or of that of `target_protocol` and `target_options`; by default the local one.

    Its blocks are kept in the cluster's `cache`. Changes of the source appear within `ttl` seconds. With `immutable`,
    they never do, and cached files need no request to the source. `url` and `secret` are those of `weft.connect`.
    """

    protocol = "weftcache"
    # fsspec makes one for each URL, whose path is `fo`. They share their `Dataset` instead.
    cachable = False

    def __init__(
        self,
        target_protocol: str | None = None,
        target_options: dict[str, Any] | None = None,
        *,
        fs: Any = None,
        cache: str = DEFAULT_CACHE,
        ttl: float = DEFAULT_TTL_S,
        immutable: bool = False,
        url: str | None = None,
        secret: str | None = None,
        fo: str | None = None,
        **options: Any,
    ) -> None:
        # Options of the source are a common mistake here, and would be ignored.
        if unknown := options.keys() - {"asynchronous", "listings_expiry_time", "max_paths", "use_listings_cache"}:
            example = f"{{{target_protocol or 's3'!r}: {{{min(unknown)!r}: ...}}}}"
            raise BadArgument(f"weftcache has no option {min(unknown)!r}; give options of the source as in {example}")
        super().__init__(**options)
        self.fs = fsspec.filesystem(target_protocol or "file", **target_options or {}) if fs is None else fs
        self.root_marker, self._parent = self.fs.root_marker, self.fs._parent  # noqa: SLF001
        # fsspec calls this on the class for the first link of a chain, and on the instance for paths.
        self._strip_protocol = self._target_path
        self._root = None if fo is None else f"{self._target_path(fo).rstrip('/')}/"
        self._dataset = _dataset(_Target(self.fs), url, secret, cache, ttl, immutable)

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        """The entries of a folder, or a file itself."""
        path = self._target_path(path)
        if (own := self.info(path))["type"] != "directory":
            return [own if detail else path]
        listed = [
            (f"{path.rstrip('/')}/{name}" if path else name, info)
            for name, info in self._dataset.metadata.listing(path)
        ]
        return [self._described(name, info) if detail else name for name, info in listed]

    def info(self, path: str, **_: Any) -> dict[str, Any]:
        """The name, type, size and modification time. Links are followed."""
        path = self._target_path(path)
        return self._described(path, self._dataset.metadata.resolve(path, is_below_root=self._is_below_root(path))[1])

    def modified(self, path: str) -> datetime:
        """When the content last changed."""
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **_: Any) -> bytes:
        """The bytes of a file, or a slice of them."""
        with self._raw(path) as file:
            first, last, _step = slice(start, end).indices(file.size)
            file.seek(first)
            return file.readall() if end is None else file.read(max(0, last - first))

    def _open(self, path: str, mode: str = "rb", **_: Any) -> "CachedFile":
        if mode != "rb":
            self._refuse(path)
        return CachedFile(self._raw(path), self, path)

    def _refuse(self, path: str, *_: Any, **__: Any) -> NoReturn:
        raise OSError(errno.EROFS, "weftcache is read-only; write to the source's own URL", path)

    _rm = cp_file = makedirs = mkdir = rm = rm_file = rmdir = _refuse

    def _target_path(self, path: Any) -> Any:
        if isinstance(path, list):
            return list(map(self._target_path, path))
        path = os.fspath(path).removeprefix("weftcache::").removeprefix("weftcache://")
        return self.fs._strip_protocol(path)  # noqa: SLF001

    def _raw(self, path: str) -> "_RawFile":
        path = self._target_path(path)
        return _RawFile(self._dataset.reader(self._dataset.open(path, is_below_root=self._is_below_root(path))))

    def _is_below_root(self, path: str) -> bool:
        return self._root is not None and path.startswith(self._root)

    def _described(self, path: str, info: Info) -> dict[str, Any]:
        if is_link := stat.S_ISLNK(info.mode):
            try:
                info = self._dataset.metadata.resolve(path)[1]
            except OSError:
                return {"name": path, "type": "other", "size": 0, "islink": True}
        kind = "directory" if stat.S_ISDIR(info.mode) else "file" if stat.S_ISREG(info.mode) else "other"
        described = {"name": path, "type": kind, "size": info.size, "mtime": info.modified_ns / 1e9}
        return described | {"islink": is_link, "version": info.version.hex()}


class _Target:
    """A file system that equals others with the same options."""

    def __init__(self, fs: Any) -> None:
        self.fs, self._key = fs, (type(fs), tokenize(fs.storage_args, fs.storage_options))

    def __hash__(self) -> int:
        return hash(self._key)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Target) and self._key == other._key


@lru_cache(_DATASETS_MAX)
def _dataset(
    target: _Target, url: str | None, secret: str | None, cache: str, ttl_s: float, immutable: bool
) -> Dataset:
    source = LocalSource() if isinstance(target.fs, LocalFileSystem) else UrlSource(target.fs)
    return Dataset(source, partial(connect, url, secret=secret), cache=cache, ttl_s=ttl_s, immutable=immutable)


class _RawFile(io.RawIOBase):
    def __init__(self, reader: Reader) -> None:
        self._reader, self._position = reader, 0

    @property
    def size(self) -> int:
        return self._reader.version.info.size

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        if (position := offset + (0, self._position, self.size)[whence]) < 0:
            raise OSError(errno.EINVAL, "seek before the start of the file")
        self._position = position
        return position

    def readinto(self, buffer: Any) -> int:
        into, done = memoryview(buffer).cast("B"), 0
        for piece in self._reader.read(self._position, len(into)):
            into[done : (done := done + len(piece))] = piece
        self._position += done
        return done

    def readall(self) -> bytes:
        pieces = self._reader.read(self._position, 2**63)
        # Unlike `join`, this does not hold all pieces besides the result.
        with io.BytesIO() as content:
            content.writelines(pieces)
            self._position += content.tell()
            return content.getvalue()

    def close(self) -> None:
        self._reader.close()
        self._reader.version.close()
        super().close()


class CachedFile(io.BufferedReader):
    """An open file, with the attributes that libraries expect of fsspec's."""

    mode = "rb"

    def __init__(self, raw: _RawFile, fs: WeftCacheFileSystem, path: str) -> None:
        super().__init__(raw, _BUFFER_BYTES)
        self.fs, self.path, self._raw = fs, path, raw

    @property
    def size(self) -> int:
        """The size in bytes."""
        return self._raw.size

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return _reopen, (self.fs, self.path, self.tell())


def _reopen(fs: WeftCacheFileSystem, path: str, position: int) -> Any:
    (file := fs.open(path)).seek(position)
    return file
