"""The fsspec protocol `weftcache`, which is chained in front of any URL.

pandas.read_parquet("weftcache::s3://bucket/sales")
"""

import atexit
import errno
import os
from contextlib import suppress
from functools import lru_cache, partial
from typing import Any, Final, NoReturn

import fsspec
from fsspec.callbacks import DEFAULT_CALLBACK
from fsspec.utils import tokenize

from weft.client.cluster import Cluster, connect
from weft.client.connection.security import current_secret
from weft.client.datasets.archive_source import ArchiveSource
from weft.client.datasets.arrow_exit import wait_for_arrow_threads
from weft.client.datasets.cached_file import CachedFile
from weft.client.datasets.cached_view import CachedView
from weft.client.datasets.dataset import DEFAULT_CACHE, DEFAULT_TTL_S, Dataset
from weft.client.datasets.http_source import unmasked_http_failures
from weft.client.datasets.reader import Reader
from weft.client.datasets.source import Uncacheable, warn_once
from weft.client.datasets.source_selection import source_of
from weft.client.datasets.url_source import LayeredSource, UrlSource, protocols_of
from weft.model.errors import BadArgument
from weft.model.url_redaction import redacted_errors

try:
    from fsspec.implementations.chained import ChainedFileSystem
except ImportError:
    raise ImportError(
        f"weftcache needs fsspec 2025.10 or later, and this is {fsspec.__version__}; upgrade it"
    ) from None

_DATASETS_MAX: Final = 16
_TUNING_OPTIONS: Final = frozenset(
    {"autocommit", "batch_size", "block_size", "cache_options", "cache_type", "chunk_size", "chunksize", "fill_cache"}
    | {"max_concurrency", "size"}
)
"""Arguments of a source's methods that do not affect the result."""

atexit.register(wait_for_arrow_threads)


