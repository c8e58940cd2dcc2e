"""Sorts an array larger than local memory in a region, several times: `sort_far.py REGION ROUNDS`."""

import sys

import numpy

import weft

with weft.connect().region(sys.argv[1]).attach("exclusive", local="8MiB") as memory:
    values = memory.numpy("u4")
    for turn in range(int(sys.argv[2])):
        values[:] = numpy.random.default_rng(turn).permutation(len(values))
        print("sorting", turn, flush=True)
        values.sort()
        assert (values == numpy.arange(len(values))).all(), "the output is wrong"
    # The tests that use this take lenders away, which shows nothing if the compressed tier holds the pages.
    assert memory.stats().counters["bytes_fetched"] > values.nbytes, "the pages did not come from lenders"
    del values
print("right", flush=True)
