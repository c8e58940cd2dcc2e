"""FAISS: builds an inverted-file index of 2.5 million vectors, and searches it."""

import faiss
import numpy as np
from inputs import RANDOM, report, scaled
from numpy.typing import NDArray

DIMENSIONS, BATCHES = 128, 25


def vectors(count: int) -> NDArray[np.float32]:
    return RANDOM.random((count, DIMENSIONS), dtype=np.float32)


index = faiss.index_factory(DIMENSIONS, "IVF256,Flat")
index.train(vectors(16_000))
for _ in range(BATCHES):
    index.add(vectors(scaled(2_500_000 // BATCHES)))
index.nprobe = 4
_, neighbours = index.search(vectors(2_000), 10)
report("neighbours", neighbours)
