"""Walks through a region during eviction: `python -m benches.far.walks REGION MIB` prints JSON.

A quarter of the region may be in local memory. One walk reads every word, the other changes it, so that each page comes
and goes. The rates count only what came from the lenders, or went back to them.
"""

import json
import os
import statistics
import sys
import time
from collections.abc import Callable
from functools import partial

import numpy as np

import weft
from benches.far.jobs import Words
from benches.far.region import Sample, measured_in

PAGE_BYTES = 4096
WALKS = 8


def main() -> None:
    name, mib = sys.argv[1:]
    # The compressed tier would hold all of this content, and no page would come from a lender.
    os.environ["WEFT_COMPRESSED_TIER"] = "off"
    print(json.dumps(measured_in(name, int(mib) << 20, 0.25, measure)))


def measure(attachment: weft.Attachment, words: Words) -> Sample:
    words[:] = 1
    read = rate(words.sum, lambda: fetched_bytes(attachment))
    add_one = partial(np.add, words, 1, out=words)
    changed = rate(add_one, lambda: attachment.stats().evicted_pages * PAGE_BYTES)
    assert (words == WALKS + 1).all(), "a change was lost"
    return {"read_gb_per_s": read, "changed_gb_per_s": changed}


def fetched_bytes(attachment: weft.Attachment) -> int:
    return sum(attachment.stats().bytes_by_lender.values())


def rate(walk: Callable[[], object], moved_bytes: Callable[[], int]) -> float:
    """How much moves while the program walks, in GB/s; the median of several walks."""
    rates = []
    for _ in range(WALKS):
        before, started = moved_bytes(), time.perf_counter()
        walk()
        rates.append((moved_bytes() - before) / (time.perf_counter() - started) / 1e9)
    return statistics.median(rates)


if __name__ == "__main__":
    main()
