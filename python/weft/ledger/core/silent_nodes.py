"""Node liveness: a state machine over heartbeats and silence, and the judgement of silent nodes.

`TABLE` is the complete state machine. The log stores the states joining, online, draining and offline. *Suspect* is a
node that has been silent for a short time, and *gone* is a node without a row; neither is stored. Readers call
`standing`, which advances the stored status by the length of the node's silence. So a node past its timeout is offline
to every reader at once, before the sweep records it.

Silence is measured with a monotonic clock, between two readings by the same process. Wall clocks, of this machine or of
the node, do not matter.

What if most nodes fall silent at once? Then this process was probably stopped or cut off. `judge` delays such a loss:
the nodes are suspect and get no new work, but are not marked offline yet. What if they did die? After the delay they
are marked offline like any others.
"""

from collections.abc import Iterable, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

import msgspec

from weft.ledger.core.state import View
from weft.model.commands import PurgeNode
from weft.model.ids import NodeId
from weft.model.node import Node, NodeStatus

NODE_SILENT_MS: Final = 10_000
"""A lender that is silent for this long is suspect: it gets no new work, and no request waits for it."""
NODE_LOST_MS: Final = 30_000
"""A node that is silent for this long counts as lost: it is offline, and an event records it. This is the default of
ORCHESTRATORD_NODE_TIMEOUT_MS."""
NODE_PURGE_MS: Final = 86_400_000
"""How long a node stays in the cluster after it was lost. A machine that is offline for a day was not just
restarted."""
assert NODE_SILENT_MS < NODE_LOST_MS < NODE_PURGE_MS, "a node is suspect, then lost, then removed"
BRAKE_NODES_MIN: Final = 3
"""Two machines may well die together. For three at once, the coordinator checks whether it is cut off itself."""
BRAKE_PERCENT: Final = 50
"""If more than this share of all nodes is silent at once, the coordinator is more likely cut off itself."""


class Standing(StrEnum):
    """A node's state as readers see it."""

    JOINING = "joining"
    ONLINE = "online"
    SUSPECT = "suspect"
    DRAINING = "draining"
    OFFLINE = "offline"
    GONE = "gone"

    @property
    def status(self) -> NodeStatus:
        """The status for APIs that have no suspect state: a suspect node is online until its timeout."""
        return NodeStatus.ONLINE if self is Standing.SUSPECT else NodeStatus(self.value)


class Signal(StrEnum):
    """What can happen to a node. `SILENCE` and `TIMEOUT` follow from time alone."""

    REGISTER = "register"
    BEAT = "beat"
    SILENCE = "silence"
    TIMEOUT = "timeout"
    DRAIN = "drain"
    RESUME = "resume"
    PURGE = "purge"
    REMOVE = "remove"


TABLE: Final[dict[Standing, dict[Signal, Standing]]] = {
    Standing.JOINING: {
        Signal.BEAT: Standing.ONLINE,
        Signal.TIMEOUT: Standing.OFFLINE,
        Signal.DRAIN: Standing.DRAINING,
        Signal.REMOVE: Standing.GONE,
    },
    Standing.ONLINE: {
        Signal.SILENCE: Standing.SUSPECT,
        Signal.TIMEOUT: Standing.OFFLINE,
        Signal.DRAIN: Standing.DRAINING,
        Signal.REMOVE: Standing.GONE,
    },
    Standing.SUSPECT: {
        Signal.REGISTER: Standing.ONLINE,
        Signal.BEAT: Standing.ONLINE,
        Signal.TIMEOUT: Standing.OFFLINE,
        Signal.DRAIN: Standing.DRAINING,
        Signal.REMOVE: Standing.GONE,
    },
    Standing.DRAINING: {
        Signal.REGISTER: Standing.ONLINE,
        Signal.TIMEOUT: Standing.OFFLINE,
        Signal.RESUME: Standing.ONLINE,
        Signal.REMOVE: Standing.GONE,
    },
    Standing.OFFLINE: {
        Signal.REGISTER: Standing.ONLINE,
        Signal.BEAT: Standing.ONLINE,
        Signal.PURGE: Standing.GONE,
        Signal.REMOVE: Standing.GONE,
    },
    Standing.GONE: {
        Signal.REGISTER: Standing.JOINING,
    },
}
"""(state, signal) → next state. A pair that is missing changes nothing.

A drained node stays drained after a silence: `status_after` applies `DRAIN` again after the heartbeat that ends it.
"""


