"""Keeps the wanted number of replicas of every extent: submits what `ledger.core.extent_replica_plan` finds due.

Only regions that are not at rest are looked at: a change of a region, or of a node that lends to it, puts a region on
the list.
"""

import contextlib
from collections import Counter
from collections.abc import Iterable
from itertools import islice
from typing import Final, NamedTuple

from msgspec import structs

from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.liveness.departure_watch import DepartureWatch
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.repair.extent_moves import Moves
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.ledger.core.extent_replica_plan import EXTENT_COPIES_MAX, Seen, due, is_at_rest, keeps_replicas
from weft.ledger.core.lender_reports import LenderReport
from weft.ledger.core.replica_count import count_machines
from weft.ledger.core.state import Draft, State
from weft.model.commands import Command
from weft.model.errors import Rejected
from weft.model.events import Event, ExtentCopied, ExtentReplicaDropped
from weft.model.ids import Incarnation, NodeId, RegionId
from weft.model.region import Region
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Metrics

_LOOK_AHEAD: Final = 2 * EXTENT_COPIES_MAX
_PAUSE_MS_FIRST: Final = 1_000
_PAUSE_MS_MAX: Final = 60_000
_DROPS_MAX: Final = 1_000
_STUCK_MS: Final = 30_000
"""Programs report the layout that they use every few seconds. A program that is silent for longer may have died, or has
a version that cannot report. Copies that wait for it must not keep others from beginning.
"""


class _Drop(NamedTuple):
    """A replica or copy that was given up: its node, when the next copy may begin, and how long the pause is."""

    node_id: NodeId

    until_ms: int
    pause_ms: int


