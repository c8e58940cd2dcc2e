"""What the Python jobs share: their size, seeded input, and digests of results.

The first argument of each job is its scale: the share of the full data size.
"""

import hashlib
import os
import sys

import numpy as np
from numpy.typing import ArrayLike, NDArray

THREADS = int(os.environ["OMP_NUM_THREADS"])
RANDOM = np.random.default_rng(53)

Columns = dict[str, NDArray[np.int64]]


def scaled(count: int, least: int = 1_000) -> int:
    return max(least, round(count * float(sys.argv[1])))


def report(name: str, result: ArrayLike) -> None:
    print(name, hashlib.sha256(np.ascontiguousarray(result)).hexdigest())


def visits(count: int, users: int) -> Columns:
    """A fact table: who requested which page in which hour, and the size of the response."""
    return {
        "user": RANDOM.integers(users, size=count),
        "page": RANDOM.integers(40_000, size=count),
        "hour": np.linspace(0, 720, count, endpoint=False, dtype=np.int64),
        "size": RANDOM.integers(200, 150_000, size=count),
    }


def accounts(users: int) -> Columns:
    """The dimension table for `visits`, in random order."""
    return {"user": RANDOM.permutation(users), "country": RANDOM.integers(180, size=users)}
