"""Chooses the engine pool replica that a job runs on.

A replica is a candidate if its node may get work, it is ready and not draining, and it has a free slot, enough free
memory, the model and the devices. Slots promised to other jobs since the node's last report count as taken. Candidates
are sorted by (node, pool, replica), so the order of registration does not matter.

    round robin    the next candidate after the last one chosen, in sorted order
    least loaded   most free memory, then fewest busy slots, then first in sorted order
    random         by a random number that the caller passes

A refusal gives the most specific reason: the requested node is not available, or no node has the model, or no suitable
pool has space.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from enum import StrEnum
from typing import NamedTuple

import msgspec

from weft.model.engine_pool import PoolKey, PoolSnapshot, ReplicaKey
from weft.model.errors import ModelNotAvailable, NodeUnavailable, PoolUnavailable
from weft.model.ids import NodeId

Pools = Mapping[NodeId, Mapping[ReplicaKey, PoolSnapshot]]

_NAMED_MAX = 5
"""The nodes that a refusal names; for the rest it gives the number."""


class Strategy(StrEnum):
    """How to choose among the candidates."""

    ROUND_ROBIN = "round-robin"
    LEAST_LOADED = "least-loaded"
    RANDOM = "random"


class JobNeeds(msgspec.Struct, frozen=True, kw_only=True):
    """What a job needs. It runs only on `pinned` if that is set; `preferred` and `avoided` are only preferences."""

    model: str | None = None
    vram_bytes: int = 0
    devices: frozenset[str] = frozenset()
    pinned: NodeId | None = None
    preferred: NodeId | None = None
    avoided: NodeId | None = None
    lease_ms: int | None = None


class Promised(NamedTuple):
    """What was promised to jobs on a pool since its node's last report."""

    slots: int = 0
    vram_bytes: int = 0


class Candidate(NamedTuple):
    """A pool replica that can run the job, with its remaining space."""

    node_id: NodeId
    pool: PoolSnapshot
    vram_free_bytes: int
    slots_busy: int

    @property
    def key(self) -> PoolKey:
        """The node, pool and replica ids."""
        return self.node_id, *self.pool.replica_key


def find_candidates(
    pools: Pools, aside: Mapping[NodeId, str], promised: Mapping[PoolKey, Promised], needs: JobNeeds
) -> list[Candidate]:
    """The candidates for a job, sorted. Raises the reason if there are none."""
    if needs.pinned is not None and (needs.pinned in aside or needs.pinned not in pools):
        raise NodeUnavailable(f"node {needs.pinned} is offline, draining or has no pools", node_id=needs.pinned)
    within: Iterable[NodeId] = pools if needs.pinned is None else (needs.pinned,)
    alive = [(node_id, pool) for node_id in within if node_id not in aside for pool in pools[node_id].values()]
    if needs.model is not None and not any(needs.model in pool.models_available for _, pool in alive):
        raise ModelNotAvailable(
            f"no schedulable node has the model {needs.model!r}; an engine must list it at /v1/models, or in "
            "models_available of its service discovery file (`weft status` shows the models)",
            model=needs.model,
        )
    found: list[Candidate] = []
    refused: Counter[str] = Counter()
    for node_id, pool in alive:
        taken = promised.get((node_id, *pool.replica_key), Promised())
        why = _refusal(pool, taken, needs)
        if why is not None:
            refused[why] += 1
            continue
        busy = pool.slots_total - pool.slots_free + taken.slots
        found.append(Candidate(node_id, pool, pool.vram_free_bytes - taken.vram_bytes, busy))
    if not found:
        reasons = ", ".join(f"{count} {why}" for why, count in sorted(refused.items())) or _why_no_pools(within, aside)
        raise PoolUnavailable(f"no engine pool can accept this now: {reasons}", refused=dict(refused))
    found.sort(key=_order)
    return found


def choose_candidate(
    candidates: list[Candidate], needs: JobNeeds, strategy: Strategy, last: PoolKey | None, rng: int
) -> Candidate:
    """The candidate that gets the job. `last` is the one chosen before, `rng` a random number."""
    if needs.preferred is not None:
        candidates = [one for one in candidates if one.node_id == needs.preferred] or candidates
    if needs.avoided is not None:
        candidates = [one for one in candidates if one.node_id != needs.avoided] or candidates
    if strategy is Strategy.LEAST_LOADED:
        return min(candidates, key=_load)
    if strategy is Strategy.RANDOM:
        return candidates[rng % len(candidates)]
    if last is None:
        return candidates[0]
    return next((one for one in candidates if one.key > last), candidates[0])


class ModelNodes(NamedTuple):
    """The nodes that have a model, and the total slots of the open pools with it."""

    model_id: str
    nodes: tuple[NodeId, ...]
    capacity: int


def find_models(pools: Pools, aside: Collection[NodeId]) -> list[ModelNodes]:
    """All models on nodes that take work, sorted by name. A node counts once, even if several of its pools have one."""
    nodes: dict[str, set[NodeId]] = {}
    capacity: Counter[str] = Counter()
    for node_id, described in pools.items():
        if node_id in aside:
            continue
        for pool in described.values():
            for model in set(pool.models_available):
                nodes.setdefault(model, set()).add(node_id)
                capacity[model] += pool.slots_total if pool.is_open else 0
    return [ModelNodes(model, tuple(sorted(nodes[model])), capacity[model]) for model in sorted(nodes)]


def _refusal(pool: PoolSnapshot, taken: Promised, needs: JobNeeds) -> str | None:
    """Why a pool cannot run the job, as a short phrase that is counted per pool, or None."""
    if not pool.ready:
        return "unresponsive" if pool.is_unresponsive else "not ready"
    if pool.draining:
        return "draining"
    if needs.model is not None and needs.model not in pool.models_available:
        return "without the model"
    if needs.devices and not needs.devices <= frozenset(pool.devices or ()):
        return "without the devices"
    if pool.vram_free_bytes - taken.vram_bytes < needs.vram_bytes:
        return "without enough memory"
    if pool.slots_free - taken.slots <= 0:
        return "without a free slot"
    return None


def _why_no_pools(within: Iterable[NodeId], aside: Mapping[NodeId, str]) -> str:
    """Why there was no pool to choose from: no node has one, or the nodes that do get no work now."""
    away = sorted((node_id, aside[node_id]) for node_id in within if node_id in aside)
    if not away:
        return "no node has reported a pool"
    reasons = ", ".join(f"{node_id}: {why}" for node_id, why in away[:_NAMED_MAX])
    more = f", and {len(away) - _NAMED_MAX} more" if len(away) > _NAMED_MAX else ""
    return f"no node with a pool is accepting work ({reasons}{more})"


def _order(candidate: Candidate) -> PoolKey:
    return candidate.key


def _load(candidate: Candidate) -> tuple[int, int, PoolKey]:
    return -candidate.vram_free_bytes, candidate.slots_busy, candidate.key
