"""Each node's latest heartbeat, and the heartbeats that wait for news.

Heartbeats are kept in memory only. One becomes a command only if it changes the state: the node restarted or came back,
an extent is backed or lost, a region was released. The coordinator answers a heartbeat at once if what the node holds
differs from what it should hold. Otherwise it holds the request open until that changes (long polling).

A node's silence begins when its heartbeat stops waiting, whoever ends the wait. A node with news closes the connection
and sends a new heartbeat; if the wait counted as silence then, the node would be suspect just when it is busy.

What if the node of a waiting heartbeat dies? Its connection closes and the heartbeat is dropped. A machine that loses
power closes nothing, and counts as alive until the wait it asked for ends. What if a node sends two? The older one is
answered, so a node never has more than one waiting.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from enum import Enum, auto
from typing import Final, NamedTuple

from weft.api.heartbeat import BEAT_WAIT_MS, Lending
from weft.coordinator.liveness.stall_detector import StallDetector
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.ledger.core.holdings import holds, target_generation
from weft.ledger.core.lender_reports import LenderReport, awaits_lenders, next_command
from weft.ledger.core.node import existing_node
from weft.ledger.core.silent_nodes import NO_VERDICT, NodeTimeouts, SilenceVerdict, Standing, judge, standing
from weft.ledger.core.state import Draft
from weft.model.commands import AdmitBeat
from weft.model.constants import WAIT_MS_MAX
from weft.model.errors import IncarnationRetired
from weft.model.events import (
    ClusterDestroyed,
    Event,
    ExtentsPlaced,
    NodeDescribed,
    NodeIncarnated,
    NodeRegistered,
    NodeRemoved,
    NodeReturned,
    RegionPlanned,
    RegionRemoved,
)
from weft.model.ids import Generation, Incarnation, NodeId, RegionId
from weft.model.node import Node, NodeStatus
from weft.model.region import Replica
from weft.model.remedy import rename_remedy
from weft.runtime.interfaces import Clock

BEATS_PER_S_MAX: Final = 1_000
"""Heartbeats of all nodes, which then cost about a fifth of a CPU. In a larger cluster, each waits longer for news."""
NEWS_NODES_MAX: Final = 64
"""Up to this many nodes learn of a changed endpoint at once, and in a larger cluster after their heartbeat's wait."""

_CHANGED_BY_HEARTBEAT: Final = (NodeStatus.JOINING, NodeStatus.OFFLINE)
"""The statuses that a heartbeat changes, so that it becomes a command."""


class LastHeartbeat(NamedTuple):
    """A node's latest heartbeat and its time. `before` is the previous one of the same incarnation, for rates."""

    report: LenderReport
    counters: Mapping[str, int]
    at_ms: int
    before: "LastHeartbeat | None"
    lending: Lending


class Ended(Enum):
    """Why a heartbeat stopped waiting."""

    CHANGED = auto()
    ELAPSED = auto()
    LEFT = auto()


