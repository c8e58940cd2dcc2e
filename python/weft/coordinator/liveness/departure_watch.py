"""Notes when a node begins to leave, and asks the nodes with the other replicas for a heartbeat."""

from collections.abc import Iterable
from typing import Final

from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.writer.changes import Changes
from weft.ledger.core.departures import Departures, is_leaving
from weft.ledger.core.holdings import target_extents
from weft.ledger.core.state import View
from weft.model.ids import NodeId

_ANSWER_MS_MAX: Final = 1_000
"""A living node takes milliseconds. After this, the leaving node is told that it may be alone, and asks again."""


class DepartureWatch:
    """Keeps `departures` current."""

    def __init__(self, beats: Heartbeats, changes: Changes) -> None:
        self._beats, self._changes = beats, changes
        self._began: dict[NodeId, int] = {}
        self._partners: dict[NodeId, frozenset[NodeId]] = {}
        self._stopping: set[NodeId] = set()
        self.departures = Departures(began=self._began, heard=beats.numbers)

    def note(self, view: View, changed: Iterable[NodeId]) -> None:
        """Follow a change of these nodes."""
        for node_id in changed:
            node = view.nodes.get(node_id)
            if node is None or not is_leaving(node) or not node.reserved_bytes:
                self._began.pop(node_id, None)
                self._partners.pop(node_id, None)
            # A node that was drained long ago begins anew when it stops.
            elif node_id not in self._began or (node.lend_bytes == 0 and node_id not in self._stopping):
                partners = {one.node_id for held in target_extents(view, node_id) for one in held.extent.replicas}
                self._began[node_id], self._partners[node_id] = self._beats.count, frozenset(partners - {node_id})
                for partner in sorted(self._partners[node_id]):
                    self._beats.answer(partner)
            if node_id in self._began and node is not None and node.lend_bytes == 0:
                self._stopping.add(node_id)
            else:
                self._stopping.discard(node_id)

    async def await_partners(self, node_id: NodeId) -> None:
        """Give the nodes that share extents with a leaving one a moment to answer."""
        if not (awaited := self._unconfirmed(node_id)) or not (awaited := awaited - self._beats.silent()):
            return
        await self._changes.until(lambda: not awaited & self._unconfirmed(node_id), _ANSWER_MS_MAX, awaited)

    def _unconfirmed(self, node_id: NodeId) -> frozenset[NodeId]:
        partners = self._partners.get(node_id, ())
        return frozenset(partner for partner in partners if not self.departures.is_confirmed(node_id, partner))
