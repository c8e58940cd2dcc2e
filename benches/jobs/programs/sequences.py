"""Writes the input of minimap2: a random reference of 300 million bases, and 8,000 long reads with 5% errors."""

from pathlib import Path

import numpy as np
from inputs import RANDOM, scaled
from numpy.typing import NDArray

CHROMOSOMES, READ_BASES, ERROR_RATE = 20, 5_000, 0.05


def bases(count: int) -> NDArray[np.uint8]:
    return np.frombuffer(b"ACGT", np.uint8)[RANDOM.integers(4, size=count, dtype=np.uint8)]


with Path("reference.fa").open("w") as reference, Path("reads.fa").open("w") as reads:
    for chromosome in range(CHROMOSOMES):
        sequence = bases(scaled(15_000_000, least=2 * READ_BASES))
        print(f">{chromosome}", sequence.tobytes().decode(), sep="\n", file=reference)
        for start in RANDOM.integers(len(sequence) - READ_BASES, size=scaled(400, least=2)):
            # A quarter of the replaced bases stay what they were.
            is_replaced = RANDOM.random(READ_BASES) < ERROR_RATE * 4 / 3
            read = np.where(is_replaced, bases(READ_BASES), sequence[start : start + READ_BASES])
            print(f">{chromosome}:{start}", read.tobytes().decode(), sep="\n", file=reads)
