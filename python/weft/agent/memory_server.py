"""The memory server of a node: the interface that the node uses, and the native implementation.

Slow operations are coroutines. The native calls block and release the GIL, so each runs in a thread. Tests use a memory
server without threads.

This file only adapts the memory server to the node's event loop. `weft.dataplane.lender` serves the memory.
"""

import asyncio
import contextlib
import os
import socket
import threading
from collections.abc import Awaitable, Callable, Mapping, Sequence, Set
from concurrent.futures import Future
from typing import Protocol

from weft import config
from weft.agent.objects.service import Stock
from weft.agent.region_traffic import RegionTraffic
from weft.api.heartbeat import PROTECTIONS
from weft.dataplane.lender import Lender
from weft.dataplane.peer_transports import PeerDistance, TransportReport
from weft.dataplane.rdma import OFF, RDMA_CHECK_MS, RdmaRecord, prepare_rdma
from weft.dataplane.tls import uses_tls
from weft.dataplane.transport_selection import TRANSPORT_CHECK_MS, RegisteredEndpoint
from weft.model.cache import CacheCounts
from weft.model.errors import NotSupported
from weft.model.followers import ExtentKey, Followers
from weft.model.spilling import obstacle_number
from weft.model.stripes import STRIPE_BYTES


class Memory(Protocol):
    """The memory server of one incarnation of a node. It listens from its creation until `close`."""

    @property
    def port(self) -> int:
        """The port it listens on."""

    @property
    def rdma(self) -> RdmaRecord | None:
        """The RDMA endpoint to publish, or None."""

    @property
    def stock(self) -> Stock | None:
        """The object store that is served by the same engine, or None."""

    async def reserve_extent(self, region_id: str, index: int, size_bytes: int, generation: int) -> None:
        """Reserve memory for an extent. One below a stripe can grow to that in place. Raises NoMemory."""

    async def reserve_copy(self, region_id: str, index: int, size_bytes: int, generation: int) -> None:
        """Reserve memory for a copy of another node's extent. Raises NoMemory."""

    async def fill_copy(
        self, region_id: str, index: int, size_bytes: int, generation: int, node_id: str, incarnation: int, torn: int
    ) -> None:
        """Fetch the content of a copy from a node that has it. Raises connection errors."""

    def follow(self, followers: Mapping[ExtentKey, Followers | None], on_settled: Callable[[], None]) -> None:
        """Set or remove the followers of these extents. `on_settled` is called when `unsettled_extents` shrinks."""

    def unsettled_extents(self) -> Set[ExtentKey]:
        """The extents of sealed and mapped arrays whose other replicas may still differ."""

    def torn_extents(self) -> Mapping[tuple[str, int], int]:
        """The extents whose last flush was interrupted. Replicas with the same number have the same content."""

    def provisional_extents(self) -> list[tuple[str, int]]:
        """Copies whose content is of no use if their writer ends without a flush."""

    def spoiled_extents(self) -> list[tuple[str, int]]:
        """Copies whose content is of no use, because a writer ended without a flush meanwhile."""

    def lost_extents(self) -> list[tuple[str, int]]:
        """Extents of which the disk has failed to write a part."""

    async def raise_generation(self, region_id: str, generation: int) -> None:
        """Refuse older grants of the region from now on."""

    async def release_extent(self, region_id: str, index: int) -> None:
        """Release an extent's memory."""

    async def report_caches(self, lendable_bytes: int) -> dict[int, CacheCounts]:
        """Let the caches use what the extents leave of this much memory, and return their counts by id."""

    def cache_bytes(self) -> int:
        """The memory that the caches take."""

    async def drop_caches(self, ids: Sequence[int]) -> None:
        """Remove caches, and free their memory."""

    async def shrink_caches(self, shares: Mapping[int, int]) -> None:
        """Evict blocks until each of these caches takes at most its share of bytes."""

    def counters(self) -> Mapping[str, int]:
        """Counters of the served requests, and `spill_obstacle` unless it is 0."""

    def spill_report(self) -> tuple[int, str | None]:
        """The bytes of extents that have spilled to the disk, and why extents cannot go there, or None."""

    def learn(self, records: Mapping[str, RegisteredEndpoint]) -> None:
        """Set the registered endpoints of all nodes."""

    def transports(self) -> Sequence[TransportReport]:
        """The transports in use to the nodes that this one is connected to."""

    @property
    def speaks_tls(self) -> bool:
        """Whether TCP connections use TLS."""

    @property
    def looks_for_rdma(self) -> bool:
        """Whether `find_rdma` should be called periodically, because RDMA devices may come and go."""

    async def find_rdma(self) -> tuple[RdmaRecord | None, str]:
        """The RDMA endpoint to publish now, and a message if the device has changed."""

    async def measure(self, host: str, port: int, timeout_ms: int = 2_000) -> PeerDistance:
        """Measure the round-trip time to a peer."""

    async def close(self) -> None:
        """Stop listening and release all memory."""


