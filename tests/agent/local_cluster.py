"""A cluster in one event loop: the real coordinator, called in process, and nodes that lend simulated memory."""

import asyncio
import contextlib
import io
import itertools
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import httpx
import msgspec

from weft.agent.cloud_settings import CloudSettings
from weft.agent.gpu_meter import GpuReading
from weft.agent.load import Load
from weft.agent.memory_offer import MemoryReading
from weft.agent.memory_server import Memory
from weft.agent.node import Agent
from weft.agent.objects.service import Stock
from weft.agent.settings import NodeSettings
from weft.agent.sleep_watch import PowerState
from weft.agent.status_log import StatusLog
from weft.api.client.coordinator_api import CoordinatorApi as Questions
from weft.api.client.flow import Flow, run_async
from weft.api.client.http import AsyncHttpxHttp
from weft.api.client.interfaces import Request, Response
from weft.api.client.system_clock import AsyncSystemClock
from weft.coordinator.app import Coordinator
from weft.dataplane.peer_transports import PeerDistance, TransportReport
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.transport_selection import RegisteredEndpoint
from weft.ledger.journal import MemoryJournal
from weft.model.cache import CacheCounts
from weft.model.errors import Disconnected, NoMemory, TimedOut, Unreachable
from weft.model.ids import NodeId
from weft.runtime.telemetry import Log
from weft.testing.coordinators import make_coordinator

MIB = 1 << 20
# Every condition of these tests holds within milliseconds; exceeding this means a defect.
DEADLINE_S = 10.0


class SystemClock:
    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def monotonic_ms(self) -> int:
        return time.monotonic_ns() // 1_000_000


class SeededRandom:
    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)

    def draw(self, size_bytes: int) -> bytes:
        return self._random.randbytes(size_bytes)


class FakeMemory:
    """Memory that records the calls it gets. `gate` delays reservations, `full` makes them fail."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.rdma: RdmaRecord | None = None
        self.looks_for_rdma = False
        self.speaks_tls = False
        self.stock: Stock | None = None
        self.steps: list[tuple[Any, ...]] = []
        self.held: dict[tuple[str, int], int] = {}
        self.gate = asyncio.Event()
        self.gate.set()
        self.full = False
        self.distance = PeerDistance(rtt_us=30.0, tier="fast")
        self.measured: list[tuple[str, int]] = []
        self.closed = False

    async def reserve_extent(self, region_id: str, index: int, size_bytes: int, generation: int) -> None:
        await self.gate.wait()
        if self.full:
            raise NoMemory("the machine has no memory left")
        self.steps.append(("reserve", index, size_bytes, generation))
        self.held[region_id, index] = size_bytes

    async def reserve_copy(self, region_id: str, index: int, size_bytes: int, generation: int) -> None:
        await self.reserve_extent(region_id, index, size_bytes, generation)

    async def fill_copy(
        self, region_id: str, index: int, size_bytes: int, generation: int, node_id: str, incarnation: int, torn: int
    ) -> None:
        self.steps.append(("fill", index, node_id))

    def torn_extents(self) -> Mapping[tuple[str, int], int]:
        return {}

    def follow(self, followers, on_settled) -> None:
        self.followers = followers

    def unsettled_extents(self) -> set[tuple[str, int]]:
        return set()

    def provisional_extents(self) -> list[tuple[str, int]]:
        return []

    def lost_extents(self) -> list[tuple[str, int]]:
        return []

    def spoiled_extents(self) -> list[tuple[str, int]]:
        return []

    async def raise_generation(self, region_id: str, generation: int) -> None:
        self.steps.append(("raise", generation))

    async def release_extent(self, region_id: str, index: int) -> None:
        self.steps.append(("release", index))
        del self.held[region_id, index]

    def learn(self, records: Mapping[str, RegisteredEndpoint]) -> None:
        """Ignore what other nodes registered, because there are no transports to choose from."""

    def transports(self) -> Sequence[TransportReport]:
        """Return nothing, because no bytes move."""
        return ()

    async def find_rdma(self) -> tuple[RdmaRecord | None, str]:
        """Return the device that the test has set."""
        return self.rdma, "the device came or went"

    def spill_report(self) -> tuple[int, str | None]:
        return 0, None

    def cache_bytes(self) -> int:
        return 0

    async def report_caches(self, lendable_bytes: int) -> dict[int, CacheCounts]:
        return {}

    def counters(self) -> Mapping[str, int]:
        return {"bytes_served": 0}

    async def measure(self, host: str, port: int, timeout_ms: int = 2_000) -> PeerDistance:
        self.measured.append((host, port))
        return self.distance

    async def close(self) -> None:
        self.closed = True


class Wire:
    """The network to the coordinator. Cutting it also loses requests under way."""

    def __init__(self, app: Any) -> None:
        self.app = app
        self._cut = asyncio.Event()

    def cut(self) -> None:
        self._cut.set()

    def restore(self) -> None:
        self._cut.clear()

    async def send(self, request: Request, timeout_s: float) -> Response:
        if self._cut.is_set():
            raise Unreachable("cannot reach the coordinator at http://coordinator")
        http = AsyncHttpxHttp("http://coordinator", transport=httpx.ASGITransport(app=self.app))
        sent = asyncio.ensure_future(http.send(request, timeout_s))
        cut = asyncio.ensure_future(self._cut.wait())
        try:
            await asyncio.wait((sent, cut), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            if sent.done():
                return sent.result()
            raise Disconnected("the connection ended") if cut.done() else TimedOut("no answer in time")
        finally:
            cut.cancel()
            sent.cancel()
            await asyncio.wait((sent,))
            await http.close()

    async def close(self) -> None:
        pass


@dataclass
class RunningNode:
    """A node that runs in a task, and everything it reported."""

    name: str
    stop: asyncio.Event
    task: "asyncio.Task[None]"
    announced: list[str]
    remarks: list[str]
    memories: list[FakeMemory]

    @property
    def memory(self) -> FakeMemory:
        return self.memories[-1]


@dataclass
class LocalCluster:
    """One coordinator, and the nodes of a test."""

    wire: Wire
    nodes: list[RunningNode] = field(default_factory=list)
    questions: Questions = field(default_factory=Questions)
    token: str | None = None
    questions_wire: Wire | None = None
    """The network of the test's own requests, where it is not that of the nodes."""
    load: Load | None = None
    """The load of every node's machine."""
    gpus: tuple[GpuReading, ...] = ()
    """The GPUs of that machine."""
    memory: dict[str, MemoryReading] = field(default_factory=dict)
    """The memory of nodes' machines; those without a reading always offer all that they may lend."""
    power: dict[str, PowerState] = field(default_factory=dict)
    """What tells nodes that their machines are about to sleep."""
    lends_share: bool = False
    """Whether nodes start as with `--lend auto`."""
    _order: Iterator[int] = field(default_factory=itertools.count)

    async def ask[T](self, flow: Flow[T]) -> T:
        return await run_async(flow, self.questions_wire or self.wire, AsyncSystemClock(), random.Random(1))

    async def start(
        self,
        name: str,
        *,
        lend_mib: int = 64,
        prepare: Callable[[FakeMemory], None] | None = None,
        cloud: CloudSettings | None = None,
    ) -> RunningNode:
        """Start a node and wait until it is up."""
        node = self.begin(name, lend_mib=lend_mib, prepare=prepare, cloud=cloud)
        await until(lambda: bool(node.announced) or node.task.done())
        if node.task.done():
            node.task.result()
        return node

    def begin(
        self,
        name: str,
        *,
        lend_mib: int = 64,
        prepare: Callable[[FakeMemory], None] | None = None,
        cloud: CloudSettings | None = None,
    ) -> RunningNode:
        """Start a node."""
        order = next(self._order)
        announced: list[str] = []
        remarks: list[str] = []
        memories: list[FakeMemory] = []

        async def listen(cluster_id: bytes, incarnation: int) -> Memory:
            memory = FakeMemory(50051 + order + 10 * len(memories))
            if prepare is not None:
                prepare(memory)
            memories.append(memory)
            return memory

        async def read_memory() -> MemoryReading | None:
            return self.memory.get(name)

        stop = asyncio.Event()
        node = Agent(
            msgspec.structs.replace(node_settings(name, lend_mib, cloud), gpus=self.gpus, lends_share=self.lends_share),
            token=self.token,
            read_token=lambda: self.token,
            http=self.wire,
            listen=listen,
            clock=AsyncSystemClock(),
            rng=random.Random(order),
            status_log=StatusLog(announce=announced.append, remark=remarks.append),
            read_load=lambda: self.load,
            read_gpus=lambda: self.gpus,
            read_memory=read_memory,
            power=self.power.get(name),
        )
        started = RunningNode(name, stop, asyncio.ensure_future(node.run(stop)), announced, remarks, memories)
        self.nodes.append(started)
        return started

    async def end(self) -> None:
        for node in self.nodes:
            node.stop.set()
        tasks = [node.task for node in self.nodes]
        if tasks:
            _, late = await asyncio.wait(tasks, timeout=DEADLINE_S)
            assert not late, "a node did not stop"
        assert [line for node in self.nodes for line in node.remarks if "Traceback" in line] == []


