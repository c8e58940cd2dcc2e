"""A cache in the memory that machines lend: blocks under keys, for any number of programs.

    cache = cluster.cache("thumbnails", size="8GiB")
    if (image := cache.read(url)) is None:
        cache.write(url, image := render(url))

`write` replaces a key's value. `put` is for keys that always name the same bytes, such as hashes, and skips blocks that
are there. A full cache evicts the least recently used block. Any trouble with a lender or the coordinator is a miss,
and never an exception.
"""

import math
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import msgspec

from weft.client.cache_link import REFRESH_S, CacheLink
from weft.client.connection.session import Session
from weft.model.cache import CacheCounts
from weft.model.durations import seconds_of
from weft.model.errors import BadArgument
from weft.model.sizes import parse_size
from weft.runtime.closing import Closeable

if TYPE_CHECKING:
    from collections.abc import Buffer

Keys = Sequence[str | bytes]

TIMEOUT_MS: Final = 100
"""How long a lender may take to begin an answer. A miss after a longer wait is worse than no cache."""


class CacheStats(msgspec.Struct, frozen=True, kw_only=True):
    """The counts of all lenders together and of each, and why some did not answer."""

    total: CacheCounts
    lenders: dict[str, CacheCounts]
    troubles: dict[str, str]


class Cache(Closeable):
    """A key-value cache in cluster memory, returned by `Cluster.cache`. Threads and forked workers may share it.

    Keys are `str` or `bytes` of at most 512 bytes. Buffers are any contiguous memory, such as a `bytearray` or a NumPy
    array, and are sent and received without an intermediate copy.
    """

    def __init__(self, session: Session, name: str, size: int | str | None, timeout_ms: int) -> None:
        if timeout_ms < 1:
            raise BadArgument(f"the timeout must be at least 1 ms, not {timeout_ms} ms")
        self._session, self._timeout_ms = session, timeout_ms
        self._link = CacheLink(session, name, None if size is None else parse_size(size), timeout_ms)

    @property
    def name(self) -> str:
        """The cache's name."""
        return self._link.name

    def exists(self, keys: Keys, *, immutable: bool = False) -> list[bool]:
        """Whether each key is cached. Counts as a use for LRU; a later `get` may still miss.

        Args:
            keys: Strings or bytes, of at most 512 bytes each.
            immutable: As for `get`.

        Raises:
            BadArgument: A key is invalid.

        >>> with cluster.cache("images", timeout=10) as cache:
        ...     cache.write("cat", b"12"), cache.exists(["cat", "dog"])
        (True, [True, False])
        """
        sizes = self._link.call(lambda client: client.sizes(keys, is_strict=not immutable))
        return [size_bytes is not None for size_bytes in sizes]

    def touch(self, keys: Keys) -> None:
        """Mark blocks as recently used, without counting hits or misses; the first key becomes the most recent.

        Args:
            keys: Strings or bytes, of at most 512 bytes each. Missing ones are ignored.

        Raises:
            BadArgument: A key is invalid.

        >>> with cluster.cache("prompts", timeout=10) as cache:
        ...     cache.put(["first", "second"], [b"12", b"34"])
        ...     cache.touch(["second", "first"])
        [True, True]
        """
        self._link.call(lambda client: client.touch(keys))

    def get(self, keys: Keys, buffers: Sequence["Buffer"], *, immutable: bool = False) -> list[bool]:
        """Read blocks into buffers, and return whether each key was a hit.

        Args:
            keys: Strings or bytes, of at most 512 bytes each.
            buffers: A writable buffer of the block's size for each key. A miss may overwrite its buffer.
            immutable: Declare that these keys never get another value. Their blocks are then also found after
                lenders have joined or left, and while the coordinator is down.

        Raises:
            BadArgument: A key is invalid, a buffer is read-only or not contiguous, or the two lists differ in length.

        >>> into = bytearray(2)
        >>> with cluster.cache("blocks", timeout=10) as cache:
        ...     cache.put(["c"], [b"34"]), cache.get(["c"], [into]), into
        ([True], [True], bytearray(b'34'))
        """
        return self._link.call(lambda client: client.get(keys, buffers, is_strict=not immutable))

    def put(self, keys: Keys, buffers: Sequence["Buffer"], *, ttl: float | None = None) -> list[bool]:
        """Store blocks, and return for each whether it is stored or being stored by another writer.

        Unlike `write`, this replaces an existing block only if that has a different size.

        Args:
            keys: Strings or bytes, of at most 512 bytes each. The last one is evicted first.
            buffers: The content for each key.
            ttl: Seconds after which the blocks expire.

        Raises:
            BadArgument: A key is invalid, a buffer is not contiguous, the two lists differ in length, or `ttl` is not
                positive.

        >>> with cluster.cache("blocks", timeout=10) as cache:
        ...     cache.put(["a"], [b"12"]), cache.get(["a", "b"], [bytearray(2), bytearray(2)])
        ([True], [True, False])
        """
        lasts_ms = _lifetime_ms(seconds_of(ttl, None, "ttl"))
        return self._link.call(lambda client: client.put(keys, buffers, lasts_ms))

    def drop(self, keys: Keys) -> list[bool]:
        """Remove blocks, and return whether each existed. An unreachable lender keeps its blocks.

        Args:
            keys: Strings or bytes, of at most 512 bytes each.

        Raises:
            BadArgument: A key is invalid.

        >>> with cluster.cache("pages", timeout=10) as cache:
        ...     cache.write("home", b"12"), cache.drop(["home", "about"])
        (True, [True, False])
        """
        attempts: list[list[bool]] = []
        self._link.call(lambda client: attempts.append(client.remove(keys)))
        return [any(results) for results in zip(*attempts, strict=True)]

    def read(self, key: str | bytes) -> bytearray | None:
        """Return a key's value, whatever its size, or None on a miss.

        Args:
            key: A string or bytes, of at most 512 bytes.

        Raises:
            BadArgument: The key is invalid.

        >>> with cluster.cache("results", timeout=10) as cache:
        ...     cache.write("answer", b"42"), cache.read("answer"), cache.read("question")
        (True, bytearray(b'42'), None)
        """
        (size_bytes,) = self._link.call(lambda client: client.sizes_to_read([key]))
        if size_bytes is None:
            return None
        block = bytearray(size_bytes)
        return block if self._link.call(lambda client: client.get([key], [block], is_strict=True))[0] else None

    def write(self, key: str | bytes, data: "Buffer", *, ttl: float | None = None) -> bool:
        """Set a key's value, and return whether it was stored. After True, no earlier value is read.

        Args:
            key: A string or bytes, of at most 512 bytes.
            data: A contiguous buffer.
            ttl: Seconds after which the value expires.

        Raises:
            BadArgument: The key or the buffer is invalid, or `ttl` is not positive.

        >>> with cluster.cache("results", timeout=10) as cache:
        ...     cache.write("state", b"old"), cache.write("state", b"new", ttl=60), cache.read("state")
        (True, True, bytearray(b'new'))
        """
        lasts_ms = _lifetime_ms(seconds_of(ttl, None, "ttl"))
        return self._link.call(lambda client: client.replace([key], [data], lasts_ms))[0]

    def stats(self) -> CacheStats:
        """Fetch usage, hits and misses from each lender. A lender's error is not raised, but listed in `troubles`.

        >>> with cluster.cache("counted", timeout=10) as cache:
        ...     cache.write("answer", b"42"), cache.stats().total.blocks
        (True, 1)
        """
        answers = self._link.call(lambda client: client.counts())
        lenders = {node: CacheCounts(*counts) for node, counts, trouble in answers if trouble is None}
        troubles = {node: trouble for node, _, trouble in answers if trouble is not None}
        return CacheStats(total=CacheCounts.total(lenders.values()), lenders=lenders, troubles=troubles)

    def clear(self) -> None:
        """Remove all blocks, for all programs.

        Raises:
            CacheNotFound: The cache was deleted.
            Unreachable: The coordinator, which must record this, cannot be reached.

        >>> with cluster.cache("drafts", timeout=10) as cache:
        ...     stored = cache.write("answer", b"42")
        ...     cache.clear()
        ...     cache.exists(["answer"])
        [False]
        """
        if not self._link.retire(self._session.coordinator.clear_cache(self.name)):
            # A lender could not be told, so wait until other programs have asked the coordinator.
            time.sleep(2 * REFRESH_S)

    def delete(self) -> None:
        """Delete the cache with its blocks, for all programs, and close it.

        Raises:
            CacheNotFound: The cache was deleted already.

        >>> cluster.cache("drafts").delete()
        >>> "drafts" in [cache.name for cache in cluster.caches()]
        False
        """
        self._link.retire(self._session.coordinator.delete_cache(self.name))
        self.close()

    def close(self) -> None:
        """Close the connections. Later calls miss; the blocks stay cached for other programs."""
        self._link.close()

    def inherit(self) -> None:
        """Reopen the cache's connections in a forked child. `os.fork` calls this automatically."""
        self._link.inherit()

    def __reduce__(self) -> tuple[object, ...]:
        return Cache, (self._session, self.name, self._link.pending_size_bytes, self._timeout_ms)

    def __repr__(self) -> str:
        return f"<Cache {self.name!r}, {'closed' if self._link.is_closed else f'on {self._link.lender_count} lenders'}>"


def _lifetime_ms(lasts_s: float | None) -> int:
    if lasts_s is not None and not 0 < lasts_s < 2**40:
        raise BadArgument(f"the TTL (ttl or lasts_s) must be a positive number of seconds or None, not {lasts_s}")
    return 0 if lasts_s is None else math.ceil(lasts_s * 1_000)