Listen = Callable[[bytes, int], Awaitable[Memory]]
"""Starts the memory server of a new incarnation: (cluster id, incarnation)."""


class NativeMemory:
    """The native memory server. Blocking calls run in threads."""

    def __init__(
        self,
        lender: Lender,
        stock: Stock | None = None,
        rdma: RdmaRecord | None = None,
        *,
        rdma_choice: str = OFF,
        marker: socket.socket | None = None,
    ) -> None:
        """`marker` shows programs of this machine that the server is here; it is closed with the server."""
        self._marker = marker
        self._lender = lender
        self._traffic = RegionTraffic()
        self.stock = stock
        self.rdma = rdma
        self._rdma_choice = rdma_choice
        self._looks = 0

    @property
    def port(self) -> int:
        return self._lender.port

    async def reserve_extent(self, region_id: str, index: int, size_bytes: int, generation: int) -> None:
        if size_bytes < STRIPE_BYTES:
            reserve = self._lender.server.reserve_small
            await asyncio.to_thread(reserve, region_id, index, size_bytes, generation, is_copy=False)
        else:
            await asyncio.to_thread(self._lender.reserve_extent, region_id, index, size_bytes, generation)

    async def reserve_copy(self, region_id: str, index: int, size_bytes: int, generation: int) -> None:
        if size_bytes < STRIPE_BYTES:
            reserve = self._lender.server.reserve_small
            await asyncio.to_thread(reserve, region_id, index, size_bytes, generation, is_copy=True)
        else:
            await asyncio.to_thread(self._lender.reserve_copy, region_id, index, size_bytes, generation)

    async def fill_copy(
        self, region_id: str, index: int, size_bytes: int, generation: int, node_id: str, incarnation: int, torn: int
    ) -> None:
        """Fetch the content of a copy from a node that has it. Cancelling ends it after the current part."""
        stopped = threading.Event()
        arguments = (region_id, index, size_bytes, generation, node_id, incarnation, stopped.is_set, torn)
        try:
            await asyncio.to_thread(self._lender.copies.fill, *arguments)
        finally:
            stopped.set()

    def follow(self, followers: Mapping[ExtentKey, Followers | None], on_settled: Callable[[], None]) -> None:
        loop = asyncio.get_running_loop()

        def tell_loop() -> None:
            loop.call_soon_threadsafe(on_settled)

        self._lender.forwarder.follow(followers, tell_loop)

    def unsettled_extents(self) -> Set[ExtentKey]:
        return self._lender.forwarder.unsettled()

    def torn_extents(self) -> Mapping[tuple[str, int], int]:
        return self._lender.torn_extents()

    def provisional_extents(self) -> list[tuple[str, int]]:
        return self._lender.provisional_extents()

    def spoiled_extents(self) -> list[tuple[str, int]]:
        return self._lender.spoiled_extents()

    def lost_extents(self) -> list[tuple[str, int]]:
        return self._lender.server.lost_extents()

    async def raise_generation(self, region_id: str, generation: int) -> None:
        await asyncio.to_thread(self._lender.raise_generation, region_id, generation)

    async def release_extent(self, region_id: str, index: int) -> None:
        await asyncio.to_thread(self._lender.release_extent, region_id, index)

    async def report_caches(self, lendable_bytes: int) -> dict[int, CacheCounts]:
        # Giving gigabytes back takes a while. Most nodes hold no cache, and need no thread for this.
        if not self.cache_bytes():
            return self._lender.report_caches(lendable_bytes)
        return await asyncio.to_thread(self._lender.report_caches, lendable_bytes)

    def cache_bytes(self) -> int:
        return self._lender.server.cache_bytes()

    async def drop_caches(self, ids: Sequence[int]) -> None:
        await asyncio.to_thread(self._lender.server.drop_caches, ids)

    async def shrink_caches(self, shares: Mapping[int, int]) -> None:
        for cache_id, share_bytes in shares.items():
            await asyncio.to_thread(self._lender.server.shrink_cache, cache_id, share_bytes)

    def counters(self) -> Mapping[str, int]:
        obstacle = self._lender.server.spill_obstacle() if self.rdma is None else "pinned"
        protection = (
            "tls" if uses_tls() else "none" if config.text_of(os.environ, "WEFT_CHECKSUMS") == "off" else "checksums"
        )
        return {
            **self._traffic.limited(self._lender.counters()),
            "protection": PROTECTIONS.index(protection),
            **({"spill_obstacle": number} if (number := obstacle_number(obstacle)) else {}),
        }

    def spill_report(self) -> tuple[int, str | None]:
        spilled_bytes, error = self._lender.spill_report()
        return spilled_bytes, error if self.rdma is None else "the RDMA device pins it"

    def learn(self, records: Mapping[str, RegisteredEndpoint]) -> None:
        self._lender.learn(records)

    def transports(self) -> Sequence[TransportReport]:
        return self._lender.transports()

    @property
    def speaks_tls(self) -> bool:
        """Whether TCP connections use TLS, with certificate files or as the cluster requires."""
        return uses_tls()

    @property
    def looks_for_rdma(self) -> bool:
        return self._rdma_choice != OFF

    async def find_rdma(self) -> tuple[RdmaRecord | None, str]:
        """Check the RDMA device: stop using a broken one, and start using a new one."""
        return await asyncio.to_thread(self._find_rdma)

    def _find_rdma(self) -> tuple[RdmaRecord | None, str]:
        self._lender.maintain()
        if (trouble := self._lender.rdma_trouble) is not None:
            self._lender.drop_rdma()
            self.rdma = None
            return None, f"RDMA has failed, so memory is now lent over TCP only: {trouble}"
        self._looks += 1
        if self.rdma is not None or self._looks % max(1, RDMA_CHECK_MS // TRANSPORT_CHECK_MS):
            return self.rdma, ""
        with contextlib.suppress(NotSupported):
            if prepare_rdma(self._rdma_choice).device is not None:
                self.rdma = self._lender.lend_rdma()
        return self.rdma, "memory is now lent over RDMA too" if self.rdma is not None else ""

    async def measure(self, host: str, port: int, timeout_ms: int = 2_000) -> PeerDistance:
        outcome: Future[PeerDistance] = Future()
        outcome.set_running_or_notify_cancel()

        def measure() -> None:
            try:
                outcome.set_result(self._lender.measure(host, port, timeout_ms))
            except Exception as error:
                outcome.set_exception(error)

        # An exit joins the threads of `asyncio.to_thread`, and so would wait for an unresponsive peer.
        threading.Thread(target=measure, name="weft measure", daemon=True).start()
        return await asyncio.wrap_future(outcome)

    async def detach(self) -> Lender:
        """Stop serving objects, and return the lender, which still serves its memory."""
        if self.stock is not None:
            await self.stock.close()
        if self._marker is not None:
            self._marker.close()
        return self._lender

    async def close(self) -> None:
        await self.detach()
        await asyncio.to_thread(self._lender.close)
