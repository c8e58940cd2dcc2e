"""Single faults during eviction: `python -m benches.far.faults REGION MIB` prints JSON.

A quarter of the region may be in local memory. The program fills it, touches random pages that have left, and walks
through them in order.
"""

import json
import os
import random
import statistics
import sys
import time

import weft
from benches.far.jobs import Words
from benches.far.region import Sample, measured_in

PAGE_WORDS = 512
BATCH_PAGES = 64
TOUCHES = 8000
WARM_UP = 2000
"""Touches that do not count: until then, the fill's last pages are still leaving."""


def main() -> None:
    name, mib = sys.argv[1:]
    os.environ["WEFT_COMPRESSED_TIER"] = "off"
    print(json.dumps(measured_in(name, int(mib) << 20, 0.25, measure)))


def measure(_: weft.Attachment, words: Words) -> Sample:
    words[:] = 1
    away = words[: len(words) // 2]
    took = touch_at_random(away)
    started = time.perf_counter_ns()
    away.sum()
    batch = (time.perf_counter_ns() - started) * BATCH_PAGES * PAGE_WORDS / len(away)
    p50, p99 = statistics.median(took), statistics.quantiles(took, n=100)[98]
    return {"p99_us": p99 / 1000, "bound_us": (3 * p50 + batch) / 1000}


def touch_at_random(words: Words) -> list[int]:
    """Reads one word of each of many pages; returns how long each took, in nanoseconds."""
    now, took = time.perf_counter_ns, []
    for page in random.Random(1).sample(range(len(words) // PAGE_WORDS), TOUCHES):
        started = now()
        words[page * PAGE_WORDS]
        took.append(now() - started)
    return took[WARM_UP:]


if __name__ == "__main__":
    main()
