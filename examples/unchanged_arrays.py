"""Code that knows nothing of Weft works on arrays three times as large as the memory that it may use.

weft up  &&  python examples/unchanged_arrays.py
"""

import numpy as np

import weft


def count_visits(visits: int, customers: int) -> int:
    """Ordinary NumPy code: how many customers came more than once."""
    who = np.random.default_rng(7).integers(0, customers, visits)
    who.sort()
    _, times = np.unique(who, return_counts=True)
    return int((times > 1).sum())


with weft.connect() as cluster:
    region = cluster.region("arrays", size="96MiB", temporary=True)
    with region.attach("exclusive", local="16MiB") as memory:
        with memory.arrays():
            regulars = count_visits(visits=3_000_000, customers=1_000_000)
        stats = memory.stats()
    print(f"{regulars:,} customers came more than once")
    print(f"never more than 16 MiB were here: {stats.resident_bytes <= 16 << 20}")
