"""A source inside a ZIP or tar file. A member's version is that of the archive, since its own time proves nothing."""

import errno
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import Any

from weft.client.datasets.http_source import unmasked_http_failures
from weft.client.datasets.source import UNKNOWN_NS, Info, Source, SourceFile, digest
from weft.client.datasets.url_source import UrlSource
from weft.runtime import forked_children


class ArchiveSource(Source):
    """See `Source`. `container` is the source that stores the archive of `filesystem`."""

    def __init__(self, filesystem: Any, container: Source) -> None:
        self._type, self._container, self._path = type(filesystem), container, filesystem.of.path
        self._arguments, self._options = filesystem.storage_args[1:], dict(filesystem.storage_options)
        given = self._options.pop("fo", None) or filesystem.storage_args[0]
        # A relative path must survive a change of the working directory.
        self._url = given if "://" in str(given) else self._path
        self._index: _Index | None = None

    @property
    def filesystem(self) -> Any:
        """The fsspec file system of the archive's current version."""
        return self._current().filesystem

    def identify(self, path: str) -> bytes:
        """See `Source`."""
        return self._current().identify(path)

    def stat(self, path: str, prefers_folder: bool = False) -> Info:
        """See `Source`."""
        return self._current().stat(path, prefers_folder)

    def list(self, folder: str) -> Iterator[tuple[str, Info]]:
        """See `Source`."""
        return self._current().list(folder)

    def open(self, path: str) -> SourceFile:
        """See `Source`."""
        return _Member(self, self._current(), path)

    def stat_archive(self) -> Info:
        """The current version of the archive."""
        with closing(self._container.open(self._path)) as file:
            return file.stat(is_exact=False)

    @unmasked_http_failures()
    def _current(self) -> "_Index":
        now, index = self.stat_archive(), self._index
        is_settled = now.is_settled
        if index is None or index.version != now.version or not (index.is_settled or now.changed_ns == UNKNOWN_NS):
            filesystem = self._type(self._url, *self._arguments, **self._options)
            self._index = index = _Index(filesystem, now.version, is_settled)
        return index


class _Index(UrlSource):
    """One version of an archive. Its members share a file position, so reads need `lock`."""

    def __init__(self, filesystem: Any, version: bytes, is_settled: bool) -> None:
        super().__init__(filesystem)
        self.version, self.is_settled = version, is_settled
        filesystem.exists("")  # fsspec builds its table at the first call, which is not thread-safe.
        self.inherit()
        forked_children.remember(self)

    def inherit(self) -> None:
        self.lock = threading.Lock()

    def identify(self, path: str) -> bytes:
        return digest(self.version, path)

    def _info(self, path: str, entry: Mapping[str, Any]) -> Info:
        return super()._info(path, entry)._replace(changed_ns=0 if self.is_settled else UNKNOWN_NS)


class _Member:
    def __init__(self, source: ArchiveSource, index: _Index, path: str) -> None:
        self._source, self._index, self._path, self._file = source, index, path, index.open(path)

    def stat(self, *, is_exact: bool = True) -> Info:
        if is_exact and self._source.stat_archive().version != self._index.version:
            raise OSError(errno.ESTALE, "the archive changed while this file was open; open it again", self._path)
        return self._file.stat()

    def read_into(self, offset: int, into: memoryview) -> int:
        try:
            with self._index.lock:
                return self._file.read_into(offset, into)
        except Exception:
            self.stat()  # An overwritten archive looks damaged.
            raise

    def close(self) -> None:
        self._file.close()
