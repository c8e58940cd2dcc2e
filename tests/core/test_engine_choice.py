"""Placing jobs on engine pools: the candidates, the choice among them, and the reasons for a refusal."""

from collections import Counter
from itertools import permutations
from typing import Any

import pytest

from weft.ledger.core.engine_choice import (
    Candidate,
    JobNeeds,
    Pools,
    Promised,
    Strategy,
    choose_candidate,
    find_candidates,
    find_models,
)
from weft.model.engine_pool import PoolSnapshot, parse_device_mask
from weft.model.errors import ModelNotAvailable, NodeUnavailable, PoolUnavailable, WeftError
from weft.model.ids import NodeId

A, B, C = NodeId("a"), NodeId("b"), NodeId("c")


def pool(pool_id: str = "pool-0", **fields: Any) -> PoolSnapshot:
    known = {"ready": True, "slots_free": 2, "slots_total": 4, "vram_free_bytes": 100, "models_available": ("m",)}
    return PoolSnapshot(pool_id=pool_id, **{**known, **fields})


def pools(**described: list[PoolSnapshot]) -> Pools:
    return {NodeId(node): {one.replica_key: one for one in described[node]} for node in described}


def candidates_for(described: Pools, needs: JobNeeds | None = None, **given: Any) -> list[str]:
    candidates = find_candidates(described, given.get("aside", {}), given.get("promised", {}), needs or JobNeeds())
    return [f"{one.node_id}/{one.pool.pool_id}" for one in candidates]


@pytest.mark.parametrize(
    ("described", "needs", "error", "message"),
    [
        (pools(a=[pool(ready=False)]), JobNeeds(), PoolUnavailable, "1 not ready"),
        (pools(a=[pool(draining=True)]), JobNeeds(), PoolUnavailable, "1 draining"),
        (pools(a=[pool(slots_free=0)]), JobNeeds(), PoolUnavailable, "1 without a free slot"),
        (pools(a=[pool()]), JobNeeds(vram_bytes=101), PoolUnavailable, "1 without enough memory"),
        (pools(a=[pool()]), JobNeeds(model="other"), ModelNotAvailable, "'other'"),
        (pools(a=[pool(devices=("0",))]), JobNeeds(devices=frozenset("01")), PoolUnavailable, "without the devices"),
        (pools(a=[pool()]), JobNeeds(devices=frozenset("0")), PoolUnavailable, "without the devices"),
        (pools(a=[pool()]), JobNeeds(pinned=B), NodeUnavailable, "node b"),
        (pools(), JobNeeds(), PoolUnavailable, "no node has reported a pool"),
        (pools(), JobNeeds(model="m"), ModelNotAvailable, "'m'"),
    ],
)
def test_each_filter_refuses_with_its_error(
    described: Pools, needs: JobNeeds, error: type[WeftError], message: str
) -> None:
    with pytest.raises(error, match=message):
        find_candidates(described, {}, {}, needs)


def test_exactly_sufficient_pool_is_chosen() -> None:
    described = pools(a=[pool(devices=("0", "1"))])
    needs = JobNeeds(model="m", vram_bytes=100, devices=frozenset("01"), pinned=A)
    assert candidates_for(described, needs) == ["a/pool-0"]


@pytest.mark.parametrize("needs", [JobNeeds(), JobNeeds(model="m"), JobNeeds(pinned=A)])
def test_excluded_node_gets_no_jobs(needs: JobNeeds) -> None:
    with pytest.raises((PoolUnavailable, ModelNotAvailable, NodeUnavailable)):
        find_candidates(pools(a=[pool()]), {A: "offline"}, {}, needs)


def test_pinned_job_sees_only_pools_of_its_node() -> None:
    described = pools(a=[pool()], b=[pool("x"), pool("y")])
    assert candidates_for(described, JobNeeds(pinned=B)) == ["b/x", "b/y"]


def test_nodes_may_have_pools_of_same_name() -> None:
    described = pools(a=[pool(slots_free=0)], b=[pool()])
    assert candidates_for(described) == ["b/pool-0"]
    assert candidates_for(pools(a=[pool()], b=[pool()]), promised={(A, "pool-0", "r0"): Promised(2, 0)}) == ["b/pool-0"]


def test_promised_slots_and_memory_count_as_used() -> None:
    described = pools(a=[pool(slots_free=2)])
    assert candidates_for(described, promised={(A, "pool-0", "r0"): Promised(1, 60)}) == ["a/pool-0"]
    with pytest.raises(PoolUnavailable, match="enough memory"):
        candidates_for(described, JobNeeds(vram_bytes=50), promised={(A, "pool-0", "r0"): Promised(1, 60)})
    with pytest.raises(PoolUnavailable, match="free slot"):
        candidates_for(described, promised={(A, "pool-0", "r0"): Promised(2, 0)})


