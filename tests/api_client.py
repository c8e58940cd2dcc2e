"""A coordinator in the test's process, a client that sends it requests, and lenders without memory."""

import asyncio
import io
import json
from collections.abc import Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import httpx

from harness.fakes import SECRET, CountingRandom, FakeClock
from weft.coordinator.app import Coordinator
from weft.coordinator.limits import Limits
from weft.ledger.journal import Journal, MemoryJournal, SqliteJournal
from weft.model.ids import Incarnation
from weft.model.stripes import STRIPE_BYTES
from weft.runtime.telemetry import Log
from weft.testing.coordinators import make_coordinator


class ApiClient:
    """A client of a coordinator in the same process, whose clock stands still unless a test advances it."""

    def __init__(self, coordinator: Coordinator, clock: FakeClock, log: io.StringIO) -> None:
        self.coordinator = coordinator
        self.clock = clock
        self.log = log
        transport = httpx.ASGITransport(app=coordinator.app, raise_app_exceptions=True)
        self.http = httpx.AsyncClient(transport=transport, base_url="http://coordinator")

    async def __call__(self, method: str, path: str, body: Any = None, **headers: str) -> httpx.Response:
        """Send a request and return the response. A body of bytes is sent unchanged, any other as JSON."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        content = body if isinstance(body, bytes) or body is None else json.dumps(body).encode()
        return await self.http.request(method, path, content=content, headers=named)

    async def ok(self, method: str, path: str, body: Any = None, **headers: str) -> Any:
        """Send a request that must succeed, and return the body of the response."""
        answer = await self(method, path, body, **headers)
        assert answer.status_code < 300, (answer.status_code, answer.text)
        return answer.json()

    async def create_cluster(self, *lenders: "FakeLender") -> None:
        """Create a cluster that these lenders join."""
        await self.ok("POST", "/cluster", {"name": "c"})
        for lender in lenders:
            await lender.join()

    async def create_ready_region(
        self, name: str, stripes: int, *lenders: "FakeLender", temporary: bool = False
    ) -> Any:
        """Create a region with one replica, and have these lenders report their extents. Return it once it is ready."""
        body = {"name": name, "size_bytes": stripes * STRIPE_BYTES, "temporary": temporary, "replicas": 1}
        await self.ok("POST", "/regions", body)
        for lender in lenders:
            await lender.report_extents()
        region = await self.ok("GET", f"/regions/{name}")
        assert region["state"] == "ready"
        return region

    async def advance_until_done(self, request: Awaitable[Any], *lenders: "FakeLender") -> Any:
        """Return the result of a request. Until it is done, time passes and these lenders send heartbeats."""
        task = asyncio.ensure_future(request)
        for _ in range(100):
            await self.settle()
            if task.done():
                break
            for lender in lenders:
                await lender.send_heartbeat()
            if not task.done():
                await self.advance_time(100)
        return await asyncio.wait_for(task, 5)

    async def settle(self) -> None:
        """Let all other tasks run until they wait for something."""
        for _ in range(50):
            await asyncio.sleep(0)

    async def advance_time(self, ms: int) -> None:
        """Let time pass, and wake the requests that wait for a change or a deadline."""
        self.clock.advance(ms)
        self.coordinator._changes.notice()
        await asyncio.sleep(0)


class FakeLender:
    """A node that reports each extent as ready, without any memory behind it."""

    def __init__(self, client: ApiClient, node_id: str, lend_stripes: int = 64, incarnation: int = 0xA1) -> None:
        self.client = client
        self.node_id = node_id
        self.lend_stripes = lend_stripes
        self.incarnation = Incarnation(incarnation)
        self.generation = 0
        self.extents: list[dict[str, Any]] = []
        self.extent_error: str | None = None
        self.torn = 0
        self.provisional = False
        self.counters: dict[str, int] = {}
        self.unreachable: list[dict[str, str]] | None = None

    async def join(self) -> None:
        """Register the node and its endpoint, and send a heartbeat."""
        await self.client.ok("POST", "/nodes", node_body(self.node_id, lend_bytes=self.lend_stripes * STRIPE_BYTES))
        await self.client.ok("POST", f"/nodes/{self.node_id}/endpoint", tcp_endpoint())
        await self.send_heartbeat()

    async def send_heartbeat(self, wait_ms: int = 0) -> Any:
        """Send a heartbeat, and keep the generation and the extents of the answer for the next one."""
        reply = await self.client.ok("POST", f"/nodes/{self.node_id}/beat", self.heartbeat_body(wait_ms))
        self.generation = reply["generation"]
        self.extents = reply["extents"]
        return reply

    async def report_extents(self) -> None:
        """Get the list of extents with one heartbeat, and report them with a second."""
        await self.send_heartbeat()
        await self.send_heartbeat()

    def heartbeat_body(self, wait_ms: int = 0) -> dict[str, Any]:
        def state(extent: dict[str, Any]) -> str:
            is_empty_copy = extent.get("copy_from") is not None and not extent["copy_from"]["fill"]
            return "failed" if self.extent_error else "reserved" if is_empty_copy else "ready"

        extents = [
            {
                "region_id": extent["region_id"],
                "index": extent["index"],
                "state": state(extent),
                "error": self.extent_error,
                "used_at_ms": extent.get("used_at_ms", 0),
            }
            | ({"torn": self.torn} if self.torn else {})
            | ({"provisional": True} if self.provisional else {})
            for extent in self.extents
        ]
        return {
            "incarnation": f"{self.incarnation:016x}",
            "generation": self.generation,
            "wait_ms": wait_ms,
            "observations": {
                "lend_bytes": self.lend_stripes * STRIPE_BYTES,
                "extents": extents,
                "counters": self.counters,
                "unreachable": self.unreachable,
            },
        }

    def restart(self) -> None:
        """Begin a new incarnation, which holds no extents."""
        self.incarnation = Incarnation(self.incarnation + 1)
        self.generation = 0
        self.extents = []


@asynccontextmanager
async def running_coordinator(
    journal: Journal | None = None, limits: Limits | None = None, tokens: tuple[str, ...] = (), **settings: Any
) -> Any:
    """Run a coordinator with a fake clock, and return a client of it."""
    clock, log = FakeClock(), io.StringIO()
    coordinator = make_coordinator(
        journal or MemoryJournal(),
        clock,
        CountingRandom(),
        Log(log, clock.now_ms),
        secret=SECRET,
        name="test",
        tokens=tokens,
        limits=limits or Limits(sweep_ms=3_600_000),
        **settings,
    )
    try:
        await coordinator.start()
    except BaseException:
        if journal is not None:
            await journal.close()
        raise
    clock.on_advance.append(coordinator.stall_detector.note)
    client = ApiClient(coordinator, clock, log)
    try:
        yield client
    finally:
        await client.http.aclose()
        await coordinator.stop()


def run_with_coordinator(
    scenario: Callable[[ApiClient], Awaitable[None]], directory: Path | None = None, **settings: Any
) -> None:
    """Run a scenario with a new coordinator, whose journal is in `directory` or in memory."""

    async def with_client() -> None:
        journal = SqliteJournal(directory) if directory is not None else None
        async with running_coordinator(journal, **settings) as client:
            await scenario(client)

    asyncio.run(with_client())


def node_body(node_id: int | str = 0, **fields: Any) -> dict[str, Any]:
    """Return the body that registers a node, as clients of the original endpoint service send it."""
    return {
        "node_id": node_id,
        "hostname": f"node{node_id}",
        "ip_address": "192.168.1.10",
        "cpu_count": 4,
        "memory_mb": 8192,
        "status": "active",
        **fields,
    }


def tcp_endpoint(address: str = "192.168.1.10", port: int = 50051) -> dict[str, Any]:
    """Return a TCP endpoint, as in the original service's examples."""
    return {"transport_type": "tcp", "tcp_addr": address, "tcp_port": port}


def rdma_endpoint() -> dict[str, Any]:
    """Return an RDMA endpoint, as in the original service's examples."""
    return {
        "transport_type": "rdma",
        "rdma_qpn": 12345,
        "rdma_lid": 1,
        "rdma_gid": "fe80::a00:27ff:fe00:0",
        "rdma_psn": 100,
    }
