"""Times page faults in a region's window: `python -m benches.fault unpinned|one_cpu ORDER PAGES [inline]` prints JSON.

ORDER is `random`, `in_order`, `backwards`, or `every_K` for every k-th page. With `inline`, faults are served in the
thread that touches the pages.
"""

import json
import os
import random
import sys
import time

import numpy as np

from benches.lender import CLUSTER_ID, INCARNATION, SECRET, congestion, grant, lender
from weft import _native

PAGE_BYTES = 4096
SPREAD_PAGES = 65_536
"""Random pages are spread over this many, because Weft fetches a whole block when many of its pages are touched."""


def main() -> None:
    placement, order, pages = sys.argv[1], sys.argv[2], int(sys.argv[3])
    inline_faults = "inline" in sys.argv[4:]
    window_pages = max(pages, SPREAD_PAGES) if order == "random" else pages
    if placement == "one_cpu":
        os.sched_setaffinity(0, {0})
    stripe_bytes = 2 << 20
    size_bytes = -(-window_pages * PAGE_BYTES // stripe_bytes) * stripe_bytes
    with lender(size_bytes) as (peer, extent):
        host, port = peer.address
        with peer:
            peer.write_now(extent, np.arange(size_bytes // 8, dtype="u8"))
        window = _native.Window.attach_region(
            region="bench",
            size_bytes=size_bytes,
            mode="read",
            bands=[(0, size_bytes // stripe_bytes, [(0, "lender", INCARNATION)])],
            peers=[("lender", host, port, None)],
            grant=grant(),
            cluster_id=CLUSTER_ID,
            secret=SECRET,
            name="bench",
            incarnation=6,
            congestion=congestion(),
            inline_faults=inline_faults,
        )
        memory = memoryview(window)
        print(json.dumps(touch_at_random(memory, pages) if order == "random" else walk(memory, pages, step_of(order))))
        memory.release()
        window.close()


def touch_at_random(memory: memoryview, pages: int) -> dict[str, float]:
    """Touches this many random pages, each once, by one Python index expression each."""
    words = memory.cast("B").cast("Q")
    numbers = random.Random(1).sample(range(len(memory) // PAGE_BYTES), pages)
    took, started_all = [], time.perf_counter_ns()
    for number in numbers:
        index = number * (PAGE_BYTES // 8)
        started = time.perf_counter_ns()
        value = words[index]
        took.append(time.perf_counter_ns() - started)
        assert value == index, "the wrong page came"
    seconds = (time.perf_counter_ns() - started_all) / 1e9
    took.sort()
    return {
        "p50_us": took[pages // 2] / 1e3,
        "p99_us": took[pages * 99 // 100] / 1e3,
        "pages_per_s": pages / seconds,
    }


def step_of(order: str) -> int:
    """The distance from one touched page to the next, in pages."""
    return {"in_order": 1, "backwards": -1}.get(order) or int(order.removeprefix("every_"))


def walk(memory: memoryview, pages: int, step: int) -> dict[str, float]:
    """Reads one word of every `step`-th page in one NumPy call."""
    words = np.frombuffer(memory, dtype="u8")[:: PAGE_BYTES // 8][:pages][::step]
    started = time.perf_counter()
    total = int(words.sum())
    seconds = time.perf_counter() - started
    assert total == PAGE_BYTES // 8 * sum(range(pages)[::step]), "the wrong pages came"
    return {"pages_per_s": len(words) / seconds}


if __name__ == "__main__":
    main()
