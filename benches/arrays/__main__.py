"""`python -m benches.arrays [MIB]`: an array of 1 GiB in rows of 4 KiB, over TCP. Needs root, for network namespaces.

Ray probes outside addresses when it starts, so the comparison runs in a namespace that has only a loopback interface.
`WEFT_BENCH_ARRAY_PEERS` selects comparisons.
"""

import json
import subprocess
import sys
from dataclasses import asdict

from benches.arrays import mpi_rows, ray_broadcast
from benches.rounds import ROUNDS, Row, end_run, heading, measured, selected, shown
from harness import network
from harness.clusters import lenders
from harness.unavailable import if_available

_ISOLATED = ("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh")
_ROUND_TRIP_MS = 4
_PROGRAM_S_MAX = 1_800


def compared(mib: int) -> list[Row]:
    command = [*_ISOLATED, sys.executable, "-m", "benches.arrays.comparison", str(mib)]
    output = subprocess.run(command, stdout=subprocess.PIPE, text=True, timeout=_PROGRAM_S_MAX, check=True).stdout
    heading(f"an array of {mib} MiB (floor: what the row names)")
    return shown(*(Row(**row) for row in json.loads(output.splitlines()[-1])))


def batch() -> list[Row]:
    """A second round trip would double the time."""
    row = Row("256 random rows, one row", "ms", "≤ 1.50")
    with network.link(_ROUND_TRIP_MS / 2), lenders(64, 3, network.LENDER) as environment:
        for _ in range(ROUNDS):
            sample = measured(network.BORROWER.command(sys.executable, "-m", "benches.arrays.batch"), environment)
            row.floor.append(sample["row_ms"])
            row.weft.append(sample["batch_ms"])
    heading(f"rows of 256 bytes with two replicas, at a round trip of {_ROUND_TRIP_MS} ms")
    return shown(row)


if __name__ == "__main__":
    size_mib = int(sys.argv[1]) if sys.argv[1:] else 1_024
    parts = {
        "reads": lambda: compared(size_mib),
        "delay": batch,
        "broadcast": ray_broadcast.compared,
        "mpi": lambda: mpi_rows.compared(max(1, size_mib // 4)),
    }
    rows: list[Row] = []
    for part in selected("WEFT_BENCH_ARRAY_PEERS", parts):
        with if_available(f"the comparison `{part}`"):
            rows += parts[part]()
    end_run("arrays.json", {"rows": list(map(asdict, rows))}, [row.name for row in rows if row.kept is False])
