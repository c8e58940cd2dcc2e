"""Checks what the step before has written to an array, and writes it anew: `array_step.py STEP`."""

import sys

import numpy as np

import weft

LENGTH = 5 << 20


def assign(target, step):
    target[:] = np.arange(LENGTH) + step
    target[step * 1_001 : LENGTH // 2] = -step
    target[3::1_000] = step
    return target


step, x = int(sys.argv[1]), weft.connect().array("x", LENGTH, "i4", replicas=2)
assert np.array_equal(x[:], assign(np.empty(LENGTH, "i4"), step - 1) if step else np.zeros(LENGTH))
assign(x, step)
print("right")
