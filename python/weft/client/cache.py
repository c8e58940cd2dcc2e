"""A cache in the memory that machines lend: blocks under keys, for any number of programs.

    cache = cluster.cache("thumbnails", size="8GiB")
    if (image := cache.read(url)) is None:
        cache.write(url, image := render(url))

A key always names the same bytes, so make it from all that the block depends on. When the cache is full, the block that
was unused for longest leaves. Any trouble with a lender or the coordinator is a miss, and never an exception.
"""

import logging
import math
import secrets
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec

from weft.api.caches import CacheInfo
from weft.client.local_nodes import prefer_loopback
from weft.client.periodic import PeriodicTasks
from weft.client.regions import forked_children
from weft.client.session import Session
from weft.client.transfers.endpoint import transport_settings
from weft.dataplane import CacheClient
from weft.dataplane.transport_selection import RegisteredEndpoint
from weft.model.cache import CacheCounts
from weft.model.errors import BadArgument, CacheNotFound, WeftError
from weft.model.sizes import parse_size
from weft.runtime.closing import Closeable

if TYPE_CHECKING:
    from typing_extensions import Buffer

Keys = Sequence[str | bytes]

PATIENCE_MS: Final = 100
"""How long a lender may take to begin an answer. A miss after a longer wait is worse than no cache."""
_REFRESH_S: Final = 2.0
"""How often the coordinator is asked for the lenders."""

_log = logging.getLogger(__name__)
_of_parents: list[CacheClient] = []
"""The clients that a forked child has inherited. They are kept, so that nothing closes the parent's connections."""


class CacheStats(msgspec.Struct, frozen=True, kw_only=True):
    """The counts of all lenders together and of each, and why some did not answer."""

    total: CacheCounts
    lenders: dict[str, CacheCounts]
    troubles: dict[str, str]


class Cache(Closeable):
    """One program's use of a cache. Made by `Cluster.cache`; threads and forked workers may share it.

    Keys are `str` or `bytes` of at most 512 bytes. Buffers are anything with contiguous memory, such as a `bytearray`
    or a NumPy array; bytes move directly between them and the network.
    """

    def __init__(self, session: Session, name: str, size: int | str | None, patience_ms: int) -> None:
        if patience_ms < 1:
            raise BadArgument(f"patience_ms must be at least 1, not {patience_ms}")
        self._session, self._patience_ms = session, patience_ms
        self._info = session.ask(session.coordinator.define_cache(name, None if size is None else parse_size(size)))
        self._cluster_id = session.ask(session.coordinator.cluster_id())
        self._is_closed = False
        self._start()
        self._client.connect()
        forked_children.remember(self)

    @property
    def name(self) -> str:
        """The cache's name."""
        return self._info.name

    def exists(self, keys: Keys) -> list[bool]:
        """Whether each block is there. That counts as a use, but a `get` afterwards may still miss."""
        return self._client.exists(keys)

    def get(self, keys: Keys, buffers: Sequence["Buffer"]) -> list[bool]:
        """Fill each buffer whose block is there and has its size. The buffer of a miss may be overwritten too."""
        return self._client.get(keys, buffers)

    def put(self, keys: Keys, buffers: Sequence["Buffer"], *, lasts_s: float | None = None) -> list[bool]:
        """Store the blocks that are not there, for at most `lasts_s`.

        Returns for each whether it is there now, or another writer is bringing it. A block of another size is replaced.
        """
        if lasts_s is not None and not 0 < lasts_s < 2**40:
            raise BadArgument(f"lasts_s must be a positive number of seconds or None, not {lasts_s}")
        return self._client.put(keys, buffers, 0 if lasts_s is None else math.ceil(lasts_s * 1_000))

    def drop(self, keys: Keys) -> list[bool]:
        """Remove blocks, and return whether each was there. A lender that cannot be reached keeps its own."""
        return self._client.remove(keys)

    def read(self, key: str | bytes) -> bytearray | None:
        """One block of any size; None for a miss."""
        (size_bytes,) = self._client.sizes([key])
        if size_bytes is None:
            return None
        block = bytearray(size_bytes)
        return block if self._client.get([key], [block])[0] else None

    def write(self, key: str | bytes, data: "Buffer", *, lasts_s: float | None = None) -> bool:
        """Store one block, as `put` does."""
        return self.put([key], [data], lasts_s=lasts_s)[0]

    def stats(self) -> CacheStats:
        """Ask each lender what it holds of this cache."""
        answers = self._client.counts()
        lenders = {node: CacheCounts(*counts) for node, counts, trouble in answers if trouble is None}
        troubles = {node: trouble for node, _, trouble in answers if trouble is not None}
        return CacheStats(total=CacheCounts.total(lenders.values()), lenders=lenders, troubles=troubles)

    def delete(self) -> None:
        """Delete the cache with its blocks, for all programs, and close it."""
        self._session.ask(self._session.coordinator.delete_cache(self.name))
        self.close()

    def close(self) -> None:
        """Close the connections. From then on everything is a miss; the blocks stay for others."""
        self._is_closed = True
        self._refresher.stop()
        self._client.set_lenders(0, [])

    def inherit(self) -> None:
        """Make the cache usable in a forked child, with connections of its own."""
        if not self._is_closed:
            _of_parents.append(self._client)
            self._start()

    def __reduce__(self) -> tuple[object, ...]:
        return Cache, (self._session, self.name, None, self._patience_ms)

    def __repr__(self) -> str:
        return f"<Cache {self.name!r}, {'closed' if self._is_closed else f'on {len(self._info.lenders)} lenders'}>"

    def _start(self) -> None:
        self._client = CacheClient(
            cluster_id=self._cluster_id,
            secret=self._session.secret,
            name=self._session.holder,
            incarnation=secrets.randbits(63) + 1,
            congestion=transport_settings()[0],
            patience_ms=self._patience_ms,
        )
        self._use(self._info)
        # The thread must not keep a cache alive that its program has dropped.
        self._refresher = PeriodicTasks(
            f"weft cache {self.name}", [partial(_refresh, weakref.WeakMethod(self._refresh))]
        )
        self._refresher.start()

    def _use(self, info: CacheInfo) -> None:
        self._info = info
        records = {
            one.node_id: RegisteredEndpoint(name=one.node_id, host=one.host, port=one.port) for one in info.lenders
        }
        records = prefer_loopback(records)
        lenders = [
            (one.node_id, records[one.node_id].host, one.port, one.weight, one.share_bytes) for one in info.lenders
        ]
        self._client.set_lenders(info.cache_id, [] if self._is_closed else lenders)

    def _refresh(self) -> float | None:
        """Learn the lenders anew. While the coordinator is away, the known ones go on."""
        if self._session.is_closed:
            return None
        try:
            self._use(self._session.ask(self._session.coordinator.cache(self.name, _REFRESH_S)))
        except CacheNotFound:
            if self._info.lenders:
                _log.warning("cache %r was deleted; everything is a miss until it is created again", self.name)
            self._use(msgspec.structs.replace(self._info, lenders=[]))
        except WeftError as error:
            _log.info("the lenders of cache %r could not be looked up: %s", self.name, error)
        self._client.connect()
        return _REFRESH_S


def _refresh(method: "weakref.WeakMethod[Callable[[], float | None]]") -> float | None:
    return None if (refresh := method()) is None else refresh()
