"""The nodes as placement sees them: the hash ring, and the nodes that get no work now.

The ring is cached. A batch only notes which nodes it changed, and the next use of the ring updates it for them. So a
thousand nodes that join between two uses cost one pass over the ring's points and not a thousand.

The ring depends on the log alone, so every reader of the log has the same one. Whether a node is silent is not in the
log: `aside` leaves out silent nodes when a request is answered, so a stopped node gets no work even before the sweep
has marked it offline.
"""

from collections.abc import Callable, Mapping
from typing import Final

from weft.ledger.core.hash_ring import FilteredRing, Ring, RingNode, describe_member
from weft.ledger.core.silent_nodes import SilenceVerdict
from weft.ledger.core.state import Draft, State
from weft.model.constants import RING_UNIT_GB
from weft.model.events import Event
from weft.model.ids import NodeId
from weft.model.node import Node, NodeStatus

SILENT: Final = "the node is unresponsive"
DOUBTED: Final = "the node is unresponsive, like most others, and not marked offline yet"
OFFLINE: Final = "the node is offline"
DRAINING: Final = "the node is draining"
JOINING: Final = "the node has registered and sent no heartbeat yet"
LOST_REASONS: Final = frozenset({SILENT, OFFLINE})
"""The reasons for which a node's jobs count as lost. A draining node finishes its jobs, and a node that is silent like
most others may still be working."""

_REBUILD_SHARE: Final = 16
"""If more than one member in this many has changed, one pass over all points is cheaper than a merge per member."""


class Roster:
    """The hash ring, and the nodes that get no work with the reason for each."""

    def __init__(self, verdict: Callable[[], SilenceVerdict]) -> None:
        self._verdict = verdict
        self._state = State()
        self._ring = Ring()
        self._resting: dict[NodeId, str] = {}
        self._changed: set[NodeId] = set()
        self._storeless: set[NodeId] = set()
        self._storers: FilteredRing | None = None

    def initialize(self, state: State) -> None:
        """Start from the replayed state."""
        self._state = state
        self._resting = {node.node_id: why for node in state.nodes.values() if (why := _rest(node)) is not None}
        self._changed = set(state.nodes.keys())
        self._storeless = {node.node_id for node in state.nodes.values() if not can_store(node)}
        self._storers = None

    def on_merged(self, draft: Draft, _: list[Event]) -> None:
        """Note the nodes that a batch changed."""
        for node_id in draft.nodes.changed:
            node = draft.nodes.get(node_id)
            why = _rest(node) if node is not None else None
            if why is not None:
                self._resting[node_id] = why
            else:
                self._resting.pop(node_id, None)
            if node is None or can_store(node):
                self._storeless.discard(node_id)
            else:
                self._storeless.add(node_id)
            self._changed.add(node_id)
            self._storers = None

    @property
    def ring(self) -> Ring:
        """The ring for the merged state."""
        if self._changed:
            self._ring = self._follow(self._changed)
            self._changed = set()
        return self._ring

    def aside(self) -> Mapping[NodeId, str]:
        """The nodes that get no work now, each with the reason."""
        lost, doubted = self._verdict()
        if not lost and not doubted:
            return self._resting
        return {**dict.fromkeys(lost, SILENT), **dict.fromkeys(doubted, DOUBTED), **self._resting}

    def place(self, key: str, replica_count: int) -> list[NodeId]:
        """The nodes that should store a key now, in order of preference."""
        if self._storers is None:
            self._storers = self.ring.without_all(self._storeless)
        return self._storers.place(key, replica_count, self.aside())

    def _follow(self, changed: set[NodeId]) -> Ring:
        ledger = self._state.ledger
        unit_gb = ledger.policy.ring_unit_gb if ledger is not None else RING_UNIT_GB
        now: dict[NodeId, RingNode | None] = {}
        for node_id in changed:
            node = self._state.nodes.get(node_id)
            member = describe_member(node, unit_gb) if node is not None else None
            if member != self._ring.member(node_id):
                now[node_id] = member
        if len(now) * _REBUILD_SHARE > len(self._ring):
            return self._ring.changed(now)
        ring = self._ring
        for node_id, member in now.items():
            ring = ring.without(node_id) if member is None else ring.with_member(member)
        return ring


def can_store(node: Node) -> bool:
    """Whether a node has an address and space for keys: it said so at the storage API, or it is a `weft node`.

    Others are only described to the cluster or node API, are pagers, or are programs that joined to send buffers.
    """
    is_pager = node.node_id.isdecimal() and not node.lend_bytes and node.engines is None
    return node.storage is not None or (node.incarnation is not None and node.memory_mb > 0 and not is_pager)


def _rest(node: Node) -> str | None:
    """Why a node gets no work according to the log, or None if it does."""
    if node.status is NodeStatus.OFFLINE:
        return OFFLINE
    if node.drained or node.status is NodeStatus.DRAINING:
        return DRAINING
    if node.status is NodeStatus.JOINING:
        return JOINING
    return None
