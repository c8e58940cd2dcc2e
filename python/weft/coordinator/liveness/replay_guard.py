"""Rejects replayed heartbeats of the node API. Off unless an allowed clock skew is set.

A heartbeat of the node API carries its node's own clock, which is ignored by default. With the guard on, that clock
must be within the skew of this one, and later than in the heartbeat before; so a recorded heartbeat cannot keep a dead
node alive. What if a node's clock is set back? Its heartbeats are refused until the clock has passed the last accepted
time, which is at most twice the skew away, and the refusal says so. What if an answer was lost and the same heartbeat
is sent again? It is refused too, and the next heartbeat is accepted.

Heartbeats of the cluster API need no guard: they name the node's incarnation, and an earlier one is refused.
"""

from datetime import datetime

from weft.ledger.core.state import Draft
from weft.model.errors import BeatReplayed, InvalidField
from weft.model.events import ClusterDestroyed, Event, NodeRemoved
from weft.model.ids import NodeId
from weft.runtime.interfaces import Clock


class ReplayGuard:
    """Remembers each node's latest timestamp. With a skew of 0 it accepts every heartbeat."""

    def __init__(self, clock: Clock, skew_ms: int) -> None:
        self._clock = clock
        self._skew_ms = skew_ms
        self._latest_ms: dict[NodeId, int] = {}

    def check(self, node_id: NodeId, timestamp: str | None) -> None:
        """Check a heartbeat's time. Raises `InvalidField` for a wrong time, `BeatReplayed` for an old one."""
        if not self._skew_ms:
            return
        at_ms = _parse(node_id, timestamp)
        off_ms = at_ms - self._clock.now_ms()
        if abs(off_ms) > self._skew_ms:
            where = "ahead of" if off_ms > 0 else "behind"
            raise InvalidField(
                f"timestamp: it is {abs(off_ms)} ms {where} the coordinator's clock, {self._skew_ms} ms are allowed; "
                "synchronize the clocks, or send a new heartbeat",
                field="timestamp",
                node_id=node_id,
            )
        latest_ms = self._latest_ms.get(node_id)
        if latest_ms is not None and at_ms <= latest_ms:
            raise BeatReplayed(
                f"node {node_id} has already sent a heartbeat with this time or a later one; send a new heartbeat",
                node_id=node_id,
            )
        self._latest_ms[node_id] = at_ms

    def on_merged(self, _: Draft, events: list[Event]) -> None:
        """Forget the nodes that a batch removed."""
        for event in events:
            if isinstance(event, NodeRemoved):
                self._latest_ms.pop(event.node_id, None)
            elif isinstance(event, ClusterDestroyed):
                self._latest_ms.clear()


def _parse(node_id: NodeId, timestamp: str | None) -> int:
    try:
        at = datetime.fromisoformat(timestamp or "")
    except ValueError:
        at = None
    if at is None or at.tzinfo is None:
        raise InvalidField(
            "timestamp: must be ISO 8601 with a time zone, as in 2025-09-30T22:00:00Z",
            field="timestamp",
            node_id=node_id,
        )
    return int(at.timestamp() * 1_000)