class NodeTimeouts(msgspec.Struct, frozen=True, kw_only=True):
    """How long a node may be silent before it is suspect, offline or removed.

    A lender always has a heartbeat waiting at the coordinator, so a short silence is a sign of trouble. A node of the
    node API sends three heartbeats per `timeout_ms`, and is suspect after missing two.
    """

    silent_ms: int = NODE_SILENT_MS
    timeout_ms: int = NODE_LOST_MS
    purge_ms: int = NODE_PURGE_MS

    @property
    def beat_ms(self) -> int:
        """How often a node of the node API should send a heartbeat: two may be lost before it is offline."""
        return max(1, self.timeout_ms // 3)

    @property
    def brake_ms(self) -> int:
        """How long most nodes may be silent, beyond the timeout, before they are marked offline."""
        return self.timeout_ms

    def suspect_ms(self, node: Node) -> int:
        """The silence after which a node is suspect."""
        late_ms = self.timeout_ms * 2 // 3
        return min(self.silent_ms, late_ms) if node.incarnation is not None else late_ms


class SilenceVerdict(NamedTuple):
    """The nodes past their timeout: `lost` ones, and `doubted` ones that may still be alive."""

    lost: frozenset[NodeId]
    doubted: frozenset[NodeId]


NO_VERDICT: Final = SilenceVerdict(frozenset(), frozenset())


def step(standing: Standing, signal: Signal) -> Standing:
    """The standing after a signal."""
    return TABLE[standing].get(signal, standing)


_STATUS_AFTER: Final[dict[tuple[NodeStatus, Signal], NodeStatus]] = {
    (status, signal): after.status
    for status in NodeStatus
    for signal in Signal
    if (after := step(Standing(status), signal)) is not Standing.GONE
}
"""`TABLE` for the stored statuses, computed once because replay looks it up for every node event."""


def status_after(node: Node, signal: Signal) -> NodeStatus:
    """The status to store after a signal. The node stays drained if it was."""
    after = _STATUS_AFTER[node.status, signal]
    if node.drained and signal is Signal.BEAT:
        after = _STATUS_AFTER[after, Signal.DRAIN]
    return after


def is_offline(view: View, node_id: NodeId) -> bool:
    """Whether a node is offline according to the log, or not in the cluster."""
    node = view.nodes.get(node_id)
    return node is None or node.status is NodeStatus.OFFLINE


def standing(node: Node, silence_ms: int | None, timeouts: NodeTimeouts, doubted: bool = False) -> Standing:
    """A node's standing now. `silence_ms` is None for a node that sends no heartbeats, so it cannot miss any."""
    now = Standing(node.status)
    if silence_ms is None:
        return now
    if silence_ms > timeouts.suspect_ms(node):
        now = step(now, Signal.SILENCE)
    if silence_ms > timeouts.timeout_ms and not doubted:
        now = step(now, Signal.TIMEOUT)
    return now


def judge(silences_ms: Mapping[NodeId, int], watched_count: int, timeouts: NodeTimeouts) -> SilenceVerdict:
    """Judge the nodes past their timeout. `watched_count` is the number of nodes that send heartbeats.

    If they are fewer than `BRAKE_NODES_MIN`, or no more than `BRAKE_PERCENT` of all, they are all lost. Otherwise those
    whose timeout has passed only recently are doubted.
    """
    if len(silences_ms) < BRAKE_NODES_MIN or len(silences_ms) * 100 <= watched_count * BRAKE_PERCENT:
        return SilenceVerdict(frozenset(silences_ms), frozenset())
    patient_ms = timeouts.timeout_ms + timeouts.brake_ms
    doubted = frozenset(node_id for node_id, silence_ms in silences_ms.items() if silence_ms <= patient_ms)
    return SilenceVerdict(frozenset(silences_ms) - doubted, doubted)


def removable_nodes(view: View, silent_long: Iterable[NodeId]) -> list[PurgeNode]:
    """Remove those of the nodes that were silent for long, if they hold nothing.

    Nodes of pagers stay: they were declared once, for programs that start at any later time.
    """
    silent = [node for node_id in silent_long if (node := view.nodes.get(node_id)) is not None]
    gone = [node for node in silent if node.lend_bytes or node.engines or not node.node_id.isdecimal()]
    return [PurgeNode(node_id=node.node_id) for node in gone if node.node_id not in view.holdings]
