"""Caches. Blocks move directly between programs and lenders; these routes only name caches and their lenders."""

from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.api.route import WRITE_ERRORS, Route
from weft.model import errors
from weft.model.cache import CacheCounts, LenderList
from weft.model.constants import COUNT_MAX, MIB


class CacheBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A cache to create. Without a size, a new one may use all free memory, and an existing one keeps its size."""

    name: str
    size_bytes: Annotated[int, Meta(ge=MIB, le=COUNT_MAX)] | None = None


class CacheSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A cache, with the counts of its lenders' last heartbeats."""

    name: str
    size_bytes: int | None
    counts: CacheCounts


class CacheLender(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that gets keys in proportion to `weight`, and holds at most `share_bytes` of the cache."""

    node_id: str
    host: str
    port: int
    weight: int
    share_bytes: int


class CacheInfo(CacheSummary, frozen=True, kw_only=True):
    """A cache, with what a program needs to use it.

    `epoch` numbers this list of lenders. `earlier` has the lists before it, newest first, each with only the weights
    that differ from its successor. The current list began `epoch_age_ms` ago.
    """

    cache_id: int
    lenders: list[CacheLender]
    epoch: int = 0
    epoch_age_ms: int = 0
    earlier: list[LenderList] = []


class CacheList(msgspec.Struct, frozen=True, kw_only=True):
    """The caches, by name."""

    caches: list[CacheSummary]


class CacheDeletedBody(msgspec.Struct, frozen=True, kw_only=True):
    """The cache is gone. Its lenders free the memory with their next heartbeat."""

    name: str


CACHES: Final[tuple[Route, ...]] = (
    Route(
        operation="define_cache",
        method="POST",
        path="/caches",
        summary="Create a cache, or change its size.",
        body=CacheBody,
        reply=CacheInfo,
        errors=(errors.ClusterNotFound, *WRITE_ERRORS),
    ),
    Route(
        operation="list_caches",
        method="GET",
        path="/caches",
        summary="The caches, with their blocks, hits, misses and evictions.",
        reply=CacheList,
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="show_cache",
        method="GET",
        path="/caches/{name}",
        summary="A cache and its lenders.",
        reply=CacheInfo,
        errors=(errors.CacheNotFound, errors.NotTheWriter),
        may_write=True,
    ),
    Route(
        operation="clear_cache",
        method="POST",
        path="/caches/{name}/clear",
        summary="Remove all blocks of a cache. Programs that have it open see misses within a few seconds.",
        reply=CacheInfo,
        errors=(errors.CacheNotFound, *WRITE_ERRORS),
    ),
    Route(
        operation="delete_cache",
        method="DELETE",
        path="/caches/{name}",
        summary="Delete a cache and its entries.",
        reply=CacheDeletedBody,
        errors=(errors.CacheNotFound, *WRITE_ERRORS),
    ),
)
