"""The gauges for alerts (`docs/alerts.yml`): the trouble that `weft status` reports, and each lender's memory."""

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import get_args

from weft.api.overview import EngineOverview, EngineState
from weft.coordinator.handlers.overview_rows import describe_failed_jobs
from weft.coordinator.health.regions import Judge
from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.pool_and_load_reports import NodeObservations
from weft.coordinator.writer.writer import Writer
from weft.model.constants import MIB
from weft.model.health import Health
from weft.model.node import Node, NodeStatus
from weft.runtime.telemetry import Labels, Metrics


class TroubleMetrics:
    """Computes the gauges at each scrape, so a removed node leaves no stale series."""

    def __init__(
        self,
        writer: Writer,
        beats: Heartbeats,
        judge: Judge,
        faults: Faults,
        observations: NodeObservations,
        engines: Callable[[], list[EngineOverview]],
    ) -> None:
        self._writer = writer
        self._beats = beats
        self._judge = judge
        self._faults = faults
        self._observations = observations
        self._engines = engines

    def register(self, metrics: Metrics) -> None:
        """Add the gauges to the coordinator's metrics."""
        regions: dict[str, tuple[str, Health]] = {
            "damaged": ("Regions that have lost data.", "lost"),
            "unreachable": ("Regions with a part only on unreachable lenders.", "unreachable"),
            "degraded": ("Regions with fewer reachable replicas than they should have.", "degraded"),
            "unknown": ("Regions with a lender that has not reported to this writer.", "unknown"),
        }
        for name, (help_text, health) in regions.items():
            metrics.gauge(f"weft_regions_{name}", help_text, partial(self._count_regions, health))
        metrics.gauge(
            "weft_jobs_failed",
            "Jobs of weft run that exited in the last 10 minutes with lost or unreachable memory.",
            lambda: len(describe_failed_jobs(self._faults, self._beats)),
        )
        metrics.gauges("weft_engines", "Inference engines by state.", ("state",), self._engines_by_state)
        metrics.gauges("weft_node_up", "Whether a lender sends heartbeats and is reachable.", ("node_id",), self._up)
        sizes: dict[str, tuple[str, Callable[[Node], int | None]]] = {
            "memory": ("Total memory of a lender's machine.", lambda node: node.memory_mb * MIB),
            "available": ("Available memory of a lender's machine, as last reported.", self._available_bytes),
            "lent": ("Memory that a lender offers.", lambda node: node.lend_bytes),
            "reserved": ("Memory that regions have reserved on a lender.", lambda node: node.reserved_bytes),
            "spilled": ("Lent memory that a lender has moved to its disk.", self._spilled_bytes),
        }
        for name, (help_text, read) in sizes.items():
            metrics.gauges(f"weft_node_{name}_bytes", help_text, ("node_id",), partial(self._of_live_lenders, read))

    def _count_regions(self, health: Health) -> int:
        return self._judge.conditions().count(health)

    def _engines_by_state(self) -> Mapping[Labels, float]:
        counts = Counter(engine.state for engine in self._engines())
        return {(state,): counts[state] for state in get_args(EngineState)}

    def _lenders(self) -> list[Node]:
        """The lenders, including those that offer nothing now because their machines are short of memory."""
        nodes = self._writer.state.nodes.values()
        return [node for node in nodes if node.lend_bytes or node.reserved_bytes or self._count(node, "lend_bytes_max")]

    def _up(self) -> Mapping[Labels, float]:
        """A lender that has not reported to this writer has no series."""
        sight = self._judge.sight()
        known = (node.node_id for node in self._lenders() if node.node_id not in sight.unheard)
        return {(node_id,): node_id not in sight.down for node_id in known}

    def _of_live_lenders(self, read: Callable[[Node], int | None]) -> Mapping[Labels, float]:
        silent = self._beats.silent()
        live = (
            node for node in self._lenders() if node.status is not NodeStatus.OFFLINE and node.node_id not in silent
        )
        return {(node.node_id,): value for node in live if (value := read(node)) is not None}

    def _available_bytes(self, node: Node) -> int | None:
        stats = self._observations.stats.get(node.node_id)
        return None if stats is None else int(stats.ram_free_mb) * MIB

    def _spilled_bytes(self, node: Node) -> int | None:
        heard = self._beats.heard.get(node.node_id)
        return None if heard is None else heard.lending.spilled_bytes

    def _count(self, node: Node, name: str) -> int | None:
        heard = self._beats.heard.get(node.node_id)
        return None if heard is None else heard.counters.get(name, 0)
