"""`python -m benches.arrays.appends`: many appends against zarr on the local disk, and many small arrays.

Three lenders and the coordinator run on this machine, encrypted and over TCP. Every array has two replicas.
"""

import os
import statistics
import tempfile
import time
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from typing import Any

import numpy as np
import zarr

import weft
from benches.rounds import Row, Sample, end_run, heading, in_turn
from harness.clusters import ENCRYPTED, lenders

COUNT = int(os.environ.get("WEFT_BENCH_COUNT") or 10_000)
_BLOCK = np.random.default_rng(0).random((25, 1_000), "f4")
_SMALL_POOL_MIB_MAX = 200
_SLOWDOWN_MAX = 1.25


def seconds(work: Callable[[], object]) -> float:
    began = time.perf_counter()
    work()
    return time.perf_counter() - began


def append_all(array: Any) -> Sample:
    return {"appends": sum(seconds(partial(array.append, _BLOCK)) for _ in range(COUNT))}


def append_to_zarr() -> Sample:
    """Its best case: each append is one chunk, without compression."""
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        shape = (0, _BLOCK.shape[1])
        return append_all(zarr.create_array(folder, shape=shape, chunks=_BLOCK.shape, dtype="f4", compressors=None))


def append_to_weft(cluster: weft.Cluster) -> Sample:
    array = cluster.array("appended", (0, _BLOCK.shape[1]), "f4", replicas=2)
    try:
        return append_all(array)
    finally:
        array.delete()


def create_small(cluster: weft.Cluster) -> Sample:
    """The median time of each tenth of the arrays, and what all take of the pool."""

    def create(number: int) -> None:
        cluster.array(f"small{number}", (1_000,), "f4", replicas=2)[:] = _BLOCK[0]

    times = [seconds(partial(create, number)) for number in range(COUNT)]
    tenths = {
        f"ms in tenth {at + 1}": statistics.median(part) * 1e3 for at, part in enumerate(np.array_split(times, 10))
    }
    return tenths | {"MiB": sum(2 * region.reserved_bytes for region in cluster.capacity().regions) / 2**20}


def main() -> None:
    with lenders(1_200, 3, **ENCRYPTED) as environment:
        os.environ.update(environment)
        with weft.connect() as cluster:
            heading(f"{COUNT:,} appends of 100 kB; the floor is zarr")
            row = Row("appends", "s", "≤ 0.50")
            in_turn({"appends": row}, append_to_zarr, partial(append_to_weft, cluster))
            heading(f"{COUNT:,} arrays of 4 kB, created and written")
            small = create_small(cluster)
    print(*(f"{name}: {value:.1f}" for name, value in small.items()), sep="\n")
    missed = [] if row.kept else [row.name]
    missed += ["their memory"] if small["MiB"] > _SMALL_POOL_MIB_MAX else []
    missed += ["their time"] if small["ms in tenth 10"] > _SLOWDOWN_MAX * small["ms in tenth 1"] else []
    end_run("appends.json", {"appends": asdict(row), "small": small}, missed)


if __name__ == "__main__":
    main()
