"""GET /overview: a summary of the cluster once a second, for people who look at it; and GET /ui, which shows it.

The summary is made once for all viewers, and only while there are any. Each of its lists is made again only if the
state it comes from has changed, and sent only if it differs from the one before. So a thousand nodes at rest cost
little more than ten.

What if a viewer reads slowly? Nothing is queued for it: it misses some seconds, and then gets the whole summary again.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress
from typing import Any, Final

import msgspec

from weft import __version__
from weft.api.chain import MemberInfo, describe_troubles
from weft.api.nodes import Done
from weft.api.overview import ClusterOverview, EngineOverview, NodeLoad
from weft.api.server import Call, Content, Stream
from weft.coordinator.dashboard import PAGE
from weft.coordinator.handlers.caches import CacheHandlers
from weft.coordinator.handlers.events import SSE, WATCHERS_MAX
from weft.coordinator.handlers.ledger import AvailabilityHandlers
from weft.coordinator.handlers.overview_history import Moment, Recorder
from weft.coordinator.handlers.overview_rows import (
    OVERVIEW_LOG_MAX,
    OVERVIEW_ROWS_MAX,
    NewestEvents,
    RegionRows,
    describe_busy,
    describe_failed_jobs,
    describe_jobs,
    describe_lending,
    describe_loads,
    describe_nodes,
    region_traffic,
)
from weft.coordinator.handlers.overview_troubles import coordinator_troubles, machine_troubles, other_troubles
from weft.coordinator.handlers.overview_users import UserRows
from weft.coordinator.handlers.receipts import ReceiptHandlers
from weft.coordinator.health.objects import objects_health
from weft.coordinator.health.regions import Judge
from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.pool_and_load_reports import NodeObservations
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.machines import Machines
from weft.coordinator.repair.object_repair import ObjectRepair
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.object_repair_index import Need
from weft.ledger.journal import Journal
from weft.model.errors import JournalFailed, Unavailable
from weft.model.ids import Position
from weft.model.node import Node, NodeStatus
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Metrics

OVERVIEW_MS: Final = 1_000
"""How often the overview is made, once for all who watch it. People do not read faster."""
OVERVIEW_LOADS_MS: Final = 5_000
"""How often it shows the machines' load, which changes all the time."""
_PROBE_WAIT_S: Final = 0.6
"""For a probe of the journal. Commands wait two seconds for the overview."""
_OBJECTS_LOOKED_AT_MAX: Final = 10_000
"""Bounds the time to count unavailable objects to a few milliseconds."""

HTML: Final = b"text/html; charset=utf-8"
_NO_KEY: Final = object()


