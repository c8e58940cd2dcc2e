"""The HTTP handlers for caches, and what lenders report of them in their heartbeats."""

from collections.abc import Mapping
from functools import partial
from typing import Final

from weft.api.caches import CacheDeletedBody, CacheInfo, CacheLender, CacheList, CacheSummary
from weft.api.heartbeat import BeatBody
from weft.api.server import Call
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.cache import existing_cache
from weft.ledger.core.region import can_lend
from weft.model.cache import CacheCounts, CacheName, CacheRecord, LenderList
from weft.model.commands import ClearCache, DefineCache, DeleteCache, SetCacheLenders
from weft.model.constants import COUNT_MAX
from weft.model.errors import Failed, NotTheWriter
from weft.model.ids import Cause, NodeId, parse_region_name, refuse_dot_segment
from weft.model.node import NodeStatus
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Metrics

_METRICS: Final = {
    "weft_cache_blocks": ("blocks", "Blocks in a cache."),
    "weft_cache_used_bytes": ("used_bytes", "Memory used by a cache's blocks."),
    "weft_cache_hits": ("hits", "Cache hits since each lender started."),
    "weft_cache_misses": ("misses", "Cache misses since each lender started."),
    "weft_cache_evictions": ("evictions", "Blocks evicted since each lender started."),
    "weft_cache_oldest_ms": ("oldest_ms", "Idle time of the next block to be evicted."),
}


class CacheHandlers:
    """Handles requests for caches."""

    def __init__(self, writer: Writer, beats: Heartbeats, metrics: Metrics, clock: Clock) -> None:
        self._writer, self._beats, self._clock = writer, beats, clock
        self._reports: dict[NodeId, Mapping[int, CacheCounts]] = {}
        for name, (field, meaning) in _METRICS.items():
            metrics.gauges(name, meaning, ("cache",), partial(self._values_of, field))

    async def define_cache(self, call: Call) -> CacheInfo:
        """POST /caches."""
        name = CacheName(parse_region_name(call.body.name, noun="cache"))
        refuse_dot_segment(name)
        await self._writer.submit(DefineCache(name=name, size_bytes=call.body.size_bytes), call.cause)
        return await self._describe(name, call.cause)

    async def show_cache(self, call: Call) -> CacheInfo:
        """GET /caches/{name}."""
        return await self._describe(CacheName(call.path["name"]), call.cause)

    async def clear_cache(self, call: Call) -> CacheInfo:
        """POST /caches/{name}/clear."""
        name = CacheName(call.path["name"])
        await self._writer.submit(ClearCache(name=name), call.cause)
        return await self._describe(name, call.cause)

    async def list_caches(self, _: Call) -> CacheList:
        """GET /caches."""
        return CacheList(caches=self.summaries())

    async def delete_cache(self, call: Call) -> CacheDeletedBody:
        """DELETE /caches/{name}."""
        await self._writer.submit(DeleteCache(name=CacheName(call.path["name"])), call.cause)
        return CacheDeletedBody(name=call.path["name"])

    def take_report(self, node_id: NodeId, body: BeatBody) -> None:
        """Keep what a heartbeat says of caches."""
        if caches := body.observations.caches:
            self._reports[node_id] = caches
        else:
            self._reports.pop(node_id, None)

    def unwanted(self, node_id: NodeId) -> list[int]:
        """The caches that a node has reported and should drop: deleted ones, and all if it is being drained."""
        if not (reported := self._reports.get(node_id)):
            return []
        state = self._writer.state
        is_draining = (node := state.nodes.get(node_id)) is None or node.status is NodeStatus.DRAINING
        return sorted(reported.keys() - {cache.cache_id for cache in state.caches.values() if not is_draining})

    def lowered_shares(self, node_id: NodeId) -> dict[int, int]:
        """How much a node may keep of each cache that holds more than its size, by the cache's id."""
        shares: dict[int, int] = {}
        reported = self._reports.get(node_id, {})
        for cache in self._writer.state.caches.values() if reported else ():
            if cache.size_bytes is None or not cache.lists or (own := reported.get(cache.cache_id)) is None:
                continue
            weights = cache.lists[0].weights
            share_bytes = cache.size_bytes * weights.get(node_id, 0) // max(1, sum(weights.values()))
            # The first comparison saves most heartbeats the sum over all reports.
            if own.used_bytes > share_bytes and self._count(cache).used_bytes > cache.size_bytes:
                shares[cache.cache_id] = share_bytes
        return shares

    def summaries(self) -> list[CacheSummary]:
        """Every cache, by name."""
        return [
            CacheSummary(name=name, size_bytes=cache.size_bytes, counts=self._count(cache))
            for name, cache in sorted(self._writer.state.caches.items())
        ]

    def _count(self, cache: CacheRecord) -> CacheCounts:
        nodes, silent = self._writer.state.nodes, self._beats.silent()
        for node_id in [node_id for node_id in self._reports if node_id not in nodes]:
            del self._reports[node_id]
        reports = (report for node_id, report in self._reports.items() if node_id not in silent)
        return CacheCounts.total(report[cache.cache_id] for report in reports if cache.cache_id in report)

    def _weights(self) -> dict[NodeId, int]:
        state, unusable = self._writer.state, self._beats.silent()
        # What a machine lends follows its owner's programs. A power of two changes seldom, and keys move only then.
        return {
            node.node_id: 1 << node.lend_bytes.bit_length() - 1
            for node in state.nodes.values()
            if node.lend_bytes and can_lend(node, unusable)
            if (endpoint := state.endpoints.get(node.node_id)) is not None and endpoint.tcp is not None
        }

    async def _describe(self, name: CacheName, cause: Cause) -> CacheInfo:
        """Clients get only lists of lenders that are in the log, so every list that was used is known afterwards."""
        cache, weights = existing_cache(self._writer.state, name), self._weights()
        if not cache.lists or cache.lists[0].weights != weights:
            try:
                await self._writer.submit(SetCacheLenders(name=name, weights=weights), Cause(cause.request_id))
            except NotTheWriter:
                raise
            except Failed:
                pass  # While the log takes no writes, the last list stays in use.
            cache = existing_cache(self._writer.state, name)
        current, *earlier = cache.lists or [LenderList(epoch=0, weights={})]
        total = sum(current.weights.values())
        return CacheInfo(
            name=cache.name,
            size_bytes=cache.size_bytes,
            counts=self._count(cache),
            cache_id=cache.cache_id,
            lenders=[self._lender(cache, node_id, weight, total) for node_id, weight in current.weights.items()],
            epoch=current.epoch,
            epoch_age_ms=max(0, self._clock.now_ms() - current.epoch),
            earlier=earlier,
        )

    def _lender(self, cache: CacheRecord, node_id: NodeId, weight: int, total: int) -> CacheLender:
        tcp = None if (endpoint := self._writer.state.endpoints.get(node_id)) is None else endpoint.tcp
        return CacheLender(
            node_id=node_id,
            host="" if tcp is None else tcp.address,
            port=0 if tcp is None else tcp.port,
            weight=weight,
            share_bytes=COUNT_MAX if cache.size_bytes is None else cache.size_bytes * weight // total,
        )

    def _values_of(self, field: str) -> dict[tuple[str, ...], float]:
        return {(cache.name,): getattr(cache.counts, field) for cache in self.summaries()}
