"""Many small Python objects, read at random. A tenth of them gets nine tenths of the reads."""

import os
import random

SMALLER = int(os.environ.get("WEFT_BENCH_SMALLER", "1"))
COUNT = 400_000 // SMALLER
READS = 600_000 // SMALLER

chance = random.Random(1)
objects = {number: [number, str(number)] for number in range(COUNT)}
total = 0
for _ in range(READS):
    most = COUNT // 10 if chance.random() < 0.9 else COUNT
    total += len(objects[chance.randrange(most)][1])
print(total)
