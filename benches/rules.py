"""Measures the pure core: replay, the ring, and memory for each node. Prints JSON."""

import gc
import json
import time
import tracemalloc

from harness.core import CoreHarness
from weft.coordinator.writer.command_queue import BATCH_COMMANDS_MAX
from weft.ledger.core.hash_ring import RING_POINTS_MAX, Ring, RingNode
from weft.ledger.core.replay import follow
from weft.ledger.core.state import State, state_digest
from weft.ledger.journal.batch_verification import StoredBatch, verify_run
from weft.model.commands import (
    AdmitBeat,
    Command,
    GiveUpNode,
    RegisterEndpoint,
    RegisterNode,
)
from weft.model.digest_encoding import NO_DIGEST
from weft.model.endpoint import TcpHalf
from weft.model.engine_pool import PoolSnapshot
from weft.model.ids import Incarnation, NodeId, Position
from weft.model.node import Machine, NodeDescription, NodeStatus

NODES = 25_000
MEASURED_NODES = 4_000
KEYS = [f"key{index}" for index in range(20_000)]


def life_of(number: int) -> list[Command]:
    """The commands that make up most of a log: a node joins, sends a heartbeat, registers its endpoint, and is lost."""
    node_id = NodeId(f"node-{number}")
    machine = Machine(hostname=f"host-{number}", ip_address="10.0.0.1", cpu_count=16, memory_mb=65_536)
    described = NodeDescription(node_id=node_id, status=NodeStatus.ONLINE, machine=machine, lend_bytes=1 << 30)
    return [
        RegisterNode(node=described),
        AdmitBeat(node_id=node_id, incarnation=Incarnation(1)),
        RegisterEndpoint(node_id=node_id, half=TcpHalf(address="10.0.0.1", port=50051)),
        GiveUpNode(node_id=node_id, incarnation=Incarnation(1)),
    ]


def live(node_count: int) -> tuple[State, list[StoredBatch]]:
    """Carries out the lives of nodes, batch by batch. Returns the state, and the rows that a journal would store."""
    core, commands = (
        CoreHarness.with_cluster(),
        [command for number in range(node_count) for command in life_of(number)],
    )
    for first in range(0, len(commands), BATCH_COMMANDS_MAX):
        core.execute_batch(*commands[first : first + BATCH_COMMANDS_MAX])
    assert len(core.state.nodes) == node_count
    return core.state, [StoredBatch(one.batch.position, one.batch.parent, one.digest, one.body) for one in core.log]


def replayed(rows: list[StoredBatch]) -> State:
    """Rebuilds the state from a journal's rows, and verifies all of them."""
    state = State()
    parent = NO_DIGEST
    for first in range(0, len(rows), 1_024):
        run = verify_run(rows[first : first + 1_024], Position(first), parent, "bench")
        for sealed in run:
            state.merge(follow(state, sealed))
        parent = run[-1].digest
    return state


def replay_figures() -> dict[str, float]:
    lived, rows = live(NODES)
    gc.collect()
    started = time.perf_counter()
    state = replayed(rows)
    took_s = time.perf_counter() - started
    assert state_digest(state) == state_digest(lived), "replay must give the same state as the commands"
    return {"events_per_s": state.marks.sequence / took_s}


def memory_figures() -> dict[str, float]:
    """Memory for each node: its rows in the state, its reported pool, and its points on the ring."""
    _, rows = live(MEASURED_NODES)
    gc.collect()
    tracemalloc.start()
    state = replayed(rows)
    pools = {
        node_id: {"pool-0": PoolSnapshot(pool_id="pool-0", ready=True, slots_free=3, slots_total=4, engine="llamacpp")}
        for node_id in state.nodes.keys()  # noqa: SIM118 — a table is not iterated by itself.
    }
    gc.collect()
    node_bytes = tracemalloc.get_traced_memory()[0] / len(pools)
    before = tracemalloc.get_traced_memory()[0]
    ring = Ring.of(RingNode(node_id, "zone") for node_id in state.nodes.keys())  # noqa: SIM118
    gc.collect()
    ring_bytes = (tracemalloc.get_traced_memory()[0] - before) / len(ring)
    tracemalloc.stop()
    return {"node_bytes": node_bytes + ring_bytes, "ring_bytes": ring_bytes}


def ring_figures() -> dict[str, float]:
    ring = Ring.of(RingNode(NodeId(f"n{number}"), f"zone-{number % 5}") for number in range(1_000))
    started = time.perf_counter()
    for key in KEYS:
        ring.place(key, 3)
    place_us = (time.perf_counter() - started) / len(KEYS) * 1e6
    started = time.perf_counter()
    large = Ring.of(RingNode(NodeId(f"n{number}"), f"zone-{number % 5}", RING_POINTS_MAX) for number in range(100))
    build_s = time.perf_counter() - started
    started = time.perf_counter()
    large.with_member(RingNode(NodeId("newcomer"), "zone-0", RING_POINTS_MAX))
    join_ms = (time.perf_counter() - started) * 1e3
    took_ns = []
    for key in KEYS:
        began = time.perf_counter_ns()
        large.place(key, 3)
        took_ns.append(time.perf_counter_ns() - began)
    took_ns.sort()
    return {
        "place_us": place_us,
        "build_s": build_s,
        "join_ms": join_ms,
        "place_p99_us": took_ns[len(took_ns) * 99 // 100] / 1e3,
    }


if __name__ == "__main__":
    print(json.dumps(replay_figures() | memory_figures() | ring_figures()))
