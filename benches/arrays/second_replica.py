"""`python -m benches.arrays.second_replica`: what an array's second replica costs its writer and its readers.

One host writes and reads, and three others lend. Every link has 1 Gbit/s, and the cluster is encrypted. The floor is
the same array with one replica. It needs root.
"""

import json
import sys
import time
from collections.abc import Callable
from dataclasses import asdict

import numpy as np

import weft
from benches.rounds import ROUNDS, Row, Sample, end_run, heading, in_turn
from harness.clusters import hosts_on_switch
from weft.cli.demo.cluster import start_node

MEGABITS = 1_000
MIB = 128
_SMALL_COUNT = 500


def seconds(work: Callable[[], object], times: int = 1) -> float:
    began_s = time.perf_counter()
    for _ in range(times):
        work()
    return (time.perf_counter() - began_s) / times


def measure(replicas: int) -> Sample:
    data = np.random.default_rng(1).integers(0, 1 << 62, (MIB << 8, 512))
    x = weft.connect().array("x", data.shape, data.dtype, replicas=replicas)
    x[:] = data[::-1]  # Connects, and has the lenders allocate their memory.
    sample = {
        "write": data.nbytes / 1e6 / seconds(lambda: x.__setitem__(..., data)),
        "read": data.nbytes / 1e6 / seconds(x.read),
        "write a row": 1e6 * seconds(lambda: x.__setitem__(7, data[7]), _SMALL_COUNT),
        "read a row": 1e6 * seconds(lambda: x.read(7), _SMALL_COUNT),
    }
    assert np.array_equal(x, data), "wrong bytes"
    x.delete()
    return sample


def main() -> list[Row]:
    rows = {
        "write": Row(f"write {MIB} MiB", "MB/s", "≥ 0.80"),
        "read": Row(f"read {MIB} MiB", "MB/s", "≥ 0.90"),
        "write a row": Row("write 4 KiB", "µs", ""),
        "read a row": Row("read 4 KiB", "µs", ""),
    }
    heading(f"two replicas at {MEGABITS} Mbit/s, {ROUNDS} rounds (floor: one replica)")
    with hosts_on_switch(4, MEGABITS) as (url, hosts):
        (_, writer), *lenders = hosts.items()
        for rank, (address, host) in enumerate(lenders):
            start_node(host, f"host{rank}", url, 2 * MIB << 20, host=address)
        module = "benches.arrays.second_replica"
        return in_turn(rows, lambda: writer.measure(module, 1), lambda: writer.measure(module, 2))


if __name__ == "__main__":
    if sys.argv[1:]:
        print(json.dumps(measure(int(sys.argv[1]))))
    else:
        found = main()
        end_run(
            "second-replica.json", {"rows": list(map(asdict, found))}, [row.name for row in found if row.kept is False]
        )