class WeftCacheFileSystem(ChainedFileSystem):  # type: ignore[misc]  # fsspec has no types.
    """A read-only view of `fs`, or of that of `target_protocol` and `target_options`; by default the local one.

    Its blocks are kept in the cluster's `cache`. Listings and attributes are the source's, or with `ttl` up to that
    many seconds old. With `immutable`, changes never appear, and cached files need no request to the source. `url` and
    `secret` are those of `weft.connect`.

    A call that the cache cannot answer, such as one with a `version_id` or `headers`, is passed to the source.
    """

    protocol = "weftcache"
    # fsspec makes one for each URL, whose path is `fo`. They share their `Dataset` instead.
    cachable = False

    @redacted_errors()
    @unmasked_http_failures()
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
        source = source_of(self.fs)
        self._direct = source if isinstance(source, ArchiveSource) else UrlSource(self.fs)
        self._view: CachedView | None = None
        if isinstance(source, LayeredSource):
            layer = min(protocols_of(self.fs))
            warn_once(f"{layer} does not report changes, so it is not cached; put weftcache:: after it in the URL")
        else:
            self._dataset = _dataset(_Target(self.fs), url, secret, cache, ttl, immutable)
            self._view = CachedView(self._dataset, self.fs, None if fo is None else self._target_path(fo))

    def ls(self, path: str, detail: bool = True, **options: Any) -> Any:
        """The entries of a folder, or a file itself."""
        return self._call("ls", path, options, detail=detail)

    def info(self, path: str, **options: Any) -> Any:
        """The name, type, size and modification time. Links are followed."""
        return self._call("info", path, options)

    def modified(self, path: str, **options: Any) -> Any:
        """When the content last changed."""
        return self._call("modified", path, options)

    def created(self, path: str) -> Any:
        """When the file was created. This is not cached."""
        return self._call_source("created", path)

    def exists(self, path: str, **options: Any) -> Any:
        """Whether anything is at a path. A failure of the source is raised."""
        return self._call("exists", path, options)

    def lexists(self, path: str, **options: Any) -> Any:
        """Like `exists`, but true for a broken link."""
        return self._call("lexists", path, options)

    def isdir(self, path: str, **options: Any) -> Any:
        """Whether a path is a folder. A failure of the source is raised."""
        return self._call("isdir", path, options)

    def isfile(self, path: str, **options: Any) -> Any:
        """Whether a path is a file. A failure of the source is raised."""
        return self._call("isfile", path, options)

    def find(
        self, path: str, maxdepth: int | None = None, withdirs: bool = False, detail: bool = False, **options: Any
    ) -> Any:
        """Everything at or below a path."""
        return self._call("find", path, options, maxdepth=maxdepth, withdirs=withdirs, detail=detail)

    def glob(self, path: str, maxdepth: int | None = None, *, detail: bool = False, **options: Any) -> Any:
        """The paths that match a pattern."""
        return self._call("glob", path, options, maxdepth=maxdepth, detail=detail)

    def walk(
        self, path: str, maxdepth: int | None = None, topdown: bool = True, on_error: Any = None, **options: Any
    ) -> Any:
        """Like `os.walk`. By default, a failure of the source is raised."""
        default = "omit" if self._view is None else self._view.raise_unless_absent
        return super().walk(path, maxdepth, topdown, on_error or default, **options)

    @redacted_errors()
    def expand_path(self, path: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any) -> Any:
        """The paths that patterns stand for. `cat` and `get` also pass the options that are meant for reading."""
        own = {name: value for name, value in options.items() if name in ("assume_literal", "withdirs")}
        return super().expand_path(path, recursive, maxdepth, **own)

    def cat_file(self, path: str, start: int | None = None, end: int | None = None, **options: Any) -> Any:
        """The bytes of a file, or a slice of them."""
        return self._call("cat_file", path, options, start=start, end=end)

    def get_file(
        self, rpath: str, lpath: Any = None, callback: Any = DEFAULT_CALLBACK, outfile: Any = None, **options: Any
    ) -> None:
        """Copy a file to a local path or into an open file."""
        self._call("get_file", rpath, options, outfile or lpath, callback=callback)

    def invalidate_cache(self, path: str | None = None) -> None:  # noqa: ARG002
        """Show the current listings and attributes of all paths, unless the source is immutable."""
        if self._view is not None:
            self._dataset.metadata.invalidate()

    def unstrip_protocol(self, name: str) -> str:
        """The URL of a path."""
        return f"weftcache::{self.fs.unstrip_protocol(self._target_path(name))}"

    def _open(self, path: str, mode: str = "rb", **options: Any) -> Any:
        if mode != "rb":
            self._refuse(path)
        opened = self._call("_open", path, options)
        return CachedFile(opened, self, path) if isinstance(opened, Reader) else opened

    def _call(self, method: str, path: str, options: dict[str, Any], *arguments: Any, **known: Any) -> Any:
        """Answer from the cache if it understands all arguments, and otherwise from the source."""
        options = {name: value for name, value in options.items() if value is not None}
        if self._view is not None and options.keys() <= _TUNING_OPTIONS:
            with redacted_errors(), suppress(Uncacheable):
                return getattr(self._view, method)(_target_url(path), *arguments, **known)
        return self._call_source(method.lstrip("_"), path, *arguments, **known, **options)

    @redacted_errors()
    def _call_source(self, method: str, path: str, *arguments: Any, **options: Any) -> Any:
        (source := self._direct.filesystem).invalidate_cache()
        with unmasked_http_failures():
            return getattr(source, method)(_target_url(path), *arguments, **options)

    @redacted_errors()
    def _refuse(self, path: str, *_: Any, **__: Any) -> NoReturn:
        raise OSError(errno.EROFS, "weftcache is read-only; write to the source's own URL", path)

    _rm = cp_file = makedirs = mkdir = rm = rm_file = rmdir = _refuse

    def _target_path(self, path: Any) -> Any:
        if isinstance(path, list):
            return list(map(self._target_path, path))
        return self.fs._strip_protocol(_target_url(path))  # noqa: SLF001


def _target_url(path: str) -> str:
    return os.fspath(path).removeprefix("weftcache://::").removeprefix("weftcache::").removeprefix("weftcache://")


class _Target:
    """A file system that equals others with the same options."""

    def __init__(self, fs: Any) -> None:
        archive = getattr(getattr(fs, "of", None), "path", None)  # Its option may be a relative path.
        self.fs, self._key = fs, (type(fs), archive, tokenize(fs.storage_args, fs.storage_options))

    def __hash__(self) -> int:
        return hash(self._key)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Target) and self._key == other._key


@lru_cache(_DATASETS_MAX)
def _dataset(
    target: _Target, url: str | None, secret: str | None, cache: str, ttl_s: float, immutable: bool
) -> Dataset:
    source = source_of(target.fs)
    return Dataset(source, partial(_connect, url, secret), cache=cache, ttl_s=ttl_s, immutable=immutable)


def _connect(url: str | None, secret: str | None) -> Cluster:
    return connect(url, secret=current_secret(secret))
