"""Writes more to a region than fits into local memory, and waits to be killed: `outgrow.py REGION`.

The content compresses, but not enough to stay here. The program prints how many bytes its lenders have got.
"""

import sys

import numpy

import weft

memory = weft.connect().region(sys.argv[1]).attach("exclusive", local="8MiB")
words = memory.numpy("u8")
words[:] = numpy.arange(len(words)) // 4
print("written", memory.stats().counters["bytes_evicted"], flush=True)
sys.stdin.read()
