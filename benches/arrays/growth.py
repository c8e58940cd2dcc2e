"""`python -m benches.arrays.growth [MIB]`: whether an array or a table of ten times the size costs ten times as much.

The floor does the work ten times at the smaller size, so both sides run equally long and allocate equally much. A
single short run would be no fair floor in a virtual machine, whose host steals more CPU time from a long run, and backs
memory that was freed a moment ago faster than the rest.
"""

import os
import sys
from collections.abc import Callable
from dataclasses import asdict

import numpy as np
import pyarrow as pa
import pyarrow.compute

import weft
from benches.arrays.comparison import COLUMNS, TABLE_COLUMNS, timed
from benches.rounds import ROUNDS, Row, Sample, end_run, heading, in_turn
from harness.clusters import lenders
from harness.swap import meminfo_bytes

TIMES = 10
_BOUND = "≤ 1.20"
_ROW = np.random.default_rng(1).random(COLUMNS, "f4")
_TIMED = ("first write", "write all", "read all", "read 1% of rows", "read a column", "share", "sum a column")
_MEMORY = "memory of the arrays"


def _used_bytes() -> int:
    """The anonymous and shared memory of the machine."""
    return sum(map(meminfo_bytes, ("AnonPages", "Shmem", "PageTables")))


def _seconds(count: int, work: Callable[[], object]) -> float:
    return sum(timed(work)[1] for _ in range(count))


def arrays(cluster: weft.Cluster, count: int, out: np.ndarray) -> Sample:
    """`count` arrays that together have ten times the size of `out`. The first is used while it is the only one."""
    shape, before = (len(out) * TIMES // count, COLUMNS), _used_bytes()
    picks = np.random.default_rng(2).integers(shape[0], size=(count, shape[0] // 100))
    made: list[weft.Array] = []
    out.fill(0)  # What the previous sample read must not pass the check below.

    def create() -> None:
        made.append(cluster.array(f"x{len(made)}", shape, "f4"))
        made[-1][...] = _ROW

    def read_all() -> None:
        for start in range(0, shape[0], len(out)):
            made[0].read(np.s_[start : start + len(out)], out=out)

    def read_picks() -> None:
        # Rereading the same rows, or into memory that malloc reuses, would favour the smaller size.
        for number, rows in enumerate(picks):
            made[0].read(rows, out=out[number * len(rows) :][: len(rows)])

    sample = {
        "first write": _seconds(1, create),
        "write all": _seconds(count, lambda: made[0].__setitem__(..., _ROW)),
        "read all": _seconds(count, read_all),
        "read 1% of rows": _seconds(1, read_picks),
        "read a column": _seconds(count, lambda: made[0][:, 5]),
    }
    assert (out == _ROW).all()
    sample["first write"] += _seconds(count - 1, create)
    sample[_MEMORY] = (_used_bytes() - before) / 1e9
    for array in made:
        array.delete()
    return sample


def tables(cluster: weft.Cluster, count: int, total_bytes: int) -> Sample:
    values = np.arange(total_bytes // count // TABLE_COLUMNS // 8)
    table = pa.table({f"c{number}": values for number in range(TABLE_COLUMNS)})
    names = [f"t{number}" for number in range(count)]
    _, share_s = timed(lambda: [cluster.share(name, table) for name in names])
    sums, sum_s = timed(lambda: {pa.compute.sum(cluster.shared(name)["c7"]).as_py() for name in names})
    assert sums == {values.sum()}
    for name in names:
        cluster.region(name).delete(force=True)
    return {"share": share_s, "sum a column": sum_s}


def main(mib: int) -> list[Row]:
    rows = {name: Row(name, "s", _BOUND) for name in _TIMED} | {_MEMORY: Row(_MEMORY, "GB", _BOUND)}
    out = np.ones(((mib << 20) // _ROW.nbytes, COLUMNS), "f4")
    heading(f"{TIMES * mib} MiB, {ROUNDS} rounds (floor: {TIMES} times {mib} MiB)")
    with lenders(TIMES * mib // 2 + 64) as environment:
        os.environ.update(environment)
        with weft.connect() as cluster:

            def sample(count: int) -> Sample:
                return arrays(cluster, count, out) | tables(cluster, count, TIMES * out.nbytes)

            return in_turn(rows, lambda: sample(TIMES), lambda: sample(1))


if __name__ == "__main__":
    found = main(int(sys.argv[1]) if sys.argv[1:] else 1_024)
    end_run("array-growth.json", {"rows": list(map(asdict, found))}, [row.name for row in found if not row.kept])