class Heartbeats:
    """Receives heartbeats, holds them open, and judges which nodes are silent.

    `initialize` follows the replay of the log, and `begin_term` each time this coordinator becomes the writer. For each
    heartbeat, `receive` comes before `wait_for_news`. `drain` ends all waits, for good.
    """

    def __init__(
        self, writer: Writer, clock: Clock, changes: Changes, timeouts: NodeTimeouts, stall_detector: StallDetector
    ) -> None:
        self.timeouts = timeouts
        self.count = 0
        self.term_began_ms = 0
        self.numbers: dict[NodeId, int] = {}
        """The `count` of all heartbeats at the last one of each node."""
        self._writer = writer
        self._clock = clock
        self._stall_detector = stall_detector
        stall_detector.on_stopped(self.discount)
        self._changes = changes
        self._heard: dict[NodeId, LastHeartbeat] = {}
        self._reports: dict[NodeId, LenderReport] = {}
        self._heard_at_ms: dict[NodeId, int] = {}
        self._offline: set[NodeId] = set()
        self._unheard: set[NodeId] = set()
        self._avoided: set[NodeId] = set()
        self._known_at_ms: dict[RegionId, int] = {}
        self._awaiting: dict[RegionId, None] = {}
        """The regions that wait for reports of their lenders."""
        self._verdict: tuple[int, SilenceVerdict] = (-1, NO_VERDICT)
        self._waiting: dict[NodeId, asyncio.Future[Ended]] = {}
        self._draining = False

    def initialize(self) -> None:
        """Start from the replayed state. Every node counts as heard now.

        After a restart each node thus has a whole timeout to send a heartbeat.
        """
        self._writer.listen(self._on_merged)
        for node in self._writer.state.nodes.values():
            self._note_status(node)
        self._known_at_ms = dict.fromkeys(self._writer.state.regions.keys(), self._clock.monotonic_ms())
        self._awaiting = {one.region_id: None for one in self._writer.state.regions.values() if awaits_lenders(one)}
        self.begin_term()

    def begin_term(self) -> None:
        """Count every node that sends heartbeats as heard now, including those that joined under another writer.

        Otherwise the new writer would never notice a node that died together with the old writer.
        """
        now_ms = self.term_began_ms = self._clock.monotonic_ms()
        for node in self._writer.state.nodes.values():
            if node.is_watched:
                self._heard_at_ms[node.node_id] = now_ms
                self._unheard.add(node.node_id)
        self._verdict = (-1, NO_VERDICT)

    @property
    def heard(self) -> Mapping[NodeId, LastHeartbeat]:
        """The latest heartbeat of each node."""
        return self._heard

    @property
    def unheard(self) -> frozenset[NodeId]:
        """The nodes that should send heartbeats, and have sent none in this term."""
        return frozenset(self._unheard)

    @property
    def offline(self) -> frozenset[NodeId]:
        """The nodes that the log has as offline."""
        return frozenset(self._offline)

    @property
    def avoided(self) -> frozenset[NodeId]:
        """The nodes that may soon need their memory back: they did so or slept lately, or run on a battery."""
        return frozenset(self._avoided)

    @property
    def next_wait_ms(self) -> int:
        """How long a node's next heartbeat should wait for news. Grows with the cluster, to limit the request rate."""
        return min(WAIT_MS_MAX, max(BEAT_WAIT_MS, len(self._heard_at_ms) * 1_000 // BEATS_PER_S_MAX))

    @property
    def waiting_count(self) -> int:
        """How many heartbeats wait for news."""
        return len(self._waiting)

    @property
    def reports(self) -> Mapping[NodeId, LenderReport]:
        """The latest extent report of each node."""
        return self._reports

    def silence_ms(self, node_id: NodeId) -> int | None:
        """How long a node has been silent: 0 while its heartbeat waits here, None if it never sent one."""
        if node_id in self._waiting:
            return 0
        self._stall_detector.check()
        at_ms = self._heard_at_ms.get(node_id)
        return None if at_ms is None else max(0, self._clock.monotonic_ms() - at_ms)

    def silent(self) -> frozenset[NodeId]:
        """The nodes that have been silent for long enough to be suspected dead."""
        nodes, timeouts = self._writer.state.nodes, self.timeouts
        shortest_ms = min(timeouts.silent_ms, timeouts.timeout_ms * 2 // 3)
        return frozenset(
            node_id
            for node_id, silence_ms in self._silences_ms(shortest_ms).items()
            if (node := nodes.get(node_id)) is not None and silence_ms > timeouts.suspect_ms(node)
        )

    def is_from_daemon(self, node_id: NodeId) -> bool:
        """Whether the last heartbeat came from a `weft node`: only these count their connections."""
        return (heard := self._heard.get(node_id)) is not None and "connections_accepted" in heard.counters

    def is_late(self, node_id: NodeId) -> bool:
        """Whether a node is past its timeout now. Unlike `verdict`, ignores whether most others are silent too."""
        silence_ms = self.silence_ms(node_id)
        return silence_ms is not None and silence_ms > self.timeouts.timeout_ms

    def late(self) -> list[NodeId]:
        """The nodes that may be suspect or past their timeout. The log alone decides about the others."""
        shortest_ms = min(self.timeouts.silent_ms, self.timeouts.timeout_ms * 2 // 3)
        return [node_id for node_id in self._silences_ms(shortest_ms) if node_id not in self._offline]

    def standing(self, node: Node) -> Standing:
        """A node's standing now, even if no sweep has recorded a timeout yet."""
        silence_ms = self.silence_ms(node.node_id)
        late = silence_ms is not None and silence_ms > self.timeouts.timeout_ms
        doubted = late and node.node_id in self.verdict().doubted
        return standing(node, silence_ms, self.timeouts, doubted)

    def verdict(self) -> SilenceVerdict:
        """The nodes past their timeout that the log does not have as offline yet. Cached for one millisecond."""
        self._stall_detector.check()
        now_ms = self._clock.monotonic_ms()
        if self._verdict[0] != now_ms:
            late = self._silences_ms(self.timeouts.timeout_ms)
            fresh = {node_id: silence_ms for node_id, silence_ms in late.items() if node_id not in self._offline}
            watched_count = len(self._heard_at_ms) - len(self._offline & self._heard_at_ms.keys())
            self._verdict = (now_ms, judge(fresh, watched_count, self.timeouts) if fresh else NO_VERDICT)
        return self._verdict[1]

    def purgeable(self) -> list[NodeId]:
        """The nodes that have been offline for long enough to be removed."""
        longest_ms = self.timeouts.timeout_ms + self.timeouts.purge_ms
        return [node_id for node_id in self._silences_ms(longest_ms) if node_id in self._offline]

    def discount(self, duration_ms: int) -> None:
        """Subtract the time for which this process was stopped from every node's silence and every region's age."""
        now_ms = self._clock.monotonic_ms()
        self._heard_at_ms = {node_id: min(now_ms, at_ms + duration_ms) for node_id, at_ms in self._heard_at_ms.items()}
        self._known_at_ms = {
            region_id: min(now_ms, at_ms + duration_ms) for region_id, at_ms in self._known_at_ms.items()
        }
        self._verdict = (-1, NO_VERDICT)

    def notice(self, node_id: NodeId) -> None:
        """Note that a node made some request. This restarts its timeout only if it has sent heartbeats before."""
        if node_id in self._heard_at_ms:
            self._mark_heard(node_id)

    def holds(self, node_id: NodeId, generation: Generation) -> bool:
        """Whether the running incarnation of a node has confirmed this generation of its target, or a later one."""
        node, heard = self._writer.state.nodes.get(node_id), self._heard.get(node_id)
        return (
            node is not None
            and heard is not None
            and heard.report.incarnation == node.incarnation
            and heard.report.generation >= generation
        )

    def age_ms(self, region_id: RegionId) -> int:
        """How long this process has known a region's newest extents. Replayed regions count from the start."""
        self._stall_detector.check()
        now_ms = self._clock.monotonic_ms()
        return now_ms - self._known_at_ms.get(region_id, now_ms)

    async def receive_unnamed(self, node_id: NodeId) -> Node:
        """Take in a heartbeat of the node API, which names no incarnation. Returns the node; raises `NodeNotFound`."""
        writer = self._writer
        node = existing_node(writer.state, node_id)
        if node.status in _CHANGED_BY_HEARTBEAT or not node.is_watched:
            command = AdmitBeat(node_id=node_id, incarnation=None)
            await writer.submit(command, internal_cause(f"beat:{node_id}"))
            node = existing_node(writer.state, node_id)
        self._mark_heard(node_id)
        self._unheard.discard(node_id)
        self._changes.notice_beat(node_id)
        return node

    async def receive(
        self,
        node_id: NodeId,
        report: LenderReport,
        counters: Mapping[str, int],
        lend_bytes: int | None = None,
        draining: bool = False,
    ) -> None:
        """Take in a heartbeat, and submit the commands that follow from it. Raises the error that refuses it."""
        writer = self._writer
        node = existing_node(writer.state, node_id)
        # A dead process's waiting heartbeat ends with its connection, so a node that waits here is alive. And only a
        # pager does not say what it lends: if it has the number of a lender, it is not that lender's successor, for
        # which the region memory would be given up.
        is_pager = lend_bytes is None and node.lend_bytes > 0 and report.incarnation not in node.retired
        if node.incarnation not in (None, report.incarnation) and (node_id in self._waiting or is_pager):
            raise IncarnationRetired(
                f"a node named {node_id} is already running; {rename_remedy(lend_bytes)}",
                node_id=node_id,
            )
        lends_otherwise = lend_bytes is not None and lend_bytes != node.lend_bytes
        is_news = node.status is NodeStatus.OFFLINE or lends_otherwise or (draining and not node.drained)
        if node.incarnation == report.incarnation and is_news:
            # The node is alive even if the log refuses its news, or takes long to accept them.
            self.notice(node_id)
        if node.incarnation != report.incarnation or is_news:
            command = AdmitBeat(
                node_id=node_id, incarnation=report.incarnation, lend_bytes=lend_bytes, draining=draining
            )
            await writer.submit(command, internal_cause(f"beat:{node_id}"))
            # The node may have been removed or restarted while the command was being committed.
            self._check_incarnation(node_id, report.incarnation)
        earlier = self._heard.get(node_id)
        if earlier is not None:
            same_life = earlier.report.incarnation == report.incarnation
            earlier = earlier._replace(before=None) if same_life else None
        self._reports[node_id] = report
        self.count += 1
        self.numbers[node_id] = self.count
        lending = Lending.of_counters(counters)
        (self._avoided.add if lending.avoided else self._avoided.discard)(node_id)
        self._heard[node_id] = LastHeartbeat(report, counters, self._clock.monotonic_ms(), earlier, lending)
        self._mark_heard(node_id)
        self._unheard.discard(node_id)
        self._changes.notice_beat(node_id)
        await self._settle(node_id, report)
        # Checked again: the rest of the heartbeat must not be stored for a node that has been removed meanwhile.
        self._check_incarnation(node_id, report.incarnation)

    async def wait_for_news(
        self,
        node_id: NodeId,
        incarnation: Incarnation,
        generation: Generation,
        wait_ms: int,
        caller_left: Callable[[], Awaitable[None]],
        *,
        ignores_endpoints: bool = False,
    ) -> None:
        """Return when the node should hold another generation than this, or after `wait_ms`.

        With `ignores_endpoints`, a generation that has grown only through changed endpoints is no news.

        What if the node is marked offline while its heartbeat waits, by a command from before the heartbeat? A node
        that gets an answer is alive, so it is marked online again before the answer.

        Raises `NodeNotFound` or `IncarnationRetired` if the node was removed or restarted in the meantime.
        """
        writer = self._writer
        oldest = newest = target_generation(writer.state, node_id)
        if ignores_endpoints and (node := writer.state.nodes.get(node_id)) is not None:
            oldest = max(node.generation, writer.state.generations.first)
        if wait_ms > 0 and not self._draining and oldest <= generation <= newest:
            ended = await self._wait(node_id, wait_ms, caller_left)
            if ended is Ended.LEFT:
                self._check_incarnation(node_id, incarnation)
                return
        self._check_incarnation(node_id, incarnation)
        if existing_node(writer.state, node_id).status is NodeStatus.OFFLINE:
            command = AdmitBeat(node_id=node_id, incarnation=incarnation)
            await writer.submit(command, internal_cause(f"beat:{node_id}"))
            self._check_incarnation(node_id, incarnation)

    def torn_mark(self, replica: Replica, extent_key: tuple[RegionId, int]) -> int:
        """What a node reports for an extent whose last flush was interrupted; 0 if it was not."""
        report = self._reports.get(replica.node_id)
        return report.torn.get(extent_key, 0) if report is not None and report.incarnation == replica.incarnation else 0

    def answer(self, node_id: NodeId) -> None:
        """Answer a node's waiting heartbeat because of news other than a change of its target."""
        self._release(node_id, Ended.CHANGED)

    def drain(self) -> None:
        """Answer every waiting heartbeat, and let none wait from now on: the process is stopping."""
        self._draining = True
        for node_id in list(self._waiting):
            self._release(node_id, Ended.CHANGED)

    async def _wait(self, node_id: NodeId, wait_ms: int, caller_left: Callable[[], Awaitable[None]]) -> Ended:
        self._release(node_id, Ended.CHANGED)
        loop = asyncio.get_running_loop()
        future: asyncio.Future[Ended] = loop.create_future()
        self._waiting[node_id] = future
        timer = loop.call_later(wait_ms / 1_000, _end, future, Ended.ELAPSED)
        leaving = asyncio.ensure_future(caller_left())
        leaving.add_done_callback(lambda task: _end(future, Ended.LEFT) if not task.cancelled() else None)
        try:
            return await future
        finally:
            timer.cancel()
            leaving.cancel()
            if self._waiting.get(node_id) is future:
                self._release(node_id, Ended.LEFT)

    def _check_incarnation(self, node_id: NodeId, incarnation: Incarnation) -> None:
        if existing_node(self._writer.state, node_id).incarnation != incarnation:
            raise IncarnationRetired(
                f"node {node_id} has been restarted; this process is an older incarnation",
                node_id=node_id,
            )

    async def _settle(self, node_id: NodeId, report: LenderReport) -> None:
        """Submit what follows from a report for the regions that the node lends memory to."""
        writer = self._writer
        held = writer.state.holdings.get(node_id) or ()
        fewer = held if len(held) < len(self._awaiting) else self._awaiting
        awaiting = {region_id for region_id in fewer if region_id in self._awaiting}
        for region_id in sorted(awaiting.union(region_id for region_id, _ in report.failed)):
            region = writer.state.regions.get(region_id)
            if region is None or not holds(writer.state, node_id, region_id):
                continue
            command = next_command(writer.state, region, self._reports, self.silent(), self.age_ms(region_id))
            if command is not None:
                await writer.submit(command, internal_cause(f"beat:{node_id}"))

    def _mark_heard(self, node_id: NodeId) -> None:
        """Note that a node was heard now. The table is sorted by that time, so the node moves to its end."""
        self._heard_at_ms.pop(node_id, None)
        self._heard_at_ms[node_id] = self._clock.monotonic_ms()
        self._verdict = (-1, NO_VERDICT)

    def _silences_ms(self, longer_than_ms: int) -> dict[NodeId, int]:
        """The nodes silent for longer. The table is sorted by time, so this stops at the first that is not."""
        self._stall_detector.check()
        now_ms = self._clock.monotonic_ms()
        quiet: dict[NodeId, int] = {}
        for node_id, at_ms in self._heard_at_ms.items():
            if now_ms - at_ms <= longer_than_ms:
                break
            if node_id not in self._waiting:
                quiet[node_id] = now_ms - at_ms
        return quiet

    def _note_status(self, node: Node) -> None:
        if node.status is NodeStatus.OFFLINE:
            self._offline.add(node.node_id)
        else:
            self._offline.discard(node.node_id)

    def _on_merged(self, draft: Draft, events: list[Event]) -> None:
        """Answer the waiting heartbeats of nodes whose target a batch changed, and forget what it removed."""
        for event in events:
            if isinstance(event, RegionPlanned | ExtentsPlaced):
                self._known_at_ms[event.region_id] = self._clock.monotonic_ms()
            elif isinstance(event, RegionRemoved):
                self._known_at_ms.pop(event.region_id, None)
            elif isinstance(event, NodeRemoved):
                self._forget(event.node_id)
            elif isinstance(event, ClusterDestroyed):
                self._known_at_ms.clear()
                for node_id in [*self._heard_at_ms, *self._offline]:
                    self._forget(node_id)
            elif isinstance(event, NodeRegistered) and event.node.engines is not None:
                self._mark_heard(event.node.node_id)
            elif isinstance(event, NodeDescribed) and event.engines is not None:
                self._mark_heard(event.node_id)
            elif isinstance(event, NodeIncarnated | NodeReturned):
                # Not when the heartbeat is answered: its answer waits for a layer, and never comes if no layer works.
                self._mark_heard(event.node_id)
        for node_id in draft.nodes.changed:
            if (node := draft.nodes.get(node_id)) is not None:
                self._note_status(node)
        for region_id in draft.regions.changed:
            if (region := draft.regions.get(region_id)) is not None and awaits_lenders(region):
                self._awaiting[region_id] = None
            else:
                self._awaiting.pop(region_id, None)
        self._verdict = (-1, NO_VERDICT)
        if not self._waiting:
            return
        before = draft.base_generation
        if draft.marks.endpoints_generation > before and len(self._waiting) <= NEWS_NODES_MAX:
            changed = list(self._waiting)
        else:
            # In a large cluster whose nodes come and go, every heartbeat would be answered at once and none would wait.
            rows = ((node_id, draft.nodes.get(node_id)) for node_id in draft.nodes.changed)
            changed = [node_id for node_id, node in rows if node is None or node.generation > before]
        for node_id in changed:
            self._release(node_id, Ended.CHANGED)

    def _forget(self, node_id: NodeId) -> None:
        self._heard.pop(node_id, None)
        self._reports.pop(node_id, None)
        self.numbers.pop(node_id, None)
        self._avoided.discard(node_id)
        self._heard_at_ms.pop(node_id, None)
        self._offline.discard(node_id)
        self._unheard.discard(node_id)
        self._release(node_id, Ended.CHANGED)

    def _release(self, node_id: NodeId, why: Ended) -> None:
        """End the wait of a node's heartbeat, if one waits. The node's silence begins now."""
        future = self._waiting.pop(node_id, None)
        if future is not None:
            self.notice(node_id)
            _end(future, why)


def _end(future: "asyncio.Future[Ended]", why: Ended) -> None:
    if not future.done():
        future.set_result(why)
