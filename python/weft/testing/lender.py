"""A test double of a machine's memory: it manages extents like the native server, and stores a few pages of each.

It follows `rust/transport/src/lender/store.rs`. Reserving an existing extent succeeds at once. The first extent of a
region sets the minimum generation, and later ones do not change it. Raising it keeps the larger value, and has no
effect without an extent of the region. Releasing the last extent of a region forgets it. Grants are really verified.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from weft.agent.objects.service import Stock
from weft.dataplane.peer_transports import PeerDistance, TransportReport
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.transport_selection import RegisteredEndpoint
from weft.model.cache import CacheCounts
from weft.model.errors import Busy, Closed, ExtentLost, NoMemory, StaleGeneration, Unreachable
from weft.model.followers import ExtentKey, Followers
from weft.model.grant import Grant, grant_key, verify
from weft.testing.clock import ProcessClock
from weft.testing.extent import PAGES, ExtentDouble, FlushStep
from weft.testing.faults import Fault

_STALL_S: Final = 100.0
"""Longer than reserving a region may take, as on a machine that swaps heavily."""


class Served(NamedTuple):
    """An accepted request."""

    region_id: str
    extent: int
    generation: int


class LenderDouble:
    """The memory of one run of a node. Without a source of randomness, everything is done at once."""

    def __init__(
        self,
        port: int,
        *,
        space_bytes: int = 1 << 50,
        secret: bytes = b"",
        clock: ProcessClock | None = None,
        rng: random.Random | None = None,
        measure: Callable[[str, int], bool] = lambda _host, _port: True,
        stock: Stock | None = None,
        find: Callable[[str, int], "LenderDouble | None"] = lambda _node_id, _incarnation: None,
    ) -> None:
        self._find = find
        self.contents: dict[tuple[str, int], ExtentDouble] = {}
        self.held: dict[tuple[str, int], int] = {}
        self.gates: dict[str, int] = {}
        self.gates_closed = Counter[str]()
        """How often the last extent of each region was released. A later extent begins with a new gate."""
        self.served: list[Served] = []
        self.stock = stock
        self.steps = 0
        self.closed = False
        self.full = Fault(rng)
        self.fence_fails = Fault(rng)
        self.stalls = Fault(rng)
        self.space_bytes = space_bytes
        self.spill_report: Callable[[], tuple[int, str | None]] = lambda: (0, None)
        self._port = port
        self._key = grant_key(secret)
        self._clock = clock
        self._random = rng
        self._reaches = measure

    @property
    def port(self) -> int:
        """The port at which it listens."""
        return self._port

    @property
    def rdma(self) -> RdmaRecord | None:
        """Always None: this memory has no bytes to transfer."""
        return None

    @property
    def held_bytes(self) -> int:
        """The reserved memory."""
        return sum(self.held.values())

    async def reserve_extent(
        self, region_id: str, index: int, size_bytes: int, generation: int, *, is_copy: bool = False
    ) -> None:
        """Reserve an extent. Raises NoMemory."""
        # A gigabyte a second or so; a machine that swaps takes much longer.
        await self._take_s(size_bytes / 2e9 + 0.001, slow=0.05, slow_s=5.0)
        if self.stalls.strikes():
            await asyncio.sleep(_STALL_S)
        self._check_open()
        self.steps += 1
        there = self.held.get((region_id, index))
        if there is not None:
            if there != size_bytes:
                raise Busy(f"extent {index} of region {region_id} is reserved with another size")
            return
        if self.full.strikes() or self.held_bytes + size_bytes > self.space_bytes:
            raise NoMemory("the machine has no memory left")
        self.held[region_id, index] = size_bytes
        self.contents[region_id, index] = ExtentDouble(is_copy=is_copy, rng=self._random)
        self.gates.setdefault(region_id, generation)

    async def reserve_copy(self, region_id: str, index: int, size_bytes: int, generation: int) -> None:
        """Reserve a copy. Raises NoMemory."""
        await self.reserve_extent(region_id, index, size_bytes, generation, is_copy=True)

    async def fill_copy(
        self, region_id: str, index: int, size_bytes: int, generation: int, node_id: str, incarnation: int, torn: int
    ) -> None:
        """Fetch a copy's pages one after the other. Raises Unreachable, Busy and ExtentLost."""
        if torn:
            self._extent(region_id, index).torn = torn
        for page in range(PAGES):
            await self._take_s(size_bytes / PAGES / 1e9 + 0.001, slow=0.05, slow_s=3.0)
            self._check_open()
            source = self._find(node_id, incarnation)
            if source is None or source.closed:
                raise Unreachable(f"{node_id} does not answer")
            if page == 0:
                source._raise(region_id, generation)
            self._extent(region_id, index).fill(page, source._extent(region_id, index).read(page))
        self._extent(region_id, index).complete()

    def torn_extents(self) -> Mapping[tuple[str, int], int]:
        """The extents whose last flush was interrupted."""
        return {key: extent.torn for key, extent in self.contents.items() if extent.torn and not extent.is_spoiled}

    def follow(self, followers: Mapping[ExtentKey, Followers | None], on_settled: Callable[[], None]) -> None:
        """No simulated program indexes an array, so there is nothing to forward."""

    def unsettled_extents(self) -> set[ExtentKey]:
        """None, for the same reason."""
        return set()

    def provisional_extents(self) -> list[tuple[str, int]]:
        """Copies whose content is of no use if their writer ends without a flush."""
        return [key for key, extent in self.contents.items() if extent.unlogged_writer or extent.is_spoiled]

    def spoiled_extents(self) -> list[tuple[str, int]]:
        """Copies whose content is of no use."""
        return [key for key, extent in self.contents.items() if extent.is_spoiled]

    async def raise_generation(self, region_id: str, generation: int) -> None:
        """Refuse older grants of the region from now on."""
        await self._take_s(0.0005, slow=0.1, slow_s=1.0)
        self._check_open()
        self.steps += 1
        if self.fence_fails.strikes():
            raise Busy("requests under older grants are not through yet")
        self._raise(region_id, generation)

    async def release_extent(self, region_id: str, index: int) -> None:
        """Free an extent."""
        await self._take_s(0.0005, slow=0.01, slow_s=0.5)
        self._check_open()
        self.steps += 1
        self.held.pop((region_id, index), None)
        self.contents.pop((region_id, index), None)
        if not any(held == region_id for held, _ in self.held):
            self.gates.pop(region_id, None)
            self.gates_closed[region_id] += 1

    def learn(self, records: Mapping[str, RegisteredEndpoint]) -> None:
        """Do nothing: there is no transport to choose."""

    def transports(self) -> Sequence[TransportReport]:
        """Always empty, because no bytes are moved."""
        return ()

    @property
    def speaks_tls(self) -> bool:
        """Always False, because nothing uses TCP."""
        return False

    @property
    def looks_for_rdma(self) -> bool:
        """Always False, because there is no device."""
        return False

    async def find_rdma(self) -> tuple[RdmaRecord | None, str]:
        """Change nothing."""
        return self.rdma, ""

    def lost_extents(self) -> list[tuple[str, int]]:
        """Always empty, because simulated disks do not fail."""
        return []

    def cache_bytes(self) -> int:
        """Simulated lenders hold no caches."""
        return 0

    async def report_caches(self, lendable_bytes: int) -> dict[int, CacheCounts]:  # noqa: ARG002
        """Simulated lenders hold no caches."""
        return {}

    async def shrink_caches(self, shares: Mapping[int, int]) -> None:
        """Simulated lenders hold no caches."""

    async def drop_caches(self, ids: Sequence[int]) -> None:
        """There are none to remove."""

    def counters(self) -> Mapping[str, int]:
        """Counts of what was served."""
        return {"requests_served": len(self.served)}

    async def measure(self, host: str, port: int, timeout_ms: int = 2_000) -> PeerDistance:  # noqa: ARG002
        """The distance to a peer."""
        await self._take_s(0.001, slow=0.0, slow_s=0.0)
        self._check_open()
        if not self._reaches(host, port):
            raise Unreachable(f"{host}:{port} does not answer")
        return PeerDistance(rtt_us=80.0, tier="fast")

    async def close(self) -> None:
        """Stop listening and free everything."""
        self.end()

    def end(self) -> None:
        """Free everything, as the end of its process does."""
        self.closed = True
        self.held.clear()
        self.contents.clear()
        self.gates.clear()

    def access(self, sealed_grant: bytes, index: int) -> Grant:
        """Check a peer's read or write. Raises the native server's errors for an invalid grant or a missing extent."""
        self._check_open()
        assert self._clock is not None, "grants expire by a clock"
        grant = verify(sealed_grant, self._key, self._clock.now_ms())
        if (grant.region_id, index) not in self.held:
            raise ExtentLost(f"extent {index} of region {grant.region_id} is not here")
        if grant.generation < self.gates[grant.region_id]:
            raise StaleGeneration(f"generation {grant.generation} is older than {self.gates[grant.region_id]}")
        if grant.generation > self.gates[grant.region_id]:
            # Its holder knows of the attachment before the coordinator has told this lender.
            self._raise(grant.region_id, grant.generation)
        self.served.append(Served(grant.region_id, index, grant.generation))
        return grant

    def read(self, sealed_grant: bytes, index: int, page: int) -> int:
        """Answer a peer's read."""
        return self._extent(self.access(sealed_grant, index).region_id, index).read(page)

    def write(self, sealed_grant: bytes, index: int, page: int, value: int) -> None:
        """Store a peer's page."""
        self._extent(self.access(sealed_grant, index).region_id, index).write(page, value)

    def note_step(self, sealed_grant: bytes, index: int, step: FlushStep, pages: Iterable[int] = ()) -> None:
        """Take in what a writer tells about an extent."""
        grant = self.access(sealed_grant, index)
        self._extent(grant.region_id, index).note_step(step, grant.generation, pages)

    def _raise(self, region_id: str, generation: int) -> None:
        if region_id in self.gates:
            self.gates[region_id] = max(self.gates[region_id], generation)
        for (held, _), extent in self.contents.items():
            if held == region_id:
                extent.take_back(generation)

    def _extent(self, region_id: str, index: int) -> ExtentDouble:
        extent = self.contents.get((region_id, index))
        if extent is None:
            raise ExtentLost(f"extent {index} of region {region_id} is not here")
        return extent

    async def _take_s(self, duration_s: float, *, slow: float, slow_s: float) -> None:
        if self._random is None:
            return
        if self._random.random() < slow:
            duration_s += self._random.random() * slow_s
        await asyncio.sleep(duration_s)

    def _check_open(self) -> None:
        if self.closed:
            raise Closed("the server has stopped")
