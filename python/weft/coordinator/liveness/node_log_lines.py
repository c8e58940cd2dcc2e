"""Log lines and metrics about nodes, under the node API's names.

Lines name the node and its machine, and for a change by request also the request and correlation ids. Only registered
nodes get a label of their own, so that labels are bounded: an unregistered id counts as "unknown", and a node's series
ends when it leaves.
"""

from collections.abc import Callable, Mapping
from typing import Any

from weft.api.server import Call
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.pool_and_load_reports import NodeObservations
from weft.ledger.core.silent_nodes import Standing
from weft.ledger.core.state import Draft, State
from weft.model.events import (
    Event,
    NodeAppeared,
    NodeDrained,
    NodeIncarnated,
    NodeLost,
    NodeRemoved,
    NodeResumed,
    NodeReturned,
)
from weft.model.ids import NodeId
from weft.runtime.telemetry import Labels, Log, Metrics

UNKNOWN = "unknown"


class NodeEventLog:
    """Writes log lines about nodes and counts their calls."""

    def __init__(
        self, state: Callable[[], State], beats: Heartbeats, observations: NodeObservations, log: Log, metrics: Metrics
    ) -> None:
        self._state = state
        self._beats = beats
        self._observations = observations
        self._log = log
        self._registrations = metrics.counter(
            "orchd_node_registrations_total", "Registrations at the node API, by outcome.", ("outcome",)
        )
        self._heartbeats = metrics.counter(
            "orchd_node_heartbeats_total", "Heartbeats of any API, by node and outcome.", ("node_id", "outcome")
        )
        self._deregistrations = metrics.counter(
            "orchd_node_deregistrations_total", "Deregistrations at the node API, by outcome.", ("outcome",)
        )
        metrics.gauges("orchd_nodes", "Nodes by status.", ("status",), self._by_standing)
        metrics.gauges(
            "orchd_node_heartbeat_age_ms", "Time since each monitored node's last heartbeat.", ("node_id",), self._ages
        )
        metrics.gauges(
            "orchd_pool_slots_free", "Free slots, as last reported.", ("node_id", "pool_id"), lambda: self._slots(True)
        )
        metrics.gauges(
            "orchd_pool_slots", "Slots, as last reported.", ("node_id", "pool_id"), lambda: self._slots(False)
        )

    def count(self, operation: str, node_id: str | None, outcome: str) -> None:
        """Count the outcome of a call."""
        if operation == "heartbeat":
            known = node_id is not None and node_id in self._state().nodes
            self._heartbeats.add(1, node_id if known and node_id is not None else UNKNOWN, outcome)
        elif operation == "registration":
            self._registrations.add(1, outcome)
        elif operation == "deregistration":
            self._deregistrations.add(1, outcome)

    def log_call(self, what: str, node_id: NodeId, call: Call, **fields: Any) -> None:
        """Log what a call changed about a node, and who made the call."""
        self._log.info(
            what,
            node_id=node_id,
            request_id=call.request_id,
            correlation_id=call.correlation_id,
            by=call.identity,
            **fields,
        )

    def on_merged(self, draft: Draft, events: list[Event]) -> None:
        """Log the changes that a batch made to nodes."""
        for event in events:
            match event:
                case NodeAppeared() | NodeIncarnated() | NodeReturned():
                    self._log.info("node online", **self._about(draft, event.node_id))
                case NodeLost():
                    age_ms = self._beats.silence_ms(event.node_id)
                    self._log.warning("node offline", age_ms=age_ms, **self._about(draft, event.node_id))
                case NodeDrained():
                    self._log.info("node drained", **self._about(draft, event.node_id))
                case NodeResumed():
                    self._log.info("node resumed", **self._about(draft, event.node_id))
                case NodeRemoved():
                    self._log.info("node gone", node_id=event.node_id)
                    self._heartbeats.forget(0, event.node_id)

    def _about(self, draft: Draft, node_id: NodeId) -> dict[str, Any]:
        node = draft.nodes.get(node_id)
        engines = node.engines if node is not None else None
        return {"node_id": node_id, "machine_id": engines.machine_id if engines is not None else None}

    def _by_standing(self) -> Mapping[Labels, float]:
        counts: dict[Labels, float] = {(standing.value,): 0 for standing in Standing if standing is not Standing.GONE}
        for node in self._state().nodes.values():
            counts[(self._beats.standing(node).value,)] += 1
        return counts

    def _ages(self) -> Mapping[Labels, float]:
        ages = ((node_id, self._beats.silence_ms(node_id)) for node_id in self._state().nodes.keys())  # noqa: SIM118
        return {(node_id,): age_ms for node_id, age_ms in ages if age_ms is not None}

    def _slots(self, free: bool) -> Mapping[Labels, float]:
        """The slots of each pool, added up over its replicas."""
        found: dict[Labels, float] = {}
        for node_id, pools in self._observations.pools.items():
            for pool in pools.values():
                labels = (node_id, pool.pool_id)
                found[labels] = found.get(labels, 0) + (pool.slots_free if free else pool.slots_total)
        return found
