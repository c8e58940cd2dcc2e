"""Which nodes their peers can reach, from what the nodes report after trying each other's data ports.

None of this is in the log. A report counts only for the address that the target has now, and only between nodes that
are alive. What if a node has just announced an address that no other node has tried yet? Then planning a region waits a
moment for its neighbours. A cluster of one node has no neighbours, and needs no trial.
"""

from collections.abc import Collection, Mapping, Sequence
from types import MappingProxyType
from typing import Final, NamedTuple

from weft.api.heartbeat import UnreachablePeer
from weft.config import join_address
from weft.coordinator.liveness.firewall_advice import Failures, describe, drops_large_packets
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.reachability import Failure, cut_off
from weft.ledger.core.region import can_lend
from weft.ledger.core.silent_nodes import is_offline
from weft.ledger.core.state import Draft
from weft.model.events import ClusterDestroyed, Event, NodeIncarnated, NodeRemoved
from weft.model.ids import NodeId
from weft.runtime.interfaces import Clock

_TRIAL_MS: Final = 4_000
"""How long neighbours may take to learn of an address, try it and report: connecting has a deadline of two seconds."""


class _Judgement(NamedTuple):
    """What follows from the reports of all nodes."""

    cut_off: frozenset[NodeId]
    troubles: Mapping[NodeId, str]


_ALL_WELL: Final = _Judgement(frozenset(), MappingProxyType({}))


class Reachability:
    """The latest report of each node about its peers."""

    def __init__(self, writer: Writer, beats: Heartbeats, changes: Changes, clock: Clock) -> None:
        self._writer = writer
        self._beats = beats
        self._changes = changes
        self._clock = clock
        self._failures: dict[NodeId, Mapping[NodeId, UnreachablePeer]] = {}
        self._failed_at_ms: dict[NodeId, int] = {}
        """When some node last began to miss each node."""
        self._trying: set[NodeId] = set()
        """The nodes that report which peers they cannot reach. Programs do not."""
        self._untried: dict[NodeId, int] = {}
        """Nodes with a new address that no neighbour has tried, and until when to wait for one."""
        self._version = 0
        self._judged: tuple[object, _Judgement] | None = None

    def see(self, node_id: NodeId, failed: Sequence[UnreachablePeer] | None, reached: Collection[str]) -> None:
        """Store a node's report: the peers that it could not reach, and those that it reached."""
        if failed is None:
            return
        self._trying.add(node_id)
        failures = {NodeId(one.node_id): one for one in failed}
        if failures != self._failures.get(node_id, {}):
            self._version += 1
            for target in failures.keys() - self._failures.get(node_id, {}).keys():
                if target in self._writer.state.nodes:
                    self._failed_at_ms[target] = self._clock.monotonic_ms()
            self._failures[node_id] = failures
            if not failures:
                del self._failures[node_id]
        if self._untried:
            tried = self._untried.keys() & {*map(NodeId, reached), *failures}
            for one in tried:
                del self._untried[one]
            if tried:
                self._changes.notice()

    def cut_off(self) -> frozenset[NodeId]:
        """The nodes that get nothing new, because they and others cannot reach each other."""
        return self._judge().cut_off

    def unusable(self) -> frozenset[NodeId]:
        """The nodes that get nothing new now: these, and the silent ones."""
        return self._beats.silent() | self.cut_off()

    @property
    def troubles(self) -> Mapping[NodeId, str]:
        """Why a node and others cannot reach each other, and what to do, for each node that has such trouble."""
        return self._judge().troubles

    def _judge(self) -> _Judgement:
        """What follows from the reports, made again only if something that it depends on has changed."""
        if not self._failures:
            self._failed_at_ms.clear()
            return _ALL_WELL
        state, silent = self._writer.state, self._beats.silent()
        stopped = frozenset(filter(self._has_stopped, self._failed_at_ms))
        key = (self._version, silent, stopped, state.marks.endpoints_generation)
        if self._judged is None or self._judged[0] != key:
            current = self._current(silent)
            lenders = [node.node_id for node in state.nodes.values() if can_lend(node, silent) and node.lend_bytes]
            left_out = cut_off(
                [Failure(*pair) for pair in current if pair[1] not in silent], lenders, self._joined_at_ms
            )
            self._judged = (key, _Judgement(left_out, describe(current, left_out, stopped)))
        return self._judged[1]

    def _has_stopped(self, node_id: NodeId) -> bool:
        """Whether a node has no heartbeat waiting here, and has sent none since others failed to reach it."""
        heard = self._beats.heard.get(node_id)
        return (
            heard is not None and heard.at_ms <= self._failed_at_ms[node_id] and bool(self._beats.silence_ms(node_id))
        )

    async def settle(self) -> None:
        """Wait until neighbours have tried every new address, or had the time for it."""
        if self._untried:
            await self._changes.until(lambda: not self._is_waiting(), _TRIAL_MS)

    def on_merged(self, draft: Draft, events: list[Event]) -> None:
        """Have new addresses tried, and forget the reports of and about nodes that left or restarted."""
        for event in events:
            if isinstance(event, NodeRemoved | NodeIncarnated):
                self._forget(event.node_id)
                self._forget_failures_at(event.node_id)
            elif isinstance(event, ClusterDestroyed):
                for node_id in [*self._trying]:
                    self._forget(node_id)
                self._untried.clear()
        for node_id in draft.endpoints.changed:
            self._untried.pop(node_id, None)
            if draft.endpoints.get(node_id) is not None:
                self._untried[node_id] = self._clock.monotonic_ms() + _TRIAL_MS

    def _is_waiting(self) -> bool:
        """Whether a neighbour may soon report on a new address."""
        now_ms = self._clock.monotonic_ms()
        self._untried = {node_id: until_ms for node_id, until_ms in self._untried.items() if until_ms > now_ms}
        state, silent = self._writer.state, self._beats.silent()
        neighbours = self._trying - silent
        return any(
            node.lend_bytes and can_lend(node, silent) and neighbours - {node_id}
            for node_id in self._untried
            if (node := state.nodes.get(node_id)) is not None
        )

    def _current(self, silent: frozenset[NodeId]) -> Failures:
        """The failures between living nodes, at the addresses that these have now."""
        state = self._writer.state
        return {
            (source, target): one
            for source, failures in sorted(self._failures.items())
            if source not in silent
            for target, one in failures.items()
            if (target not in silent or drops_large_packets(one.error))
            and not is_offline(state, target)
            and (endpoint := state.endpoints.get(target)) is not None
            and endpoint.tcp is not None
            and one.address == join_address(endpoint.tcp.address, endpoint.tcp.port)
        }

    def _joined_at_ms(self, node_id: NodeId) -> int:
        node = self._writer.state.nodes.get(node_id)
        return 0 if node is None else node.joined_at_ms

    def _forget(self, node_id: NodeId) -> None:
        self._trying.discard(node_id)
        self._failed_at_ms.pop(node_id, None)
        if self._failures.pop(node_id, None) is not None:
            self._version += 1

    def _forget_failures_at(self, target: NodeId) -> None:
        """Forget that others did not reach a node. It did not run then."""
        for source in [source for source, failures in self._failures.items() if target in failures]:
            left = {node_id: one for node_id, one in self._failures.pop(source).items() if node_id != target}
            if left:
                self._failures[source] = left
            self._version += 1
