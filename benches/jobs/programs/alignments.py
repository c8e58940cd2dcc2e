"""Writes `alignments.sam`: three million unsorted reads of 150 bases."""

import numpy as np
from inputs import scaled

BASES, LENGTH, REFERENCE_BASES, BATCH = np.frombuffer(b"ACGT", "u1"), 150, 100_000_000, 10_000
random = np.random.default_rng(1)
with open("alignments.sam", "wb") as file:  # noqa: PTH123
    file.write(b"@SQ\tSN:chr\tLN:%d\n" % REFERENCE_BASES)
    for first in range(0, scaled(3_000_000), BATCH):
        reads = BASES[random.integers(4, size=(BATCH, LENGTH))]
        qualities = random.integers(53, 74, size=(BATCH, LENGTH), dtype="u1")
        for index, position in enumerate(random.integers(1, REFERENCE_BASES - LENGTH, BATCH)):
            fields = (first + index, position, LENGTH, reads[index].tobytes(), qualities[index].tobytes())
            file.write(b"r%d\t0\tchr\t%d\t60\t%dM\t*\t0\t0\t%b\t%b\n" % fields)