class Extents:
    """The regions whose replicas have to be made, moved or given up."""

    def __init__(
        self,
        writer: Writer,
        beats: Heartbeats,
        reachability: Reachability,
        faults: Faults,
        moves: Moves,
        departure_watch: DepartureWatch,
        clock: Clock,
        metrics: Metrics,
    ) -> None:
        self._writer = writer
        self._clock = clock
        self._drops: dict[tuple[RegionId, int], _Drop] = {}
        self._copied: dict[RegionId, Counter[int]] = {}
        self._moves = moves
        self.departure_watch = departure_watch
        self._beats = beats
        self._reachability = reachability
        self._faults = faults
        # Dictionaries without values instead of sets, because a simulation must be repeatable and a set has no order.
        self._restless: dict[RegionId, None] = {}
        self._failing: dict[RegionId, None] = {}
        self._fit_nodes: dict[NodeId, Incarnation | None] = {}
        """The nodes on which every replica could stay when they last changed."""
        self._machines = 0
        self._have_nodes_changed = True
        # Since when the copies of a region have taken no step.
        self._copying: dict[RegionId, int] = {}
        metrics.gauge("weft_regions_moving", "Regions whose extents are copied or moved.", lambda: len(self._restless))

    def initialize(self, state: State) -> None:
        """Start with the regions of the replayed state."""
        self._restless = {region.region_id: None for region in state.regions.values() if not is_at_rest(state, region)}
        self.departure_watch.note(state, state.nodes.keys())
        now_ms = self._clock.monotonic_ms()
        self._copying = {region.region_id: now_ms for region in state.regions.values() if region.copies}

    def on_merged(self, draft: Draft, events: list[Event]) -> None:
        """Note the regions that a batch changed, and those of the nodes that it changed."""
        for event in events:
            if isinstance(event, ExtentCopied):
                self._copied.setdefault(event.region_id, Counter())[event.index] += 1
                self._drops.pop((event.region_id, event.index), None)
            elif isinstance(event, ExtentReplicaDropped):
                self._note_drop(event)
        for region_id in draft.regions.changed:
            self._restless[region_id] = None
            region = draft.regions.get(region_id)
            if region is not None and region.copies:
                self._copying[region_id] = self._clock.monotonic_ms()
            else:
                self._copying.pop(region_id, None)
            if region is None:
                self._copied.pop(region_id, None)
        for node_id in draft.nodes.changed:
            self._note_node(draft, node_id)
        self.departure_watch.note(draft, draft.nodes.changed)
        self._have_nodes_changed |= bool(draft.nodes.changed or draft.endpoints.changed)

    async def take_report(self, node_id: NodeId, report: LenderReport) -> None:
        """Submit what follows from a node's report, so that copying need not wait for the next sweep."""
        self._failing.update(dict.fromkeys(region_id for region_id, _ in report.failed))
        state = self._writer.state
        concerned = [one for one in self._regions(self._copying) if _takes_part(one, node_id)]
        node = state.nodes.get(node_id)
        if not concerned and not (node is not None and node.reserved_bytes > node.lend_bytes):
            return
        # A copy that ends makes room for others, so the first regions that wait are looked at too.
        waiting = islice((region_id for region_id in self._restless if region_id not in self._copying), _LOOK_AHEAD)
        for command in due(state, [*concerned, *self._regions(waiting)], self._busy(), self._seen()):
            with contextlib.suppress(Rejected):
                await self._writer.submit(command, internal_cause(f"beat:{node_id}"))

    def due(self) -> list[Command]:
        failing, self._failing = self._failing, {}
        self._restless.update(failing)
        state = self._writer.state
        self._note_machines(state)
        self._restless.update(dict.fromkeys(self._moves.plan(state, self._no_targets(), self._paused())))
        if not self._restless:
            return []
        moving = {region_id for region_id, _ in self._moves.wanted}
        regions = [
            region
            for region in self._regions(self._restless)
            if region.region_id in failing or region.region_id in moving or not is_at_rest(state, region)
        ]
        self._restless = {region.region_id: None for region in regions}
        return due(state, regions, self._busy(), self._seen())

    def copied_count(self, region_id: RegionId, index: int) -> int:
        """How often an extent was copied to another node since this process started."""
        return self._copied.get(region_id, Counter())[index]

    @property
    def is_idle(self) -> bool:
        """Whether nothing is due, now or after a pause."""
        if not self._moves.is_idle(self._writer.state, self._no_targets()):
            return False
        seen = structs.replace(self._seen(), paused=frozenset())
        return not due(self._writer.state, self._regions(self._restless), self._busy(), seen)

    def _note_node(self, draft: Draft, node_id: NodeId) -> None:
        """Every new region changes its lenders. That is no news for their other regions, unless replicas must move."""
        node = draft.nodes.get(node_id)
        if node is None or not keeps_replicas(node):
            self._fit_nodes.pop(node_id, None)
        elif node_id in self._fit_nodes and self._fit_nodes[node_id] == node.incarnation:
            return
        else:
            self._fit_nodes[node_id] = node.incarnation
        self._restless.update(dict.fromkeys(draft.holdings.get(node_id) or ()))

    def _note_machines(self, state: State) -> None:
        """Look at the regions with the default number of replicas when that has changed."""
        if not self._have_nodes_changed:
            return
        before, self._machines = self._machines, count_machines(state, state.nodes.values())
        self._have_nodes_changed = False
        if self._machines != before:
            self._restless.update({one.region_id: None for one in state.regions.values() if one.has_default_replicas})

    def _no_targets(self) -> frozenset[NodeId]:
        """The nodes to which no extent moves that may as well stay where it is."""
        return self._reachability.unusable() | self._beats.avoided

    def _note_drop(self, event: ExtentReplicaDropped) -> None:
        """Have an extent wait before its next copy, longer each time. The limit keeps the table small.

        This also lets the node that gave it up release the earlier content, before it can be asked for another copy.
        """
        extent_key, now_ms = (event.region_id, event.index), self._clock.monotonic_ms()
        # Either the source was given up, and the move is done, or the target failed.
        self._moves.end(extent_key)
        before = self._drops.pop(extent_key, None)
        pause_ms = _PAUSE_MS_FIRST if before is None else min(2 * before.pause_ms, _PAUSE_MS_MAX)
        self._drops[extent_key] = _Drop(event.node_id, now_ms + pause_ms, pause_ms)
        if len(self._drops) > _DROPS_MAX:
            del self._drops[next(iter(self._drops))]

    def _regions(self, region_ids: Iterable[RegionId]) -> list[Region]:
        regions = self._writer.state.regions
        return [region for region_id in region_ids if (region := regions.get(region_id)) is not None]

    def _busy(self) -> Counter[NodeId]:
        """The number of copies that each node is making."""
        stuck = self._stuck()
        return Counter(
            copy.replica.node_id
            for region in self._regions(self._copying)
            for copy in region.copies
            if region.region_id not in stuck
        )

    def _stuck(self) -> frozenset[RegionId]:
        """The regions whose copies have waited long, and none is being filled."""
        since_ms = self._clock.monotonic_ms() - _STUCK_MS
        regions = self._regions(region_id for region_id, at_ms in self._copying.items() if at_ms < since_ms)
        return frozenset(region.region_id for region in regions if not any(copy.is_filling for copy in region.copies))

    def _paused(self) -> frozenset[tuple[RegionId, int]]:
        """The extents of which a replica was given up so recently that the next copy waits."""
        now_ms = self._clock.monotonic_ms()
        return frozenset(extent_key for extent_key, drop in self._drops.items() if drop.until_ms > now_ms)

    def _seen(self) -> Seen:
        return Seen(
            silent=self._reachability.unusable(),
            reports=self._beats.reports,
            layouts=self._faults.layouts,
            paused=self._paused(),
            failed_at={extent_key: drop.node_id for extent_key, drop in self._drops.items()},
            moves=self._moves.wanted,
            stuck=self._stuck(),
            relieved=self._moves.relieved,
            avoided=self._beats.avoided,
            departures=self.departure_watch.departures,
        )


def _takes_part(region: Region, node_id: NodeId) -> bool:
    return any(copy.replica.node_id == node_id for copy in region.copies)
