"""Times the faults of two pagers: `python -m benches.ranges.faults set_owner|first-touch|coherent TIMED` prints JSON.

The other node writes the pages that node TIMED then reads and takes. Node 0 is the manager.
"""

import json
import mmap
import multiprocessing
import os
import random
import sys
import time
from collections.abc import Sequence
from multiprocessing.synchronize import Barrier

import weft

PAGES, WORDS = 65_536, 512
TOUCHED = 4_000
_WAIT_S = 30


def median_us(words: memoryview, pages: Sequence[int], value: int, *, writes: bool) -> float:
    took = []
    for index in (page * WORDS for page in pages):
        started = time.perf_counter_ns()
        if writes:
            words[index] = value
        found = words[index]
        took.append(time.perf_counter_ns() - started)
        assert found == value, "the wrong page came"
    return sorted(took)[len(took) // 2] / 1e3


def run(node: int, mode: str, is_timed: bool, barrier: Barrier) -> None:
    memory = mmap.mmap(-1, PAGES * WORDS * 8, flags=mmap.MAP_PRIVATE)
    words, sample = memoryview(memory).cast("Q"), {}
    # No two are neighbours, so each first write is a claim of its own.
    scattered = random.Random(1).sample(range(0, PAGES - TOUCHED, 2), 3 * TOUCHED)
    read, taken, fresh = (scattered[part::3] for part in range(3))
    if node == 1:
        barrier.wait(_WAIT_S)
    with weft.start_pager(memory, len(memory), node, 2) as pager:
        if node == 0:
            barrier.wait(_WAIT_S)
        barrier.wait(_WAIT_S)
        if not is_timed:
            median_us(words, read + taken, 1, writes=True)
        elif mode == "set_owner":
            pager.learn_peers()
            for page in read:
                pager.set_owner(page, weft.Remote(1 - node))
        barrier.wait(_WAIT_S)
        if is_timed:
            sample["read_us"] = median_us(words, read, 1, writes=False)
            sample["change_us"] = median_us(words, taken, 2, writes=True)
            sample["first_us"] = median_us(words, fresh, 2, writes=True)
            sample["scan_us"] = median_us(words, range(PAGES - TOUCHED, PAGES), 2, writes=True)
            print(json.dumps(sample), flush=True)
        barrier.wait(_WAIT_S)


def main() -> int:
    mode, timed = sys.argv[1], int(sys.argv[2])
    os.environ["WEFT_PAGER_SHARING"] = "off" if mode == "set_owner" else mode
    context = multiprocessing.get_context("fork")
    barrier = context.Barrier(2)
    nodes = [context.Process(target=run, args=(node, mode, node == timed, barrier)) for node in (0, 1)]
    for node in nodes:
        node.start()
    for node in nodes:
        node.join()
    return int(any(node.exitcode for node in nodes))


if __name__ == "__main__":
    sys.exit(main())
