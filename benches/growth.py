"""Jobs whose work should grow linearly with a cluster: ten times the nodes, objects or regions take ten times as long.

The real coordinator, or the real endpoint, does each job in this process. The coordinator's clock stands still and its
journal is in memory, so only the work of the code is measured. `benches.scale` times the jobs at two sizes; a test
counts their instructions.
"""

import asyncio
import io
import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any

import weft
from harness.fakes import FakeClock
from weft.agent.rtt_schedule import PeerAddress, Peers
from weft.coordinator.limits import Limits
from weft.ledger.core.silent_nodes import NODE_LOST_MS
from weft.ledger.journal import MemoryJournal
from weft.model.ids import NodeId
from weft.model.stripes import STRIPE_BYTES
from weft.runtime.system_clock import SystemRandom
from weft.runtime.telemetry import Log
from weft.testing.coordinators import make_coordinator

KEEPERS = 5
"""The nodes with object stores, in the jobs about objects."""
REPORTS = 100
"""The objects in one heartbeat's report. This is fewer than allowed, so that small jobs also have many heartbeats."""
LENT_BYTES = 1 << 50


@dataclass
class Node:
    """A simulated node: it reports that it has done everything the coordinator asked for."""

    name: str
    keeps: bool = False
    incarnation: int = 1
    generation: int = 0
    extents: list[Any] = field(default_factory=list)
    store: dict[str, Any] = field(default_factory=lambda: {"inventory": 0, "plan": 0})
    findings: list[dict[str, str]] = field(default_factory=list)

    def body(self) -> dict[str, Any]:
        extents = [{"region_id": one["region_id"], "index": one["index"], "state": "ready"} for one in self.extents]
        said: dict[str, Any] = {"lend_bytes": LENT_BYTES, "extents": extents}
        if self.keeps:
            told, self.findings = self.findings[:REPORTS], self.findings[REPORTS:]
            said["store"] = {
                "plan": self.store["plan"],
                "inventory": self.store["inventory"],
                "complete": self.store["inventory"] != 0,
                "used_bytes": 0,
                "free_bytes": LENT_BYTES,
                "findings": told,
            }
        return {"incarnation": f"{self.incarnation:016x}", "generation": self.generation, "observations": said}

    def heed(self, reply: Any) -> None:
        self.generation, self.extents = reply["generation"], reply["extents"]
        if self.keeps:
            is_news, self.store = reply["store"]["plan"] != self.store["plan"], reply["store"]
            if is_news:
                self.findings += [{"hash": one["hash"], "state": "held"} for one in self.store["copies"]]
                self.findings += [{"hash": one, "state": "dropped"} for one in self.store["drops"]]


class Cluster:
    """A coordinator in this process, called without a network."""

    def __init__(self, journal: MemoryJournal | None = None) -> None:
        self.clock = FakeClock()
        self.journal = journal or MemoryJournal()
        self.coordinator = make_coordinator(
            self.journal,
            self.clock,
            SystemRandom(),
            Log(io.StringIO(), self.clock.now_ms),
            secret=b"a secret",
            name="scale",
            limits=Limits(sweep_ms=3_600_000),
        )

    async def ask(self, method: str, path: str, body: Any = None) -> Any:
        """Sends a request that must succeed. Returns the answer's JSON, or its bytes if it is not JSON."""
        raw = b"" if body is None else json.dumps(body).encode()
        path, _, query = path.partition("?")
        sent: list[Any] = [{"type": "http.request", "body": raw}]
        status, parts, media = 0, list[bytes](), b""

        async def receive() -> Any:
            return sent.pop() if sent else await asyncio.Event().wait()

        async def send(message: Any) -> None:
            nonlocal status, media
            if message["type"] == "http.response.start":
                status, media = message["status"], dict(message["headers"])[b"content-type"]
            else:
                parts.append(message.get("body", b""))

        scope = {"type": "http", "method": method, "path": path, "query_string": query.encode(), "headers": []}
        await self.coordinator.app(scope, receive, send)
        answer = b"".join(parts)
        assert status < 300, (method, path, status, answer)
        return json.loads(answer) if media == b"application/json" else answer

    async def join(self, names: Iterable[str], *, keep: bool = False) -> list[Node]:
        """Registers nodes with their endpoints, and sends their first heartbeats."""
        nodes = [Node(name, keep) for name in names]
        for index, node in enumerate(nodes):
            endpoint = {"transport_type": "tcp", "tcp_addr": "10.0.0.1", "tcp_port": 1 + index % 65_535}
            machine = {"hostname": node.name, "ip_address": "10.0.0.1", "cpu_count": 4, "memory_mb": 1_024}
            body = {"node_id": node.name, "status": "active", "lend_bytes": LENT_BYTES, "endpoint": endpoint, **machine}
            await self.ask("POST", "/nodes", body)
            await self.beat(node)
        return nodes

    async def beat(self, *nodes: Node) -> None:
        for node in nodes:
            node.heed(await self.ask("POST", f"/nodes/{node.name}/beat", node.body()))

    async def look(self, times: int) -> None:
        """Runs the coordinator's periodic work this many times."""
        for _ in range(times):
            self.clock.ms += 1
            await self.coordinator.sweep.run()


