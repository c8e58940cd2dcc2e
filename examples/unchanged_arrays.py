"""Run unmodified NumPy code on arrays three times larger than its local memory limit.

weft up  &&  python examples/unchanged_arrays.py
"""

import numpy as np

import weft


def count_visits(visits: int, customers: int) -> int:
    """Count repeat customers with ordinary NumPy code."""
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
    print(f"{regulars:,} repeat customers")
    print(f"at most 16 MiB are resident: {stats.resident_bytes <= 16 << 20}")
