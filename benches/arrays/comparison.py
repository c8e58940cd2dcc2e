"""Measures Weft, Ray and zarr in turn, and prints the rows as JSON. It must run without a route to other machines.

Ray's reader is a task on a second node, and fetches a new object each time. zarr reads uncompressed chunks of 1 MiB
from a tmpfs, so it uses no network. Weft's reader opens the array anew each time, from two lenders.
"""

import json
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import asdict
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute

import weft
from benches.peers.timing import WALK_BYTES, Operation
from benches.rounds import ROUNDS, Row, loopback_bytes, weft_program
from harness.clusters import lenders

COLUMNS, TABLE_COLUMNS, TABLE_TIMES = 1_024, 50, 4
TURNS = 3
"""In each round of the comparison with raw transfers, whose single turns differ by a half on two CPUs."""
RAW = {kind: Operation(kind, WALK_BYTES, 16, 1).name for kind in ("read", "write")}


def timed(work: Callable[[], Any]) -> tuple[Any, float]:
    began = time.perf_counter()
    return work(), time.perf_counter() - began


@contextmanager
def ray_reader(table: np.ndarray) -> Iterator[Callable[[Any], float]]:
    import ray
    from ray.cluster_utils import Cluster

    @ray.remote(resources={"far": 1})
    def read(references: list[Any], rows: Any) -> float:
        began = time.perf_counter()
        ray.get(references[0])[rows]
        return time.perf_counter() - began

    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    node = {"num_cpus": 1, "object_store_memory": table.nbytes * 3 // 2 + (128 << 20), "node_ip_address": "127.0.0.1"}
    nodes = Cluster(initialize_head=True, head_node_args=node | {"include_dashboard": False})
    try:
        nodes.add_node(resources={"far": 1}, **node)
        ray.init(address=nodes.address, _node_ip_address="127.0.0.1", log_to_driver=False)
        ray.get(read.remote([ray.put(table)], ...))
        yield lambda rows: ray.get(read.remote([ray.put(table)], rows))
    finally:
        ray.shutdown()
        nodes.shutdown()


def against_raw(x: weft.Array, table: np.ndarray) -> list[Row]:
    rows = {kind: Row(f"{kind} all, raw 64 MiB", "GB/s", "≥ 0.80") for kind in RAW}
    out = np.ones_like(table)
    for _ in range(TURNS * ROUNDS):
        raw_us = weft_program("peers.ask_weft", *RAW.values())
        for kind, work in (("read", lambda: x.read(out=out)), ("write", lambda: x.__setitem__(..., table))):
            rows[kind].floor.append(WALK_BYTES / raw_us[RAW[kind]] / 1e3)
            rows[kind].weft.append(table.nbytes / timed(work)[1] / 1e9)
    assert np.array_equal(out, table)
    return list(rows.values())


def against_peers(table: np.ndarray) -> list[Row]:
    import zarr

    picks = {"1% of rows": np.random.default_rng(2).choice(len(table), len(table) // 100, replace=False), "all": ...}
    rows = {(pick, peer): Row(f"read {pick}, {peer}", "ms", "") for pick in picks for peer in ("Ray", "zarr")}
    rows["1% of rows", "Ray"].bound = "≤ 0.05"
    with ray_reader(table) as ray_s, tempfile.TemporaryDirectory(dir="/dev/shm") as folder:
        zarr.create_array(folder, data=table, chunks=(256, COLUMNS), compressors=None)
        for _ in range(ROUNDS):
            for pick, index in picks.items():
                with weft.connect() as cluster:
                    found, weft_s = timed(lambda: cluster.array("x")[index])  # noqa: B023 - called at once.
                assert np.array_equal(found, table[index])
                del found
                seconds = {"Ray": ray_s(index), "zarr": timed(lambda: zarr.open_array(folder).oindex[index])[1]}  # noqa: B023
                for peer, peer_s in seconds.items():
                    rows[pick, peer].floor.append(1_000 * peer_s)
                    rows[pick, peer].weft.append(1_000 * weft_s)
    return list(rows.values())


def one_column(cluster: weft.Cluster, size_bytes: int) -> Row:
    """All bytes on the loopback interface count, also headers and requests to the coordinator."""
    values = np.random.default_rng(3).integers(1 << 40, size=size_bytes // TABLE_COLUMNS // 8)
    column = pa.chunked_array(np.array_split(values, 100))
    cluster.share("table", pa.table({f"c{number}": column for number in range(TABLE_COLUMNS)}))
    row = Row("one column of 50, its size", "MB", "≤ 1.20")
    for number in range(ROUNDS):
        before = loopback_bytes()
        assert pa.compute.sum(cluster.shared("table")[f"c{7 * number % TABLE_COLUMNS}"]).as_py() == values.sum()
        row.floor.append(values.nbytes / 1e6)
        row.weft.append((loopback_bytes() - before) / 1e6)
    return row


def main(mib: int) -> list[Row]:
    with lenders(TABLE_TIMES * mib // 2 + 16) as environment:
        os.environ.update(environment)
        with weft.connect() as cluster:
            table = np.random.default_rng(1).random(((mib << 20) // 4 // COLUMNS, COLUMNS), "f4")
            x = cluster.array("x", table.shape, table.dtype)
            x[...] = table
            rows = against_raw(x, table) + against_peers(table)
            x.delete()
            return [*rows, one_column(cluster, TABLE_TIMES * mib << 20)]


if __name__ == "__main__":
    print(json.dumps(list(map(asdict, main(int(sys.argv[1]))))))