@asynccontextmanager
async def cluster(journal: MemoryJournal | None = None) -> AsyncIterator[Cluster]:
    made = Cluster(journal)
    await made.coordinator.start()
    try:
        if journal is None:
            await made.ask("POST", "/cluster", {"name": "c"})
        yield made
    finally:
        await made.coordinator.stop()


Measure = Callable[[str, Awaitable[Any]], Awaitable[Any]]
"""Carries out a piece of work, and records its cost under a name."""


async def nodes(count: int, measure: Measure) -> None:
    async with cluster() as made:
        all_nodes = await measure("nodes join", made.join(f"n{number:05}" for number in range(count)))
        await measure("every node sends a heartbeat", made.beat(*all_nodes))
        await measure("periodic work runs ten times", made.look(10))
        await measure("the routes about nodes are read", _show(made, "/cluster", "/nodes", "/endpoints", "/metrics"))
        await measure("every third node fails", _die(made, all_nodes[::3], all_nodes))


async def _show(made: Cluster, *paths: str) -> None:
    for path in paths:
        await made.ask("GET", path)


async def _die(made: Cluster, dying: list[Node], all_nodes: list[Node]) -> None:
    names = {node.name for node in dying}
    for _ in range(4):
        made.clock.ms += NODE_LOST_MS // 2
        made.coordinator.stall_detector.note()
        await made.beat(*(node for node in all_nodes if node.name not in names))
        await made.coordinator.sweep.run()
    assert (await made.ask("GET", "/cluster?members=0"))["active_nodes"] == len(all_nodes) - len(dying)


async def objects(count: int, measure: Measure) -> None:
    hashes = [f"{number * 2_654_435_761 % 2**256:064x}" for number in range(1, count + 1)]
    async with cluster() as made:
        keepers = await made.join([f"n{number}" for number in range(KEEPERS)], keep=True)
        await made.beat(*keepers)
        await measure("objects are registered", _register(made, hashes))
        await measure("copies are reported", _report(made, keepers[:3], hashes))
        await measure("objects are listed, page by page", _list(made, count))
        await measure("periodic work runs ten times", made.look(10))
        lost, *left = keepers
        await measure("a node is lost, and its copies are replaced", _heal(made, lost, left, count))
        await measure("objects are deleted", _delete(made, left, hashes))


async def _register(made: Cluster, hashes: list[str]) -> None:
    for object_hash in hashes:
        await made.ask("POST", "/object/register", {"hash": object_hash, "size": 1_000})
    await made.ask("GET", "/objects?limit=1")


async def _report(made: Cluster, keepers: list[Node], hashes: list[str]) -> None:
    for keeper in keepers:
        keeper.findings += [{"hash": object_hash, "state": "held"} for object_hash in hashes]
        while keeper.findings:
            await made.beat(keeper)


async def _list(made: Cluster, count: int) -> None:
    after, listed = "", 0
    while after is not None:
        page = await made.ask("GET", f"/objects?limit=100&after={after}")
        after, listed = page["next"], listed + len(page["objects"])
    assert listed == count


async def _heal(made: Cluster, lost: Node, left: list[Node], count: int) -> None:
    await made.ask("DELETE", f"/nodes/{lost.name}")
    for _ in range(count):
        await made.coordinator.sweep.run()
        if not (await made.ask("GET", "/objects?limit=1"))["under_replicated"]:
            return
        await made.beat(*left)
    raise AssertionError("the copies are not made")


