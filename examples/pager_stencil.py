"""Solve the heat equation on several nodes, on one NumPy array that all of them share.

    weft up  &&  python examples/pager_stencil.py       # two nodes on this machine
    python examples/pager_stencil.py NODE NODES         # one of several nodes, each on its own machine

Each node updates a band of rows. Only the rows between two bands travel, and no code sends them.
"""

import hashlib
import mmap
import multiprocessing
import sys
import time

import numpy as np

import weft

PAGE = 4096
SHAPE, STEPS = (512, 512), 20  # A row is a page, so no two nodes write to the same one.


def size_of(nodes: int, shape: tuple[int, int]) -> int:
    """A page for each node's step counter, and two grids."""
    return nodes * PAGE + 2 * shape[0] * shape[1] * 8


def wait_for_all(memory: mmap.mmap, node: int, nodes: int) -> None:
    """A barrier. It polls, because a futex cannot wake a thread on another machine."""
    counters = np.ndarray(nodes, "i8", memory, strides=PAGE)
    counters[node] += 1
    began = time.monotonic()
    while min(counters) < counters[node]:
        if (waited := time.monotonic() - began) > 120:
            raise TimeoutError(f"a node has not arrived; their steps are {counters}")
        time.sleep(waited / 20)


def solve(memory: mmap.mmap, node: int, nodes: int, shape: tuple[int, int], steps: int) -> np.ndarray:
    """Take Jacobi steps from a fixed pattern, and return the whole grid."""
    old, new = np.ndarray((2, *shape), "f8", memory, offset=nodes * PAGE)
    first, end = (1 + (shape[0] - 2) * part // nodes for part in (node, node + 1))
    old[first:end] = np.add.outer(np.arange(first, end) * 31, np.arange(shape[1]) * 17) % 101
    for _ in range(steps):
        wait_for_all(memory, node, nodes)
        band = new[first:end, 1:-1]
        np.add(old[first - 1 : end - 1, 1:-1], old[first + 1 : end + 1, 1:-1], out=band)
        band += old[first:end, :-2]
        band += old[first:end, 2:]
        band *= 0.25
        old, new = new, old
    wait_for_all(memory, node, nodes)
    return old


def run(node: int, nodes: int) -> None:
    """One node. The first prints a hash of the result, which does not depend on the number of nodes."""
    memory = mmap.mmap(-1, size_of(nodes, SHAPE))
    with weft.start_pager(memory, len(memory), node, nodes, name="stencil") as pager:
        grid = solve(memory, node, nodes, SHAPE, STEPS)
        if node == 0:
            print(f"{STEPS} steps on {nodes} nodes took {pager.stats().remote_faults} remote faults on node 0")
            print("result:", hashlib.sha256(grid).hexdigest()[:16])


if __name__ == "__main__" and len(sys.argv) == 3:
    run(int(sys.argv[1]), int(sys.argv[2]))
elif __name__ == "__main__":
    other = multiprocessing.get_context("spawn").Process(target=run, args=(1, 2))
    other.start()
    run(0, 2)
    other.join()
    sys.exit(other.exitcode)
