"""A host's worker: `python -m benches.hosts.worker RANK MIB ADDRESS...`. It uses only Weft's public API.

Each input line names a method of `Worker` and its integer arguments. The reply has the call's start and end on the
machine's monotonic clock. Preparing and checking are separate calls, so they take no CPU time from a slower host.
"""

import gc
import json
import sys
import time
from pathlib import Path

import numpy as np

import weft
from benches.hosts.content import ROW_BYTES, row_count, rows_at, table
from benches.hosts.floor import PlainTcp

BATCH_ROWS = 256


class Worker:
    """`parts` has MIB for each host. `model` and `value` have twice MIB, and all hosts read all of them."""

    def __init__(self, rank: int, mib: int, addresses: list[str]) -> None:
        self.cluster = weft.connect()
        self.floor = PlainTcp(addresses[rank], addresses[:rank] + addresses[rank + 1 :])
        self.random = np.random.default_rng(rank)
        self.mib, rows = mib, row_count(mib)
        following = (rank + 1) % len(addresses)
        self.own, self.neighbours = (slice(at * rows, (at + 1) * rows) for at in (rank, following))
        self.parts = self.cluster.array("parts", (rows * len(addresses), ROW_BYTES // 8), "u8", replicas=1)
        self.model = self.cluster.array("model", (2 * rows, ROW_BYTES // 8), "u8", replicas=1)
        self.source = np.empty(0)
        self.results: list[tuple[slice | np.ndarray, np.ndarray]] = []

    def connect(self) -> None:
        self.floor.connect()
        for array in (self.parts, self.model):
            array[::16, 0]

    def prepare_part(self, version: int) -> None:
        self.source = rows_at(np.r_[self.own], version)

    def prepare_value(self, version: int) -> None:
        self.source = table(2 * self.mib, version)

    def fill_model(self) -> None:
        self.model[...] = table(2 * self.mib)
        self.model.seal()

    def share(self) -> None:
        self.cluster.share("value", self.source, replicas=1)

    def fetch(self, mib: int) -> None:
        self.floor.fetch(mib << 20)

    def write(self) -> None:
        self.parts[self.own] = self.source

    def read(self) -> None:
        self.results.append((self.neighbours, self.parts[self.neighbours]))

    def rows(self) -> None:
        for picks in self.random.integers(len(self.parts), size=(row_count(self.mib) // BATCH_ROWS, BATCH_ROWS)):
            self.results.append((picks, self.parts[picks]))

    def broadcast(self) -> None:
        self.results.append((np.s_[: len(self.model)], self.model[...]))

    def shared(self, copy: int) -> None:
        value = self.cluster.shared("value", copy=bool(copy))
        value[:, 0].sum()  # A row is a page.
        self.results.append((np.s_[: len(self.model)], value))

    def check(self, version: int) -> None:
        assert self.results, "nothing was read"
        assert all(np.array_equal(found, rows_at(np.r_[at], version)) for at, found in self.results), "wrong bytes"
        self.results.clear()
        gc.collect()


def received_bytes(device: str) -> int:
    return int(Path("/proc/net/dev").read_text().partition(f" {device}:")[2].split()[0])


def main() -> None:
    worker = Worker(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:])
    print(json.dumps({"ready": 1}))
    for line in sys.stdin:
        method, *arguments = line.split()
        before, began = received_bytes("eth0"), time.monotonic()
        getattr(worker, method)(*map(int, arguments))
        print(json.dumps({"began": began, "ended": time.monotonic(), "received": received_bytes("eth0") - before}))


if __name__ == "__main__":
    main()
