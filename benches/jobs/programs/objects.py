"""Many small Python objects, read at random. A tenth of them gets nine tenths of the reads."""

import random
import sys

SCALE = float(sys.argv[1])
COUNT = int(400_000 * SCALE)
READS = int(600_000 * SCALE)

rng = random.Random(1)
objects = {number: [number, str(number)] for number in range(COUNT)}
total = 0
for _ in range(READS):
    most = COUNT // 10 if rng.random() < 0.9 else COUNT
    total += len(objects[rng.randrange(most)][1])
print(total)
