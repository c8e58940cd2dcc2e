"""Prints the time to read one row of an array, and a batch of 256 random ones."""

import json
import statistics
import timeit

import numpy as np

import weft

if __name__ == "__main__":
    x = weft.connect().array("rows", (200_000, 64), "f4", replicas=2, temporary=True)
    rng = np.random.default_rng(1)
    rows = rng.integers(len(x), size=256)
    x[rows] = values = np.repeat(rows[:, None], 64, axis=1)
    assert np.array_equal(x[rows], values)
    calls = {"row_ms": lambda: x[rows[0]], "batch_ms": lambda: x[rows]}
    times = {name: 1_000 * statistics.median(timeit.repeat(call, number=1, repeat=50)) for name, call in calls.items()}
    x.delete()
    print(json.dumps(times))