def node_settings(name: str, lend_mib: int = 64, cloud: CloudSettings | None = None) -> NodeSettings:
    """Return the settings of a node."""
    return NodeSettings(
        name=NodeId(name),
        lend_bytes=lend_mib * MIB,
        listen_host="127.0.0.1",
        host="127.0.0.1",
        port_first=50051,
        port_last=50100,
        cluster_name="weft",
        url="http://coordinator",
        hostname=name,
        cpu_count=2,
        memory_bytes=1 << 30,
        cloud=cloud,
    )


async def until(condition: Callable[[], bool]) -> None:
    """Wait until a condition holds."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition():  # noqa: ASYNC110 - conditions depend on other tasks' state
            await asyncio.sleep(0.005)


async def wait_for_value[T](read: Callable[[], Awaitable[T]], condition: Callable[[T], bool]) -> T:
    """Read a value until it satisfies the condition, and return it."""
    async with asyncio.timeout(DEADLINE_S):
        while not condition(value := await read()):  # noqa: ASYNC110 - as above
            await asyncio.sleep(0.01)
        return value


async def found_coordinator(seed: int = 7, **settings: Any) -> Coordinator:
    """Start a coordinator with a journal in memory."""
    coordinator = make_coordinator(
        MemoryJournal(),
        SystemClock(),
        SeededRandom(seed),
        Log(io.StringIO(), SystemClock().now_ms),
        secret=b"secret",
        name="test",
        **settings,
    )
    await coordinator.start()
    return coordinator


@contextlib.asynccontextmanager
async def local_cluster(**settings: Any) -> AsyncIterator[LocalCluster]:
    """A coordinator without nodes. All nodes are stopped at the end."""
    coordinator = await found_coordinator(**settings)
    local = LocalCluster(Wire(coordinator.app))
    try:
        yield local
    finally:
        local.wire.restore()
        await local.end()
        await coordinator.stop()
