"""Weft's cache, on one lender over TCP: a get for a read, and a put of new keys for a write."""

import itertools
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import numpy as np

import weft
from benches.peers.timing import FILLED, WALK_BYTES, Operation, finish, measure_all, operations
from weft.cli.demo.cluster import DemoNode, start_coordinator, start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS

SECRET = "a benchmark's secret, of enough letters"
TIMEOUT_MS = 5_000
"""A late answer should count as slow here, and not as a miss."""


@contextmanager
def lenders(count: int, lend_bytes: int) -> Iterator[tuple[weft.Cluster, list[DemoNode]]]:
    """A cluster of its own with this many lenders."""
    with Crew({"WEFT_SECRET": SECRET}, without=set(OWN_SETTINGS) - {"WEFT_TCP_CONGESTION"}) as crew:
        url = start_coordinator(crew, {"WEFT_ENCRYPTION": "off"})
        nodes = [start_node(crew, f"lender-{number}", url, lend_bytes) for number in range(count)]
        with weft.connect(url, secret=SECRET) as cluster:
            yield cluster, nodes


def calls(cache: weft.Cache, operation: Operation, memory: memoryview) -> Callable[[int], None]:
    size = operation.size_bytes
    offsets = [operation.offsets(index) for index in range(max(1, WALK_BYTES // (size * operation.ranges)))]
    cut = [([f"{size}:{at}" for at in some], [memory[at : at + size] for at in some]) for some in offsets]
    for keys, _ in cut:
        assert all(cache.put(keys, [bytes([FILLED]) * size] * len(keys)))
    prepared, new = itertools.cycle(cut), itertools.count()

    def read(_: int) -> None:
        assert cache.get(*next(prepared))[0]

    def write(_: int) -> None:
        views = next(prepared)[1]
        assert cache.put([f"new {next(new)}" for _ in views], views)[0]

    def find(_: int) -> None:
        assert cache.exists(next(prepared)[0])[0]

    return {"read": read, "write": write, "find": find}[operation.kind]


def main() -> None:
    wanted, memory = operations(), memoryview(np.ones(WALK_BYTES, np.uint8))
    with lenders(1, 2 * WALK_BYTES) as (cluster, _), cluster.cache("bench", timeout=TIMEOUT_MS / 1000) as cache:
        results = measure_all(wanted, lambda operation: calls(cache, operation, memory), memory)
    finish(results)


if __name__ == "__main__":
    main()
