"""The inference engines as `weft status` and the metrics show them."""

from collections.abc import Mapping

from weft.api.overview import EngineOverview, EngineState
from weft.coordinator.liveness.placement_nodes import DRAINING
from weft.ledger.core.engine_choice import Pools, Promised
from weft.model.engine_pool import PoolKey, PoolSnapshot
from weft.model.ids import NodeId
from weft.model.url_redaction import redact

_MODELS_MAX = 8
"""Models named for each engine. One that serves LoRA adapters may list hundreds."""


def describe_engines(
    pools: Pools, aside: Mapping[NodeId, str], taken: Mapping[PoolKey, Promised]
) -> list[EngineOverview]:
    """Every reported engine, unresponsive ones first."""
    rows = []
    for node_id, described in pools.items():
        for pool in described.values():
            state = _state(pool, aside.get(node_id))
            free = pool.slots_free - taken.get((node_id, *pool.replica_key), Promised()).slots
            rows.append(
                EngineOverview(
                    node_id=node_id or None,
                    pool_id=pool.pool_id,
                    replica_id=pool.replica_id,
                    state=state,
                    url=pool.url and redact(pool.url),
                    slots_free=max(0, free) if state == "ready" else 0,
                    slots_total=pool.slots_total,
                    models=list(pool.models_available[:_MODELS_MAX]),
                )
            )
    return sorted(rows, key=lambda row: (row.state != "unresponsive", row.node_id or "", row.pool_id, row.replica_id))


def _state(pool: PoolSnapshot, why_aside: str | None) -> EngineState:
    if why_aside not in (None, DRAINING):
        return "offline"
    if pool.is_unresponsive:
        return "unresponsive"
    if not pool.ready:
        return "not ready"
    return "draining" if pool.draining or why_aside else "ready"