async def _delete(made: Cluster, left: list[Node], hashes: list[str]) -> None:
    for object_hash in hashes:
        await made.ask("DELETE", f"/object/{object_hash}")
    for _ in hashes:
        await made.coordinator.sweep.run()
        if not made.coordinator.object_repair.replication.deleted_count:
            return
        await made.beat(*left)


async def regions(count: int, measure: Measure) -> None:
    async with cluster() as made:
        lenders = await made.join([f"n{number}" for number in range(KEEPERS)])
        await measure("regions are planned and backed", _plan(made, lenders, count))
        await measure("regions are listed", _show(made, "/regions"))
        await measure("periodic work runs ten times", made.look(10))
        await measure("every lender sends a heartbeat", made.beat(*lenders))
        await measure("regions are deleted", _give_back(made, lenders, count))


async def regions_on_nodes(count: int, measure: Measure) -> None:
    """As many nodes, and twice as many regions with two replicas."""
    async with cluster() as made:
        await made.join(f"n{number:05}" for number in range(count))
        await measure("two regions for each node are planned", _plan_replicas(made, 2 * count))
        await measure("their overview is made", _show(made, "/overview"))


async def _plan_replicas(made: Cluster, count: int) -> None:
    for number in range(count):
        await made.ask("POST", "/regions", {"name": f"r{number}", "size_bytes": STRIPE_BYTES, "replicas": 2})


async def _plan(made: Cluster, lenders: list[Node], count: int) -> None:
    for number in range(count):
        await made.ask("POST", "/regions", {"name": f"r{number}", "size_bytes": STRIPE_BYTES, "lenders": 1})
    for _ in range(2):
        await made.beat(*lenders)
    assert (await made.ask("GET", f"/regions/r{count - 1}"))["state"] == "ready"


async def _give_back(made: Cluster, lenders: list[Node], count: int) -> None:
    for number in range(count):
        await made.ask("DELETE", f"/regions/r{number}")
    for _ in range(2):
        await made.beat(*lenders)
    assert not made.coordinator.writer.state.regions


async def events(count: int, measure: Measure) -> None:
    async with cluster() as made:
        await made.join(["n"])
        for number in range(count):
            await made.ask("POST", "/nodes/n/drain" if number % 2 == 0 else "/nodes/n/resume")
        await measure("events are read", made.ask("GET", "/events?from=0&follow=0"))
        journal = made.journal

        async def follow() -> None:
            async with cluster(journal) as next_one:
                assert next_one.coordinator.writer.state.marks.position > count

        await measure("the log is replayed", follow())


async def adverts(count: int, measure: Measure) -> None:
    with weft.Endpoint(name="here", host="127.0.0.1") as here:
        registration = here.register(bytearray(1 << 20))

        async def advertise() -> None:
            for _ in range(count):
                registration.advertise(0, 64)

        async def release() -> None:
            registration.release()

        await measure("parts of a buffer are advertised", advertise())
        await measure("the buffer is released", release())


async def peers(count: int, measure: Measure) -> None:
    """A node that learns of its peers, and a coordinator that receives reports on all of them."""
    addresses = [
        PeerAddress(node_id=NodeId(f"n{number}"), transport="tcp", host="10.0.0.1", port=1) for number in range(count)
    ]
    told = [{"node_id": one.node_id, "transport": "tcp", "rtt_us": 40.0, "tier": "fast"} for one in addresses]
    known = Peers("here")

    async def learn() -> None:
        for _ in range(100):
            known.learn(addresses)
            while (due := known.next_due(0.0)) is not None:
                known.measured(due, 40.0, "fast", 0.0)

    await measure("a node learns of its peers", learn())
    async with cluster() as made:
        (node,) = await made.join(["here"])
        body = node.body()
        body["observations"]["peers"] = told

        async def tell() -> None:
            for _ in range(100):
                await made.ask("POST", "/nodes/here/beat", body)

        await measure("an earlier version of a node reports all of its peers", tell())


JOBS: dict[str, tuple[Callable[[int, Measure], Awaitable[None]], int]] = {
    "nodes": (nodes, 300),
    "objects": (objects, 1_000),
    "regions": (regions, 100),
    "regions on nodes": (regions_on_nodes, 100),
    "events": (events, 2_000),
    "adverts": (adverts, 1_000),
    "peers": (peers, 100),
}
"""For each subject that grows: its jobs, and the usual count."""
