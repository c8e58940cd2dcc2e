"""The scheduler: chooses the best node for a workload, from the load that nodes report.

    score = w_cpu · cpu_free + w_ram · ram_free_mb + w_gpu · gpu_free + w_latency / latency_ms - w_io · io_pressure

A node is refused if it has less of a resource than the workload needs, answers more slowly, or is under more I/O
pressure than the workload tolerates. The highest score among the others wins, and the smaller id wins a tie. Scores are
compared exactly: "equal within a tolerance" is not transitive, so the winner would depend on the order of comparison.

If w_ram is near 1, the megabytes of free memory outweigh everything else. `normalised` first divides each figure by the
best one among the candidates, so that all weights are on the same scale.
"""

from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from weft.ledger.core.decision_context import DecisionContext
from weft.ledger.core.state import Draft, View
from weft.model.commands import ConfigureScheduler
from weft.model.errors import NoSuitableNode
from weft.model.events import Event, SchedulerConfigured
from weft.model.ids import NodeId
from weft.model.node import UNKNOWN_STATS, NodeStats
from weft.model.scheduling import BOOT_CONFIG, SchedulerConfig, Weights, Workload

LATENCY_MS_MIN: Final = 0.1
"""The scheduler rounds lower latencies up to this. Otherwise a node whose clock rounds to 0 would always win."""


class NodeScore(msgspec.Struct, frozen=True, kw_only=True):
    """The scheduler's result for one node: a score, or why it was refused."""

    node_id: NodeId
    score: float | None = None
    refused: str | None = None


def scheduler_config(view: View) -> SchedulerConfig:
    """The current weights."""
    return view.scheduler or BOOT_CONFIG


def decide_configure_scheduler(view: View, command: ConfigureScheduler, context: DecisionContext) -> tuple[Event, ...]:  # noqa: ARG001
    """Set all weights. Setting the same ones again changes nothing."""
    if view.scheduler is not None and view.scheduler.weights == command.weights:
        return ()
    return (SchedulerConfigured(weights=command.weights),)


def apply_scheduler_configured(draft: Draft, event: SchedulerConfigured) -> None:
    """Store the weights under the next version."""
    version = draft.scheduler.version if draft.scheduler is not None else 0
    draft.scheduler = SchedulerConfig(version=version + 1, weights=event.weights)


def judge(
    nodes: Collection[NodeId],
    aside: Mapping[NodeId, str],
    stats: Mapping[NodeId, NodeStats],
    workload: Workload,
    weights: Weights,
) -> list[NodeScore]:
    """Judge every node: the suitable ones come first, by rank, then the refused ones by id.

    `aside` are nodes that get no work now, with the reasons.
    """
    refused: list[NodeScore] = []
    suitable: list[tuple[NodeId, NodeStats]] = []
    for node_id in nodes:
        seen = stats.get(node_id, UNKNOWN_STATS)
        why = aside.get(node_id) or _refusal(seen, workload)
        if why is None:
            suitable.append((node_id, seen))
        else:
            refused.append(NodeScore(node_id=node_id, refused=why))
    best = _best_of([seen for _, seen in suitable]) if weights.normalised else None
    ranked = [NodeScore(node_id=node_id, score=score(seen, weights, best)) for node_id, seen in suitable]
    ranked.sort(key=_rank)
    refused.sort(key=lambda verdict: verdict.node_id)
    return ranked + refused


def choose(verdicts: list[NodeScore]) -> NodeId:
    """The best node. Raises `NoSuitableNode` if all were refused, or there are none."""
    if verdicts and verdicts[0].refused is None:
        return verdicts[0].node_id
    raise NoSuitableNode("no suitable node", nodes=len(verdicts))


def score(seen: NodeStats, weights: Weights, best: NodeStats | None = None) -> float:
    """A node's score. With `best`, each figure is first divided by the best one."""
    latency_ms = max(seen.latency_ms, LATENCY_MS_MIN)
    if best is None:
        return (
            weights.w_cpu * seen.cpu_free
            + weights.w_ram * seen.ram_free_mb
            + weights.w_gpu * seen.gpu_free
            + weights.w_latency / latency_ms
            - weights.w_io * seen.io_pressure
        )
    return (
        weights.w_cpu * _share(seen.cpu_free, best.cpu_free)
        + weights.w_ram * _share(seen.ram_free_mb, best.ram_free_mb)
        + weights.w_gpu * _share(seen.gpu_free, best.gpu_free)
        + weights.w_latency * best.latency_ms / latency_ms
        - weights.w_io * seen.io_pressure
    )


def _refusal(seen: NodeStats, workload: Workload) -> str | None:
    """Why a node cannot run the workload, with both figures, or None."""
    if workload.cpu_req is not None and seen.cpu_free < workload.cpu_req:
        return f"cpu_free {seen.cpu_free:g} is less than {workload.cpu_req:g}"
    if workload.ram_req_mb is not None and seen.ram_free_mb < workload.ram_req_mb:
        return f"ram_free_mb {seen.ram_free_mb:g} is less than {workload.ram_req_mb:g}"
    if workload.gpu_req is not None and seen.gpu_free < workload.gpu_req:
        return f"gpu_free {seen.gpu_free:g} is less than {workload.gpu_req:g}"
    if workload.max_latency_ms is not None and seen.latency_ms > workload.max_latency_ms:
        return f"latency_ms {seen.latency_ms:g} is more than {workload.max_latency_ms:g}"
    if workload.io_tolerance is not None and seen.io_pressure > workload.io_tolerance:
        return f"io_pressure {seen.io_pressure:g} is more than {workload.io_tolerance:g}"
    return None


def _best_of(seen: Collection[NodeStats]) -> NodeStats:
    """The best of each figure."""
    return NodeStats(
        cpu_free=max((one.cpu_free for one in seen), default=0.0),
        ram_free_mb=max((one.ram_free_mb for one in seen), default=0.0),
        gpu_free=max((one.gpu_free for one in seen), default=0.0),
        latency_ms=max(min((one.latency_ms for one in seen), default=0.0), LATENCY_MS_MIN),
    )


def _share(part: float, whole: float) -> float:
    return part / whole if whole > 0 else 0.0


def _rank(verdict: NodeScore) -> tuple[float, NodeId]:
    assert verdict.score is not None, "only nodes with a score are ranked"
    return -verdict.score, verdict.node_id