class _Nodes(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes and their totals, and the inputs that they were made from."""

    key: object
    rows: msgspec.Raw = msgspec.Raw(b"[]")
    online: int = 0
    lent_bytes: int = 0
    held_bytes: int = 0
    troubles: list[str] = []


class OverviewHandlers:
    """Makes the overview while it is watched."""

    def __init__(
        self,
        writer: Writer,
        journal: Journal,
        beats: Heartbeats,
        reachability: Reachability,
        judge: Judge,
        faults: Faults,
        repair: ObjectRepair,
        layers: AvailabilityHandlers,
        receipts: ReceiptHandlers,
        caches: CacheHandlers,
        observations: NodeObservations,
        engines: Callable[[], list[EngineOverview]],
        machines: Machines,
        members: Callable[[], list[MemberInfo]],
        clock: Clock,
        metrics: Metrics,
    ) -> None:
        self._writer = writer
        self._journal = journal
        self._beats = beats
        self._reachability = reachability
        self._judge = judge
        self._faults = faults
        self._repair = repair
        self._layers = layers
        self._receipts = receipts
        self._caches = caches
        self._observations = observations
        self._engines = engines
        self._machines = machines
        self._members = members
        self.history = Recorder(self._read_rates)
        self._draining = False
        self._is_probing = False
        self._regions = RegionRows(faults, judge)
        self._users = UserRows()
        self._newest: NewestEvents | None = None
        self._clock = clock
        self._encode = msgspec.json.Encoder().encode
        self._nodes = _Nodes(key=_NO_KEY)
        self._lists: dict[str, bytes] = {}
        self._changed: dict[str, bytes] = {}
        self._loads: list[NodeLoad] = []
        self._loads_at_ms = -OVERVIEW_LOADS_MS
        self._made = 0
        self._made_at_ms = -OVERVIEW_MS
        self._viewers = 0
        self._ticking: asyncio.Task[None] | None = None
        self._ticked: asyncio.Future[None] | None = None
        metrics.gauge("weft_overview_viewers", "Streams of the overview that are open.", lambda: self._viewers)

    async def show_ui(self, _: Call) -> Content:
        """GET /ui."""
        return Content(PAGE, HTML)

    async def show_overview(self, call: Call) -> Stream | Content:
        """GET /overview."""
        if self._viewers >= WATCHERS_MAX:
            raise Unavailable(f"{self._viewers} streams of the overview are open already", reason="watchers")
        if self._newest is None:
            await self._begin_log()
        is_probing = not await self._layers.refresh_trouble(_PROBE_WAIT_S)
        if is_probing != self._is_probing:
            self._is_probing = is_probing
            self._make()
        # A program that asks again and again gets the same summary for a second, like all who follow.
        if self._ticking is None and self._clock.monotonic_ms() - self._made_at_ms >= OVERVIEW_MS:
            self._make()
        if SSE not in (call.header(b"accept") or b""):
            return Content(_join(self._lists))
        return Stream(self._follow(), SSE)

    async def report_disk_job(self, call: Call) -> Done:
        """POST /overview/jobs."""
        self._faults.disk_jobs.see(call.body)
        return Done()

    def drain(self) -> None:
        """End every stream: the process is stopping."""
        self._draining = True
        self._release()

    async def _follow(self) -> AsyncGenerator[bytes]:
        self._viewers += 1
        try:
            if self._ticking is None:
                self._ticking = asyncio.create_task(self._tick(), name="overview")
            ticking, seen = self._ticking, self._made
            yield _event(self._lists)
            while not self._draining:
                if ticking.done():
                    # Only a bug ends this task. Its error ends the stream too, and the next viewer starts a new task.
                    self._ticking = None
                    ticking.result()
                if self._made == seen:
                    await self._next_tick()
                    continue
                parts = self._changed if self._made == seen + 1 else self._lists
                seen = self._made
                yield _event(parts)
        finally:
            self._viewers -= 1
            if not self._viewers and self._ticking is not None:
                self._ticking.cancel()
                self._ticking = None

    async def _begin_log(self) -> None:
        """Follow the log from now on, beginning with its newest events."""
        self._newest = NewestEvents(self._clock, self._writer.state)
        self._writer.listen(self._newest.on_merged)
        position = self._writer.state.marks.position
        # The overview is needed most while the journal is down.
        with suppress(JournalFailed, TimeoutError):
            async with asyncio.timeout(OVERVIEW_MS / 1_000):
                after = max(position - OVERVIEW_LOG_MAX, await self._journal.oldest() - 1, 0)
                last = await self._journal.read(Position(after), OVERVIEW_LOG_MAX)
            self._newest.begin(sealed.batch for sealed in last if sealed.batch.position <= position)

    async def _next_tick(self) -> None:
        """Wait for the next summary, at most a little longer than it should take."""
        if self._ticked is None or self._ticked.done():
            self._ticked = asyncio.get_running_loop().create_future()
        await asyncio.wait({self._ticked}, timeout=2 * OVERVIEW_MS / 1_000)

    async def _tick(self) -> None:
        while True:
            self._is_probing &= not await self._layers.refresh_trouble(0)
            await asyncio.sleep(OVERVIEW_MS / 1_000)
            self._make()
            self._release()

    def _release(self) -> None:
        """Wake the viewers that wait for the next summary."""
        if self._ticked is not None and not self._ticked.done():
            self._ticked.set_result(None)

    def _make(self) -> None:
        """Make the summary, and note which of its lists differ from those before."""
        busy, transfers, moved = describe_busy(self._beats.heard, self._beats.silent())
        nodes = self._describe_nodes()
        state, silent = self._writer.state, self._beats.silent()
        jobs, ledger = describe_jobs(state, self._faults), self._layers.describe_ledger()
        failed = describe_failed_jobs(self._faults, self._beats)
        regions = self._regions.describe(state, region_traffic(self._beats.heard, silent))
        engines, caches = self._engines(), self._caches.summaries()
        members = self._members()
        coordinators = self._machines.describe_coordinators(members)
        unavailable = self._repair.replication.count_unavailable(_OBJECTS_LOOKED_AT_MAX)
        troubles = [
            *coordinator_troubles(coordinators),
            *describe_troubles(members),
            *nodes.troubles,
            *other_troubles(self._judge.conditions(), failed, engines, ledger, unavailable),
        ]
        lists: dict[str, Any] = {
            "cluster": self._describe_cluster(nodes, transfers, moved, troubles, unavailable),
            "nodes": nodes.rows,
            "busy": busy,
            "loads": self._describe_loads(),
            "history": self.history.describe(),
            "jobs": jobs,
            "failed_jobs": failed,
            "regions": regions,
            "users": self._users.describe(state, caches),
            "caches": caches,
            "engines": engines[:OVERVIEW_ROWS_MAX],
            "log": [] if self._newest is None else self._newest.describe(),
            "ledger": ledger,
            "coordinators": coordinators,
        }
        if (receipts := self._receipts.describe()) is not None:
            lists["receipts"] = receipts
        fresh = {name: self._encode(value) for name, value in lists.items()}
        self._changed = {name: text for name, text in fresh.items() if self._lists.get(name) != text}
        self._lists = fresh
        self._made += 1
        self._made_at_ms = self._clock.monotonic_ms()

    def _describe_nodes(self) -> "_Nodes":
        """The nodes, made again only if one of them can have changed."""
        state, silent = self._writer.state, self._beats.silent()
        lost, troubles = self._beats.verdict().lost, self._reachability.troubles
        lending = describe_lending(state, self._beats.heard)
        unheard = self._beats.unheard
        key = (state.marks.position, silent, frozenset(lost), unheard, troubles, lending)
        if self._nodes.key != key:
            present = self._present_nodes()
            rows = describe_nodes(state, silent, lost, unheard, troubles, lending)
            self._nodes = _Nodes(
                key=key,
                # JSON already, because encoding a thousand rows takes longer than all else here.
                rows=msgspec.Raw(self._encode(rows)),
                troubles=machine_troubles(rows),
                online=sum(
                    node.active and node.node_id not in lost and node.node_id not in unheard for node in present
                ),
                lent_bytes=sum(node.lend_bytes for node in present),
                held_bytes=sum(node.reserved_bytes for node in present),
            )
        return self._nodes

    def _describe_loads(self) -> list[NodeLoad]:
        now_ms = self._clock.monotonic_ms()
        if now_ms - self._loads_at_ms >= OVERVIEW_LOADS_MS:
            self._loads = describe_loads(self._writer.state, self._observations.stats)
            self._loads_at_ms = now_ms
        return self._loads

    def _read_rates(self) -> Moment:
        _, _, bytes_per_s = describe_busy(self._beats.heard, self._beats.silent())
        held_bytes = sum(node.reserved_bytes for node in self._present_nodes())
        return Moment(round(self._faults.remote_faults_per_s, 1), round(bytes_per_s), held_bytes)

    def _present_nodes(self) -> list[Node]:
        """Those whose memory counts as lent and held."""
        nodes, silent = self._writer.state.nodes.values(), self._beats.silent()
        return [node for node in nodes if node.status is not NodeStatus.OFFLINE and node.node_id not in silent]

    def _describe_cluster(
        self, nodes: "_Nodes", transfers_per_s: float, bytes_per_s: float, troubles: list[str], unavailable_count: int
    ) -> ClusterOverview:
        state, faults, replication = self._writer.state, self._faults.total, self._repair.replication
        write_trouble = self._layers.find_trouble()
        return ClusterOverview(
            name=None if state.cluster is None else state.cluster.name,
            version=__version__,
            position=state.marks.position,
            nodes=len(state.nodes),
            nodes_online=nodes.online,
            regions=len(state.regions),
            objects=len(state.objects) - replication.deleted_count,
            # Also those for which no machine has space: they lack copies all the same.
            objects_short=replication.count(Need.SHORT) + replication.count(Need.ABSENT),
            lent_bytes=nodes.lent_bytes,
            held_bytes=nodes.held_bytes,
            faults_per_s=round(self._faults.remote_faults_per_s, 1),
            fault_us_mean=round(faults.remote_fault_us_sum / faults.remote_faults, 1) if faults.remote_faults else 0.0,
            transfers_per_s=round(transfers_per_s, 1),
            bytes_per_s=round(bytes_per_s),
            troubles=[write_trouble, *troubles] if write_trouble else troubles,
            objects_condition=objects_health(replication, self._judge.sight(), unavailable_count),
            is_writable=write_trouble is None,
            is_probing=self._is_probing and write_trouble is None,
        )


def _event(lists: dict[str, bytes]) -> bytes:
    """A server-sent event with these lists."""
    return b"data: %b\n\n" % _join(lists)


def _join(lists: dict[str, bytes]) -> bytes:
    """A JSON object of these lists, which are JSON already."""
    return b"{%b}" % b",".join(b'"%b":%b' % (name.encode(), text) for name, text in lists.items())
