"""Times the solver of `examples/pager_stencil.py`: `python -m benches.ranges.stencil ROWS COLUMNS 0|1|local`.

It runs as that node of two, or as two processes on local shared memory. Node 0 prints JSON.
"""

import json
import mmap
import os
import runpy
import sys
import time

import weft
from harness.processes import ROOT

STEPS = 40


def solve(memory: mmap.mmap, node: int, shape: tuple[int, int]) -> None:
    example = runpy.run_path(str(ROOT / "examples" / "pager_stencil.py"))
    example["wait_for_all"](memory, node, 2)
    started = time.perf_counter()
    example["solve"](memory, node, 2, shape, STEPS)
    # The same again, without the first writes.
    halfway = time.perf_counter()
    example["solve"](memory, node, 2, shape, STEPS)
    if node == 0:
        print(json.dumps({"first_s": halfway - started, "again_s": time.perf_counter() - halfway}), flush=True)


def main() -> None:
    shape, node = (int(sys.argv[1]), int(sys.argv[2])), sys.argv[3]
    size_bytes = 2 * mmap.PAGESIZE + 2 * shape[0] * shape[1] * 8
    if node == "local":
        memory = mmap.mmap(-1, size_bytes)
        solve(memory, int(os.fork() == 0), shape)
        return
    memory = mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE)
    with weft.start_pager(memory, size_bytes, int(node), 2, sharing="coherent"):
        solve(memory, int(node), shape)


if __name__ == "__main__":
    main()
