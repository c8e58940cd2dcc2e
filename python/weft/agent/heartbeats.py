"""Sends heartbeats and applies the replies. A heartbeat reports what the node holds, and its reply says what it should
hold.

A heartbeat waits at the coordinator until there is news, so news arrives at once, and an idle node costs one small
request every three seconds (`BEAT_WAIT_MS` in `api/heartbeat.py`, which coordinators use too). If something changes
here meanwhile, the waiting heartbeat is cancelled and a new one is sent. Nothing is lost by that: a heartbeat and its
reply have all changes since the last reply that arrived. Uploaded objects are reported by a request of their own,
because each put waits for that report, and a cancelled heartbeat costs a new connection.
"""

import asyncio
import heapq
import statistics
from collections.abc import Callable, Sequence
from typing import Any

from msgspec import structs

from weft.agent.engines import Engines
from weft.agent.extent_plan import CopySource, Holdings, WantedExtent
from weft.agent.extent_report import ExtentReporter
from weft.agent.extent_worker import ReservationWorker
from weft.agent.load import LOAD_EVERY_S, Load
from weft.agent.memory_server import Memory
from weft.agent.objects.plan import TaskReport
from weft.agent.objects.worker import ObjectWorker
from weft.agent.pool_report import PoolReport
from weft.agent.rtt_probe import RttProbe
from weft.agent.rtt_schedule import Measured
from weft.api.client.coordinator_api import CoordinatorApi, addresses, endpoint_records
from weft.api.client.endpoint_list import Directory
from weft.api.client.flow import Flow, run_async
from weft.api.client.interfaces import AsyncClock, AsyncHttp, Rng
from weft.api.endpoints import EndpointList
from weft.api.fields import copy_fields
from weft.api.heartbeat import (
    BEAT_WAIT_MS,
    CONSTANT_COUNTERS,
    PEERS_REPORTED_MAX,
    PEERS_VERSION,
    BeatBody,
    BeatReply,
    ExtentSource,
    Lending,
    Observations,
    PeerChanges,
    PeerReport,
    TargetExtent,
    UnreachablePeer,
    UploadsBody,
)
from weft.api.nodes import StatsBody
from weft.config import join_address
from weft.dataplane.peer_transports import TransportReport
from weft.model.cache import CacheCounts
from weft.model.constants import ERROR_LENGTH_MAX, WAIT_MS_MAX
from weft.model.errors import WeftError
from weft.model.followers import ExtentKey, Followers
from weft.model.ids import Generation, Incarnation, NodeId, RegionId, format_incarnation, parse_incarnation
from weft.runtime.waiting import wait_for_first

# Small extents are reserved within this time. A heartbeat sent meanwhile would be cancelled, which costs a connection.
_SHORT_STEPS_S = 0.05
# While this node still works on its target, the coordinator answers each heartbeat at once, with the target that the
# node already has. So the next heartbeat waits for a change here, for at most this long.
_BUSY_S = 1.0
# A report of uploads delays the heartbeat's reply. After this time, a new heartbeat carries the report instead.
_UPLOADS_S = 1.0


def _wanted(extent: TargetExtent) -> WantedExtent:
    source = None if extent.copy_from is None else _source(extent.copy_from)
    return copy_fields(extent, WantedExtent, region=extent.name, copy_from=source)


def _source(source: ExtentSource) -> CopySource:
    replicas = tuple((NodeId(node_id), parse_incarnation(incarnation)) for node_id, incarnation in source.replicas)
    return CopySource(fill=source.fill, torn=source.torn, replicas=replicas)


class AnotherClusterError(Exception):
    """The coordinator has another cluster than the one this incarnation belongs to."""


class FlowRunner:
    """Runs client flows with this node's HTTP client, clock and random source."""

    def __init__(self, http: AsyncHttp, clock: AsyncClock, rng: Rng) -> None:
        self._http = http
        self._clock = clock
        self._rng = rng

    async def ask[T](self, flow: Flow[T]) -> T:
        """Run a flow and return its result."""
        return await run_async(flow, self._http, self._clock, self._rng)


