"""`Dataset`: a source's files and metadata, read through a cache in the pool. Any failure of the pool is a miss."""

import math
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Final

from weft.client.connection.session import Session
from weft.client.datasets.file_version import FileVersion
from weft.client.datasets.metadata import Metadata
from weft.client.datasets.reader import Reader
from weft.client.datasets.shared_store import SharedStore
from weft.client.datasets.source import Source
from weft.model.errors import BadArgument
from weft.runtime import forked_children

DEFAULT_CACHE: Final = "datasets"
DEFAULT_TTL_S: Final = 0.0
"""Listings and attributes come from the source. No time of a folder shows that a file in it was rewritten."""
_READAHEAD_THREADS: Final = 16


class Dataset:
    """Changes of the source appear within `ttl_s`. Threads and forked children may use it."""

    def __init__(
        self, source: Source, connect: Callable[[], Session], *, cache: str, ttl_s: float, immutable: bool
    ) -> None:
        if not 0 <= ttl_s < 2**31:
            raise BadArgument(f"the TTL must be 0 or a positive number of seconds, not {ttl_s}")
        self.ttl_s, self.is_immutable = ttl_s, immutable
        self.store = SharedStore(connect, cache)
        self.metadata = Metadata(source, self.store, math.inf if immutable else float(ttl_s))
        self.source = source
        self.inherit()
        forked_children.remember(self)

    def inherit(self) -> None:
        """Start without threads, as a forked child must."""
        self._threads = ThreadPoolExecutor(_READAHEAD_THREADS, "weft-readahead")

    def open(self, path: str, *, is_below_root: bool = True) -> FileVersion:
        """The current version of a file. Unless the source is immutable, it also checks this user's permission."""
        path, listed = self.metadata.resolve(path, is_below_root=is_below_root) if self.is_immutable else (path, None)
        return FileVersion(self.source, self.store, path, listed)

    def reader(self, version: FileVersion) -> Reader:
        """A reader with its own readahead."""
        return Reader(version, self._submit)

    def _submit(self, load: Callable[[], memoryview]) -> "Future[memoryview] | None":
        try:
            return self._threads.submit(load)
        except RuntimeError:  # Python is exiting, or no thread can be started.
            return None
