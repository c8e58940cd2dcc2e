"""Eight threads add to random pages of a region; a second attachment checks every page.

random_writes.py SIZE_MIB LOCAL_MIB WRITES_PER_THREAD
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np

import weft

THREADS, WORDS, BATCH = 8, 512, 600
size_bytes, local_bytes, writes = int(sys.argv[1]) << 20, int(sys.argv[2]) << 20, int(sys.argv[3])
pages = size_bytes // 4096
noise = np.random.default_rng(0).integers(1 << 62, size=WORDS)  # So that pages do not compress.
expected = np.zeros((pages, THREADS), "i8")


def write(table, thread):
    """Returns the most mappings that it saw."""
    random, mappings = np.random.default_rng(thread), 0
    for step in range(writes // BATCH):
        chosen = np.unique(random.integers(pages, size=BATCH))
        random.shuffle(chosen)
        table[chosen, thread] += chosen + 1  # NumPy releases the GIL for over 500 elements.
        expected[chosen, thread] += chosen + 1
        if step % THREADS == thread:
            mappings = max(mappings, Path("/proc/self/maps").read_bytes().count(b"\n"))
    return mappings


with weft.connect() as cluster:
    region = cluster.region("scattered", size=size_bytes)
    with region.attach("exclusive", local=local_bytes) as memory, ThreadPoolExecutor(THREADS) as threads:
        table = memory.numpy("i8", shape=(pages, WORDS))
        table[:] = noise
        evicted_before = memory.stats().evicted_pages
        mappings = max(threads.map(write, [table] * THREADS, range(THREADS)))
        assert mappings < 0.6 * int(Path("/proc/sys/vm/max_map_count").read_text()), mappings
        assert memory.stats().evicted_pages - evicted_before > min(pages, THREADS * writes) // 4
        assert memory.stats().resident_bytes < 1.1 * local_bytes + (4 << 20)
        del table
    with region.attach("exclusive", local=local_bytes) as memory:
        for first in range(0, pages, 256):
            rows = memory.numpy("i8", shape=(256, WORDS), offset=first * 4096) - noise
            assert np.array_equal(rows[:, :THREADS], expected[first : first + 256]), first
            assert not rows[:, THREADS:].any(), first
    region.delete()
print("correct", mappings)
