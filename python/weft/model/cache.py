"""A cache: blocks under keys, in memory of lenders that may vanish. The log knows its name and size, and no block."""

from collections.abc import Iterable
from typing import Final, NewType, Self

import msgspec

from weft.model.ids import NodeId

CacheName = NewType("CacheName", str)
CacheId = NewType("CacheId", int)
"""What lenders know a cache by. A cache that is created again has another, so none of the old blocks is found."""

CACHES_MAX: Final = 256
"""Caches of a cluster. Each heartbeat of a lender has the counts of all."""


EARLIER_LISTS_MAX: Final = 16
"""Earlier lists of lenders that a cache remembers. A written value that goes unread for more changes is a miss."""


class LenderList(msgspec.Struct, frozen=True, kw_only=True):
    """The weights of a cache's lenders from one epoch on. Each new list has a higher epoch."""

    epoch: int
    weights: dict[NodeId, int]


class CacheRecord(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A cache. Without a size, it may use all memory that is lent and that regions leave.

    `lists` has the current list of lenders, and then the earlier ones. Each earlier one has only the weights that
    differ from the list before it in this tuple, with 0 for a node that was absent. They tell a client whether a key
    has been at another lender, where a newer value may have been written.
    """

    name: CacheName
    cache_id: CacheId
    size_bytes: int | None
    lists: tuple[LenderList, ...] = ()
    created_by: str | None = None


class CacheCounts(msgspec.Struct, frozen=True):
    """What lenders hold of a cache, and what has happened to it since each of them started.

    `hits` and `misses` count the keys that were looked up or read. `oldest_ms` is how long the next block to be evicted
    has been idle; if blocks are wanted again later than that, the cache is too small. `source_bytes` is what a
    dataset cache has read from its sources.
    """

    blocks: int = 0
    used_bytes: int = 0
    hits: int = 0
    misses: int = 0
    stores: int = 0
    evictions: int = 0
    oldest_ms: int = 0
    source_bytes: int = 0

    @classmethod
    def total(cls, parts: Iterable["CacheCounts"]) -> Self:
        """The counts of several lenders together."""
        rows: list[CacheCounts] = [CacheCounts(), *parts]
        *summed, ages_ms, source_bytes = zip(*map(msgspec.structs.astuple, rows), strict=True)
        return cls(*map(sum, summed), max(ages_ms), sum(source_bytes))  # type: ignore[call-arg]
