"""GET /metrics: the cluster's metrics as JSON or as Prometheus text.

Programs report the faults of their attachments, and nodes report theirs in heartbeats. A reported counter only grows.
Its rate is the growth between a node's last two heartbeats divided by the time between them, or by `window_seconds` if
the node says what time its counters cover. The same applies to attachments.
"""

from functools import partial

from weft.api.cluster import MetricsBody
from weft.api.server import Call, Content
from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.liveness.cluster_totals import Totals
from weft.coordinator.liveness.heartbeats import Heartbeats, LastHeartbeat
from weft.coordinator.liveness.page_heat import PageHeat
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.cluster import existing_cluster
from weft.ledger.core.region import can_lend
from weft.runtime.telemetry import PROMETHEUS_TYPE, Metrics

WRITER_ONLY = (
    *("orchd_nodes", "orchd_node_heartbeat_age_ms", "orchd_pool_", "weft_engines", "weft_placements"),
    *("weft_node_", "weft_nodes_silent", "weft_lent_bytes", "weft_corrupted_connections", "weft_cache_"),
    *("weft_regions_", "weft_jobs_failed", "weft_attached_", "weft_remote_", "weft_range_page_"),
    *("weft_objects_restless", "weft_copies_planned", "weft_member_faulty"),
)
"""Prefixes of the gauges that depend on heartbeats and reports. A follower would show a healthy, idle cluster, and a
writer that has lost its lease may be the one that is cut off."""

_LOCAL_MEMORY = {
    "budget_bytes": "Local memory budget of open attachments, as last reported.",
    "resident_bytes": "Resident memory of open attachments, as last reported.",
    "evicted_pages": "Pages evicted by open attachments, as last reported.",
}


class MetricsHandlers:
    """Handles GET /metrics, and registers the gauges that are computed from the state."""

    def __init__(
        self, writer: Writer, beats: Heartbeats, faults: Faults, totals: Totals, heat: PageHeat, metrics: Metrics
    ) -> None:
        self._writer = writer
        self._beats = beats
        self._faults = faults
        self._totals = totals
        self._heat = heat
        self._metrics = metrics
        # Not `writer.state` once and for all: a snapshot replaces it at the start.
        metrics.gauge("weft_log_position", "The last merged position of the log.", lambda: writer.state.marks.position)
        metrics.gauge(
            "weft_writer", "Whether this coordinator is the writer and holds its lease.", lambda: writer.holds_lease
        )
        metrics.gauge("weft_nodes", "Nodes in the cluster.", lambda: len(writer.state.nodes))
        metrics.gauge("weft_nodes_silent", "Nodes that recently missed heartbeats.", lambda: len(beats.silent()))
        metrics.gauge("weft_regions", "Regions in any state.", lambda: len(writer.state.regions))
        metrics.gauge("weft_attachments", "Open attachments.", lambda: len(writer.state.attachments))
        metrics.gauge("weft_lent_bytes", "Memory lent by schedulable nodes.", self._lent_bytes)
        metrics.gauge("weft_reserved_bytes", "Memory reserved by regions on all nodes.", self._reserved_bytes)
        metrics.gauge("weft_remote_faults_per_second", "Remote faults of all nodes, as last reported.", self._rate)
        metrics.gauge(
            "weft_remote_miss_ratio", "Ratio of remote faults to all faults, as last reported.", self._miss_ratio
        )
        for name, help_text in _LOCAL_MEMORY.items():
            metrics.gauge(f"weft_attached_{name}", help_text, partial(self._reported, name))
        metrics.gauge("weft_remote_fault_us_mean", "Mean remote fault latency, as last reported.", self._mean_us)
        metrics.gauge(
            "weft_corrupted_connections",
            "Connections of running nodes closed because a checksum or TLS detected corruption.",
            lambda: sum(heard.counters.get("connections_corrupted", 0) for heard in beats.heard.values()),
        )

    async def show_metrics(self, call: Call) -> MetricsBody | Content:
        """GET /metrics."""
        accept = (call.header(b"accept") or b"").lower()
        # Clients that want JSON often also accept text as a last resort.
        if (b"text/plain" in accept or b"openmetrics" in accept) and b"application/json" not in accept:
            text = self._metrics.text(without=() if self._writer.holds_lease else WRITER_ONLY)
            return Content(text.encode(), PROMETHEUS_TYPE.encode())
        state = self._writer.state
        cluster = existing_cluster(state)
        active = self._totals.without(self._beats.verdict().lost)
        return MetricsBody(
            cluster_name=cluster.name,
            total_nodes=len(state.nodes),
            active_nodes=active.node_count,
            total_memory_mb=active.memory_mb,
            total_vcpus=active.cpu_count,
            remote_fault_rate=self._rate(),
            remote_miss_ratio=self._miss_ratio(),
            avg_fault_latency_us=self._mean_us(),
            hot_pages=self._heat.hottest(),
        )

    def _rate(self) -> float:
        silent = self._beats.silent()
        by_nodes = sum(_fault_rate(heard) for node_id, heard in self._beats.heard.items() if node_id not in silent)
        return by_nodes + self._faults.remote_faults_per_s

    def _miss_ratio(self) -> float:
        remote = self._total("remote_faults")
        return _ratio(remote, remote + self._total("local_faults"))

    def _mean_us(self) -> float:
        return _ratio(self._total("remote_fault_us_sum"), self._total("remote_faults"))

    def _total(self, name: str) -> int:
        by_nodes = sum(heard.counters.get(name, 0) for heard in self._beats.heard.values())
        return by_nodes + int(getattr(self._faults.total, name))

    def _reported(self, name: str) -> int:
        return sum(getattr(report, name) for report in self._faults.reports.values())

    def _lent_bytes(self) -> int:
        silent = self._beats.silent()
        return sum(node.lend_bytes for node in self._writer.state.nodes.values() if can_lend(node, silent))

    def _reserved_bytes(self) -> int:
        return sum(node.reserved_bytes for node in self._writer.state.nodes.values())


def _fault_rate(heard: LastHeartbeat) -> float:
    faults = heard.counters.get("remote_faults", 0)
    if window_s := heard.counters.get("window_seconds", 0):
        return faults / window_s
    if heard.before is None or heard.at_ms <= heard.before.at_ms:
        return 0.0
    grown = max(0, faults - heard.before.counters.get("remote_faults", 0))
    return grown * 1_000 / (heard.at_ms - heard.before.at_ms)


def _ratio(part: int, whole: int) -> float:
    return part / whole if whole else 0.0
