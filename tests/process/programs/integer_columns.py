"""Fills columns with integers around the limits of their types, and prints "right" if all keep their content."""

import itertools
import zlib

import numpy as np

random, columns = np.random.default_rng(0), []
for size, spread in itertools.product((1, 2, 4, 8), (1, 2, 100, 1 << 15, 1 << 29, 1 << 33)):
    for middle in (0, 1 << 7, 1 << 15, 1 << 31, 1 << 32, 1 << 63):
        # The odd length makes columns end within a page.
        offsets = random.integers(spread, size=400_004 // size + 1) - spread // 2
        column = (offsets.view(np.uint64) + np.uint64(middle)).astype(f"u{size}")
        columns.append((column, zlib.crc32(column)))
print("right" if all(zlib.crc32(column) == checksum for column, checksum in 2 * columns) else "wrong")