def choose(described: Pools, strategy: Strategy, needs: JobNeeds | None = None, **given: Any) -> Candidate:
    wanted = needs or JobNeeds()
    candidates = find_candidates(described, {}, given.get("promised", {}), wanted)
    return choose_candidate(candidates, wanted, strategy, given.get("last"), given.get("rng", 0))


def test_round_robin_is_even_in_any_registration_order() -> None:
    for order in permutations("abc"):
        described = pools(**{node: [pool(slots_free=200, slots_total=200)] for node in order})
        last, names = None, []
        for _ in range(300):
            last = choose(described, Strategy.ROUND_ROBIN, last=last).key
            names.append(last[0])
        assert Counter(names) == {"a": 100, "b": 100, "c": 100}
        assert names[:4] == ["a", "b", "c", "a"]


def test_round_robin_continues_after_removed_pool() -> None:
    described = pools(a=[pool()], c=[pool()])
    assert choose(described, Strategy.ROUND_ROBIN, last=(B, "pool-0", "r0")).node_id == C
    assert choose(described, Strategy.ROUND_ROBIN, last=(C, "pool-0", "r0")).node_id == A


@pytest.mark.parametrize(
    ("described", "winner"),
    [
        (pools(a=[pool(vram_free_bytes=1)], b=[pool(vram_free_bytes=2)]), "b/pool-0"),
        (pools(a=[pool(slots_free=3, vram_free_bytes=1)], b=[pool(slots_free=1, vram_free_bytes=2)]), "b/pool-0"),
        (pools(a=[pool(slots_free=1)], b=[pool(slots_free=2)]), "b/pool-0"),
        (pools(a=[pool(slots_free=3, slots_total=9)], b=[pool(slots_free=1, slots_total=2)]), "b/pool-0"),
        (pools(b=[pool("x")], a=[pool("z"), pool("y")]), "a/y"),
    ],
    ids=["memory", "memory before slots", "busy slots", "busy and not free", "order"],
)
def test_least_loaded_ranks_memory_slots_and_order(described: Pools, winner: str) -> None:
    one = choose(described, Strategy.LEAST_LOADED)
    assert f"{one.node_id}/{one.pool.pool_id}" == winner


def test_least_loaded_counts_promised_memory() -> None:
    described = pools(a=[pool()], b=[pool()])
    assert choose(described, Strategy.LEAST_LOADED, promised={(A, "pool-0", "r0"): Promised(1, 10)}).node_id == B


def test_random_choice_uses_given_number() -> None:
    described = pools(a=[pool()], b=[pool()], c=[pool()])
    picked = [choose(described, Strategy.RANDOM, rng=rng).node_id for rng in range(6)]
    assert picked == ["a", "b", "c", "a", "b", "c"]


def test_session_moves_only_if_its_node_is_full() -> None:
    described = pools(a=[pool()], b=[pool()])
    assert choose(described, Strategy.ROUND_ROBIN, JobNeeds(preferred=B)).node_id == B
    full = pools(a=[pool()], b=[pool(slots_free=0)])
    assert choose(full, Strategy.ROUND_ROBIN, JobNeeds(preferred=B)).node_id == A


def test_session_avoids_node_that_failed_it() -> None:
    described = pools(a=[pool()], b=[pool()])
    assert choose(described, Strategy.ROUND_ROBIN, JobNeeds(avoided=A)).node_id == B
    assert choose(pools(a=[pool()]), Strategy.ROUND_ROBIN, JobNeeds(avoided=A)).node_id == A


def test_models_are_counted_per_node_with_total_slots() -> None:
    described = pools(
        a=[pool("x", models_available=("m", "n")), pool("y", models_available=("m", "m"))],
        b=[pool(models_available=("m",), ready=False)],
        c=[pool(models_available=("n",))],
    )
    assert find_models(described, {C}) == [("m", ("a", "b"), 8), ("n", ("a",), 4)]


@pytest.mark.parametrize(("mask", "devices"), [("0,1", ("0", "1")), ("GPU1, GPU0,", ("GPU0", "GPU1")), ("", ())])
def test_device_mask_is_a_comma_separated_list(mask: str, devices: tuple[str, ...]) -> None:
    assert parse_device_mask(mask) == devices


def test_replicas_of_pool_have_separate_slots() -> None:
    described = pools(a=[pool(replica_id="r1", slots_free=1), pool(replica_id="r0", slots_free=1)])
    first = choose(described, Strategy.ROUND_ROBIN)
    assert first.key == (A, "pool-0", "r0")
    second = choose(described, Strategy.ROUND_ROBIN, last=first.key, promised={first.key: Promised(1, 0)})
    assert second.key == (A, "pool-0", "r1")
    with pytest.raises(PoolUnavailable, match="2 without a free slot"):
        find_candidates(described, {}, {one.key: Promised(1, 0) for one in (first, second)}, JobNeeds())
