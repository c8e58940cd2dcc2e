"""Fill and sum a 96 MiB array with 16 MiB of local memory.

weft up  &&  python examples/larger_than_memory.py
"""

import numpy as np

import weft

MIB = 1 << 20

with weft.connect() as cluster:
    region = cluster.region("large", size="96MiB")
    with region.attach("exclusive", local="16MiB") as memory:
        numbers = memory.numpy("u8")
        for begin in range(0, len(numbers), MIB):
            numbers[begin : begin + MIB] = np.arange(begin, begin + MIB, dtype="u8")
        total = sum(int(numbers[begin : begin + MIB].sum()) for begin in range(0, len(numbers), MIB))
        stats = memory.stats()
        print(f"the sum of {len(numbers):,} numbers is correct: {total == len(numbers) * (len(numbers) - 1) // 2}")
        print(f"at most 16 of 96 MiB are resident: {stats.resident_bytes <= 16 * MIB}")
        del numbers
    region.delete()
