"""Answers fsspec's read calls from a `Dataset`, or raises `Uncacheable` where only the source knows the answer."""

import errno
import os
import stat
from collections.abc import Callable
from contextlib import nullcontext
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from fsspec import AbstractFileSystem

from weft.client.datasets.cached_file import RawFile
from weft.client.datasets.dataset import Dataset
from weft.client.datasets.local_source import LocalSource
from weft.client.datasets.reader import Reader
from weft.client.datasets.source import Info, Uncacheable, warn_once


class CachedView(AbstractFileSystem):  # type: ignore[misc]  # fsspec has no types.
    """Paths are those of the file system `target`. Below `root`, a listing proves that a name is missing."""

    cachable = False

    def __init__(self, dataset: Dataset, target: Any, root: str | None) -> None:
        super().__init__()
        self._dataset, self._metadata = dataset, dataset.metadata
        self._root = None if root is None else f"{root.rstrip('/')}/"
        self.root_marker, self._strip_protocol = target.root_marker, target._strip_protocol  # noqa: SLF001

    def ls(self, path: str, detail: bool = True, follows_links: bool = False) -> list[Any]:
        """As in fsspec's local file system, a link to a folder has the type "other", so that scans do not enter it."""
        self._require_listings()
        if not stat.S_ISDIR(self._resolve(path := self._strip_protocol(path), prefers_folder=True).mode):
            return [self.info(path) if detail else path]
        if not (listing := self._metadata.listing(path)).is_complete:
            raise Uncacheable
        listed = ((self._dataset.source.join(path, name), info) for name, info in listing)
        return [self._listed(name, info, follows_links) if detail else name for name, info in listed]

    def info(self, path: str, **_: Any) -> dict[str, Any]:
        """Links are followed."""
        own = self._entry(path := self._strip_protocol(path))
        return _described(path, self._resolve(path) if own.target else own, own.target)

    def modified(self, path: str) -> datetime:
        """When the content last changed."""
        if not (seconds := self.info(path)["mtime"]):
            raise Uncacheable
        return datetime.fromtimestamp(seconds, UTC)

    def exists(self, path: str, **_: Any) -> bool:
        """Unlike fsspec's default, this and the next three raise the source's failures."""
        return self._holds(lambda: self._resolve(path))

    def lexists(self, path: str) -> bool:
        """See `exists`."""
        return self._holds(lambda: self._entry(self._strip_protocol(path)))

    def isfile(self, path: str) -> bool:
        """See `exists`."""
        return self._holds(lambda: stat.S_ISREG(self._resolve(path).mode))

    def isdir(self, path: str) -> bool:
        """See `exists`."""
        self._require_listings()
        return self._holds(lambda: stat.S_ISDIR(self._resolve(path, prefers_folder=True).mode))

    def walk(self, path: str, maxdepth: int | None = None, **options: Any) -> Any:
        """Unlike fsspec's default, this raises the source's failures."""
        return super().walk(path, maxdepth, **options | {"on_error": self.raise_unless_absent})

    def find(self, path: str, maxdepth: int | None, withdirs: bool, detail: bool, **options: Any) -> Any:
        """pyarrow scans with both flags. Without the cache it uses its own local file system, which follows links."""
        return super().find(path, maxdepth, withdirs, detail, **{"follows_links": withdirs and detail} | options)

    def glob(self, path: str, maxdepth: int | None, detail: bool) -> Any:
        """In an HTTP URL, `?` begins the query."""
        if self._dataset.source.lists_all or {"*", "["} & set(path):
            return super().glob(path, maxdepth, detail=detail, follows_links=False)
        found = {path: self.info(path)} if self.exists(path) else {}
        return found if detail else list(found)

    def cat_file(self, path: str, start: int | None, end: int | None) -> bytes:
        """The bytes of a file, or a slice of them."""
        with RawFile(self._open(path)) as file:
            first, last, _ = slice(start, end).indices(file.size)
            file.seek(first)
            return file.readall() if end is None else file.read(max(0, last - first))

    def get_file(self, path: str, target: Any, callback: Any) -> None:
        """fsspec's default would create a folder for a URL that is both a file and a folder."""
        is_path = not hasattr(target, "write")
        if is_path and stat.S_ISDIR(self._resolve(path).mode):
            Path(target).mkdir(parents=True, exist_ok=True)
            return
        with RawFile(self._open(path)) as file:
            if is_path:
                Path(target).parent.mkdir(parents=True, exist_ok=True)
            with Path(target).open("wb") if is_path else nullcontext(target) as copy:
                callback.set_size(file.size)
                while piece := file.read(self.blocksize):
                    copy.write(piece)
                    callback.relative_update(len(piece))

    def raise_unless_absent(self, error: OSError) -> None:
        """Raise an error unless it means that nothing is there. Local scans also skip what the user may not read."""
        is_skipped = error.errno in (errno.EACCES, errno.ELOOP, errno.ENAMETOOLONG)
        is_local = isinstance(self._dataset.source, LocalSource)
        if not (isinstance(error, FileNotFoundError | NotADirectoryError) or (is_local and is_skipped)):
            raise error

    def _open(self, path: str) -> Reader:
        path = self._strip_protocol(path)
        try:
            return self._dataset.reader(self._dataset.open(path, is_below_root=self._is_below_root(path)))
        except Uncacheable:
            warn_once("files whose size the source does not report are not cached")
            raise

    def _holds(self, condition: Callable[[], object]) -> bool:
        try:
            return bool(condition())
        except OSError as error:
            self.raise_unless_absent(error)
            return False

    def _require_listings(self) -> None:
        if not self._dataset.source.lists_all:
            raise Uncacheable

    def _entry(self, path: str) -> Info:
        return self._metadata.entry(path, is_below_root=self._is_below_root(path))

    def _resolve(self, path: str, *, prefers_folder: bool = False) -> Info:
        path = self._strip_protocol(path)
        return self._metadata.resolve(path, is_below_root=self._is_below_root(path), prefers_folder=prefers_folder)[1]

    def _is_below_root(self, path: str) -> bool:
        return self._root is not None and path.startswith(self._root)

    def _listed(self, path: str, info: Info, follows_links: bool) -> dict[str, Any]:
        if not info.target:
            return _described(path, info, b"")
        if not self.exists(path):
            return _described(path, info._replace(size=0), info.target)
        entry = _described(path, self._resolve(path), info.target)
        return entry if follows_links or entry["type"] == "file" else entry | {"type": "other"}


def _described(path: str, info: Info, link_target: bytes) -> dict[str, Any]:
    kind = "directory" if stat.S_ISDIR(info.mode) else "file" if stat.S_ISREG(info.mode) else "other"
    link = {"islink": True, "destination": os.fsdecode(link_target)} if link_target else {"islink": False}
    described = {"name": path, "type": kind, "size": info.size, "mtime": info.modified_ns / 1e9}
    return {**described, **link, "version": info.version.hex()}
