"""A simulation: heat spreads through a block of 400 slices with uneven conductivity, for eight steps."""

import numpy as np
from inputs import RANDOM, report, scaled

shape = (scaled(400, 4), 400, 400)
now, conductivity = RANDOM.random(shape), RANDOM.uniform(0.05, 0.15, shape)
then = now.copy()
for _ in range(8):
    for level in range(1, len(now) - 1):
        plane, inner = now[level], np.s_[1:-1, 1:-1]
        around = plane[:-2, 1:-1] + plane[2:, 1:-1] + plane[1:-1, :-2] + plane[1:-1, 2:]
        around += now[level - 1][inner] + now[level + 1][inner]
        then[level][inner] = plane[inner] + conductivity[level][inner] * (around - 6 * plane[inner])
    now, then = then, now
report("temperatures", now.mean(axis=(1, 2)))
