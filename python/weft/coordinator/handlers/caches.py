"""The HTTP handlers for caches, and what lenders report of them in their heartbeats."""

from collections.abc import Mapping
from functools import partial
from typing import Final

from weft.api.caches import CacheDeletedBody, CacheInfo, CacheLender, CacheList, CacheSummary
from weft.api.heartbeat import BeatBody
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.writer.writer import Writer
from weft.core.cache import existing_cache
from weft.core.region import can_lend
from weft.model.cache import CacheCounts, CacheName, CacheRecord
from weft.model.commands import DefineCache, DeleteCache
from weft.model.constants import COUNT_MAX
from weft.model.ids import NodeId, parse_region_name, refuse_dot_segment
from weft.model.node import NodeStatus
from weft.serve import Call
from weft.telemetry import Metrics

_METRICS: Final = {
    "weft_cache_blocks": ("blocks", "Blocks in a cache."),
    "weft_cache_used_bytes": ("used_bytes", "The memory that the blocks of a cache take."),
    "weft_cache_hits": ("hits", "Keys that were found, since each lender started."),
    "weft_cache_misses": ("misses", "Keys that were not found, since each lender started."),
    "weft_cache_evictions": ("evictions", "Blocks that left to make room, since each lender started."),
    "weft_cache_oldest_ms": ("oldest_ms", "How long the next block to leave has been unused."),
}


class CacheHandlers:
    """Handles requests for caches."""

    def __init__(self, writer: Writer, beats: Heartbeats, metrics: Metrics) -> None:
        self._writer, self._beats = writer, beats
        self._reports: dict[NodeId, Mapping[int, CacheCounts]] = {}
        self._earlier: set[NodeId] = set()
        """Lenders of earlier versions, which hold no caches."""
        for name, (field, meaning) in _METRICS.items():
            metrics.gauges(name, meaning, ("cache",), partial(self._values_of, field))

    async def define_cache(self, call: Call) -> CacheInfo:
        """POST /caches."""
        name = CacheName(parse_region_name(call.body.name, noun="cache"))
        refuse_dot_segment(name)
        await self._writer.submit(DefineCache(name=name, size_bytes=call.body.size_bytes), call.cause)
        return self._describe(existing_cache(self._writer.state, name))

    async def show_cache(self, call: Call) -> CacheInfo:
        """GET /caches/{name}."""
        return self._describe(existing_cache(self._writer.state, CacheName(call.path["name"])))

    async def list_caches(self, _: Call) -> CacheList:
        """GET /caches."""
        return CacheList(caches=self.summaries())

    async def delete_cache(self, call: Call) -> CacheDeletedBody:
        """DELETE /caches/{name}."""
        await self._writer.submit(DeleteCache(name=CacheName(call.path["name"])), call.cause)
        return CacheDeletedBody(name=call.path["name"])

    def take_report(self, node_id: NodeId, body: BeatBody) -> None:
        """Keep what a heartbeat says of caches. The first one of a node says nothing, in any version."""
        caches = body.observations.caches
        if caches is None and body.generation > 0 and body.observations.lend_bytes:
            self._earlier.add(node_id)
        elif caches is not None:
            self._earlier.discard(node_id)
        if caches:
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

    def _describe(self, cache: CacheRecord) -> CacheInfo:
        state, unusable = self._writer.state, self._beats.silent() | self._earlier
        # What a machine lends follows its owner's programs. A power of two changes seldom, and keys move only then.
        weights = [
            (node.node_id, endpoint.tcp, 1 << node.lend_bytes.bit_length() - 1)
            for node in state.nodes.values()
            if node.lend_bytes and can_lend(node, unusable)
            if (endpoint := state.endpoints.get(node.node_id)) is not None and endpoint.tcp is not None
        ]
        total = sum(weight for _, _, weight in weights)
        lenders = [
            CacheLender(
                node_id=node_id,
                host=tcp.address,
                port=tcp.port,
                weight=weight,
                share_bytes=COUNT_MAX if cache.size_bytes is None else cache.size_bytes * weight // total,
            )
            for node_id, tcp, weight in weights
        ]
        counts = self._count(cache)
        return CacheInfo(
            name=cache.name, size_bytes=cache.size_bytes, counts=counts, cache_id=cache.cache_id, lenders=lenders
        )

    def _values_of(self, field: str) -> dict[tuple[str, ...], float]:
        return {(cache.name,): getattr(cache.counts, field) for cache in self.summaries()}