class HeartbeatSender:
    """The heartbeats of one incarnation of a node."""

    def __init__(
        self,
        *,
        cluster_id: str,
        node_id: str,
        incarnation: Incarnation,
        lend_bytes: int,
        holdings: Holdings,
        memory: Memory,
        reservation_worker: ReservationWorker,
        rtt_probe: RttProbe,
        coordinator: CoordinatorApi,
        runner: FlowRunner,
        clock: AsyncClock,
        object_worker: ObjectWorker | None = None,
        engines: Engines | None = None,
        wait_ms_max: int = WAIT_MS_MAX,
        read_load: Callable[[], Load | None] = lambda: None,
    ) -> None:
        self.draining_acknowledged = asyncio.Event()
        self.moved = asyncio.Event()
        self.moving_at_s = float("-inf")
        """When the coordinator last said that extents of this node are moving."""
        self._draining = False
        self._offer_changes = 0
        self._reported_changes = 0
        self._is_leaving = False
        self._is_paused = False
        self._lending = Lending(lend_bytes_max=lend_bytes)
        self._engines = engines
        self._wait_ms_max = wait_ms_max
        self._read_load = read_load
        self._load: Load | None = None
        self._load_at_s = float("-inf")
        self._caches: dict[int, CacheCounts] = {}
        self._object_worker = object_worker
        self._cluster_id = cluster_id
        self._node_id = node_id
        self._incarnation = incarnation
        self._lend_bytes = lend_bytes
        self._holdings = holdings
        self._memory = memory
        self._reservation_worker = reservation_worker
        self._rtt_probe = rtt_probe
        self._coordinator = coordinator
        self._runner = runner
        self._clock = clock
        self._endpoints_version: int | None = None
        self._directory = Directory()
        self._peers_version, self._known_peers = 0, EndpointList(cluster_name="", endpoints={})
        self._next_wait_ms = BEAT_WAIT_MS
        self._extents = ExtentReporter(holdings, memory)

    async def beat(self, wait_ms: int | None = None) -> BeatReply | None:
        """Send a heartbeat and apply the reply. Returns None if something changed here first. Raises request errors.

        Raises AnotherClusterError before it applies anything of another cluster's reply.
        Without `wait_ms`, the heartbeat waits for news for as long as the coordinator last asked for.
        """
        uploaded = asyncio.Event() if self._object_worker is None else self._object_worker.uploaded
        if self._holdings.behind:
            await wait_for_first(self._clock.sleep(_BUSY_S), self._reservation_worker.changed.wait(), uploaded.wait())
        if self._memory.lost_extents():
            await self._reservation_worker.give_up_lost()
        self._reservation_worker.changed.clear()
        self._caches = await self._memory.report_caches(self._offered_bytes)
        uploaded.clear()
        task_report = self._object_worker.tasks.task_report() if self._object_worker is not None else None
        eager = self._holdings.behind or (self._object_worker is not None and self._object_worker.tasks.is_eager)
        draining = self._draining
        pool_report = self._engines.report(draining=draining) if self._engines is not None else None
        left_behind = self._engines is not None and self._engines.is_behind
        offers = self._offer_changes != self._reported_changes
        offer_changes = self._offer_changes
        is_urgent = eager or left_behind or offers or (draining and not self.draining_acknowledged.is_set())
        longest_ms = self._next_wait_ms if wait_ms is None else wait_ms
        body = self._body(0 if is_urgent else min(longest_ms, self._wait_ms_max), task_report, pool_report)
        asked = asyncio.ensure_future(self._runner.ask(self._coordinator.beat(self._node_id, body)))
        changed = asyncio.ensure_future(self._reservation_worker.changed.wait())
        try:
            # A heartbeat that does not wait is answered at once. If a busy node cancelled those too, none would ever
            # finish.
            if not body.wait_ms:
                await asyncio.wait((asked,))
            elif self._object_worker is None:
                await asyncio.wait((asked, changed), return_when=asyncio.FIRST_COMPLETED)
            else:
                await self._report_uploads(self._object_worker, until=(asked, changed))
            if not asked.done():
                return None
            reply = asked.result()
        finally:
            changed.cancel()
            asked.cancel()
            # A cancelled heartbeat must be finished before the next is sent, or two would race for the same connection.
            await asyncio.wait((asked,))
        if reply.cluster_id != self._cluster_id:
            raise AnotherClusterError
        if reply.lacks_extents:
            self._extents.answered(None)
            return None
        self._reported_changes = offer_changes
        if reply.peers is not None:
            # First, because the reply's tasks copy from these peers.
            self._apply_peers(reply.peers)
        if draining:
            self.draining_acknowledged.set()
        if self._object_worker is not None and task_report is not None:
            self._object_worker.apply_reply(task_report, reply.store)
        if self._engines is not None and pool_report is not None:
            self._engines.apply_reply(pool_report, lacks_pools=reply.lacks_pools)
        if reply.drop_caches:
            await self._memory.drop_caches(reply.drop_caches)
        if reply.shrink_caches:
            await self._memory.shrink_caches(reply.shrink_caches)
        await self._apply_reply(reply)
        if reply.moving:
            self.moving_at_s = self._clock.now_s()
        elif body.observations.lend_bytes == 0:
            self.moved.set()
        return reply

    async def _report_uploads(self, worker: ObjectWorker, until: Sequence[asyncio.Future[Any]]) -> None:
        """Report uploads until one of these futures is done, or a report fails.

        A report ends before the next heartbeat is sent, so that the coordinator gets the findings in order.
        """
        while True:
            uploaded = asyncio.ensure_future(worker.uploaded.wait())
            try:
                await asyncio.wait((*until, uploaded), return_when=asyncio.FIRST_COMPLETED)
            finally:
                uploaded.cancel()
            if any(one.done() for one in until):
                return
            worker.uploaded.clear()
            task_report = worker.tasks.task_report()
            body = UploadsBody(incarnation=format_incarnation(self._incarnation), store=worker.report(task_report))
            try:
                await self._runner.ask(self._coordinator.report_uploads(self._node_id, body, _UPLOADS_S))
            except WeftError:
                return
            worker.apply_reply(task_report, None)
            if worker.tasks.is_eager:
                worker.uploaded.set()

    def drain(self) -> None:
        """Report from now on that this node wants no new work. The reply sets `draining_acknowledged`."""
        self._draining = True
        self._reservation_worker.changed.set()

    def send_now(self) -> None:
        """Replace a waiting heartbeat by a new one."""
        self._reservation_worker.changed.set()

    def offer(self, lend_bytes: int, lending: Lending) -> None:
        """Report this amount from now on. If the node holds more, the coordinator moves the difference to others."""
        is_news = lend_bytes != self._lend_bytes or lending.avoided != self._lending.avoided
        self._lend_bytes, self._lending = lend_bytes, lending
        if is_news:
            self._report_offer()

    def lend_nothing(self) -> None:
        """Have the coordinator move this node's extents to others. `moved` is set when no more can be moved."""
        self._is_leaving = True
        self.pause_lending()

    def pause_lending(self) -> None:
        """As `lend_nothing`, until `resume_lending`."""
        self._is_paused = True
        self.moved.clear()
        self._report_offer()

    def resume_lending(self) -> None:
        """Report the offer again, unless the node is about to leave."""
        self._is_paused = False
        self._report_offer()

    @property
    def _offered_bytes(self) -> int:
        return 0 if self._is_leaving or self._is_paused else self._lend_bytes

    def _report_offer(self) -> None:
        self._offer_changes += 1
        self._reservation_worker.changed.set()

    async def _apply_reply(self, reply: BeatReply) -> None:
        self._next_wait_ms = max(BEAT_WAIT_MS, reply.next_wait_ms)
        await self._apply_target(reply)
        if reply.peers is None and reply.endpoints_version != self._endpoints_version:
            self._peers_version = 0
            self._learn(listed := await self._runner.ask(self._directory.refresh(self._coordinator)))
            # A follower may have answered with an older list. Then the next heartbeat asks again.
            self._endpoints_version = listed.version or reply.endpoints_version

    async def _apply_target(self, reply: BeatReply) -> None:
        holdings, is_busy = self._holdings, self._holdings.is_reserving
        regions = None if reply.regions is None else [RegionId(region_id) for region_id in reply.regions]
        followers: dict[ExtentKey, Followers | None] = dict.fromkeys(holdings.wanted_keys(regions))
        if not holdings.aim(Generation(reply.generation), [_wanted(extent) for extent in reply.extents], regions):
            self._extents.answered(None)
            return
        self._extents.answered(reply.mark)
        self._extents.keep_uses(reply.extents, regions)
        followers |= {(one.region_id, one.index): one.followers for one in reply.extents}
        self._memory.follow(followers, self._report_settled)
        self._reservation_worker.wake()
        if not is_busy and (holdings.behind or holdings.is_reserving):
            await self._reservation_worker.await_steps(_SHORT_STEPS_S)

    def _report_settled(self) -> None:
        if self._extents.unsettled:
            self.send_now()

    def _apply_peers(self, changes: PeerChanges) -> None:
        """Follow the few endpoints that the coordinator of a large cluster sends, instead of fetching all."""
        if changes.version == self._peers_version:
            return
        kept = {} if changes.is_complete else self._known_peers.endpoints
        endpoints = {name: one for name, one in kept.items() if name not in changes.removed} | changes.endpoints
        self._known_peers = structs.replace(self._known_peers, endpoints=endpoints)
        self._peers_version, self._endpoints_version = changes.version, None
        self._learn(self._known_peers)

    def _learn(self, listed: EndpointList) -> None:
        self._rtt_probe.learn(addresses(listed, without=self._node_id))
        self._memory.learn(endpoint_records(listed.endpoints))

    def _body(self, wait_ms: int, task_report: TaskReport | None, pool_report: PoolReport | None) -> BeatBody:
        extents, released = self._extents.report()
        return BeatBody(
            incarnation=format_incarnation(self._incarnation),
            generation=self._holdings.generation,
            wait_ms=wait_ms,
            observations=Observations(
                lend_bytes=self._offered_bytes,
                draining=self._draining,
                pools=None if pool_report is None else pool_report.pools,
                seats=None if pool_report is None else pool_report.seats,
                reserved_bytes=self._holdings.reserved_bytes,
                extents=extents,
                since=self._extents.mark,
                released=released,
                peers=(peers := self._peers()),
                unreachable=self._unreachable(),
                counters=dict(self._memory.counters())
                | self._lending.as_counters()
                | CONSTANT_COUNTERS
                | {PEERS_VERSION: self._peers_version},
                stats=self._stats(peers),
                caches=self._caches,
                store=self._object_worker.report(task_report)
                if self._object_worker is not None and task_report is not None
                else None,
            ),
        )

    def _stats(self, peers: Sequence[PeerReport]) -> StatsBody | None:
        """The machine's load, read at most once a second. Its latency is the median over the measured peers."""
        if (now_s := self._clock.now_s()) - self._load_at_s >= LOAD_EVERY_S:
            self._load, self._load_at_s = self._read_load(), now_s
        if (load := self._load) is None:
            return None
        far = {"latency_ms": round(statistics.median(peer.rtt_us for peer in peers) / 1_000, 3)} if peers else {}
        return StatsBody(
            cpu_free=load.cpu_free,
            ram_free_mb=round(load.ram_free_mb, 1),
            gpu_free=load.gpu_free,
            io_pressure=load.io_pressure,
            **far,
        )

    def _peers(self) -> list[PeerReport]:
        """The round-trip times of some peers and the bytes moved to and from them, those with the most bytes first.

        In a small cluster these are all peers. For a peer that `RttProbe` does not measure, the connection's own
        measurement is reported.
        """
        peers, used = self._rtt_probe.peers, {one.name: one for one in self._memory.transports()}
        reports = [self._report(peer, used.get(peer.node_id)) for peer in peers.reports()]
        for name, one in used.items():
            if one.distance is not None and not peers.is_measured(NodeId(name)):
                rtt_us, tier = round(one.distance.rtt_us, 1), one.distance.tier
                reports.append(self._report(Measured(NodeId(name), one.transport, rtt_us, tier), one))
        return heapq.nlargest(PEERS_REPORTED_MAX, reports, key=lambda report: sum(report.moved_bytes.values()))

    def _unreachable(self) -> list[UnreachablePeer]:
        """The peers that did not answer when they were last tried."""
        return [
            UnreachablePeer(node_id=peer.node_id, address=join_address(peer.host, peer.port), error=error)
            for peer, error in self._rtt_probe.peers.unreachable()
        ]

    def _report(self, peer: Measured, used: TransportReport | None) -> PeerReport:
        return PeerReport(
            node_id=peer.node_id,
            transport=peer.transport if used is None else used.transport,
            tls=self._memory.speaks_tls,
            rtt_us=peer.rtt_us,
            tier=peer.tier,
            moved_bytes={} if used is None else dict(used.moved_bytes),
            reasons=[] if used is None else [reason[:ERROR_LENGTH_MAX] for reason in used.reasons],
        )
