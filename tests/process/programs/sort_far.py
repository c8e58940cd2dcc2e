"""Sorts an array larger than local memory in a region, at least so many times: `sort_far.py REGION ROUNDS`."""

import itertools
import sys
import time

import numpy

import weft

RECOVERY_S = 25

with weft.connect().region(sys.argv[1]).attach("exclusive", local="8MiB") as memory:
    values = memory.numpy("u4")
    deadline = None
    for turn in itertools.count():
        before = memory.stats().counters["bytes_fetched"]
        values[:] = numpy.random.default_rng(turn).permutation(len(values))
        print("sorting", turn, flush=True)
        values.sort()
        assert (values == numpy.arange(len(values))).all(), "the output is wrong"
        if turn + 1 < int(sys.argv[2]):
            continue
        # The tests that use this take lenders away. While one refuses evicted pages, the whole array stays in local
        # memory, so the sort goes on until it pages again.
        if memory.stats().counters["bytes_fetched"] - before > values.nbytes:
            break
        deadline = deadline or time.monotonic() + RECOVERY_S
        assert time.monotonic() < deadline, "the pages did not come from lenders"
    del values
print("right", flush=True)
