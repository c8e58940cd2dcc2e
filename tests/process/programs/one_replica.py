"""Reads a chosen replica of an array."""

import numpy as np

import weft

PART_BYTES = 2 << 20
"""A larger read of a sealed array uses all replicas."""


def read_avoiding(array: weft.Array, lender: str) -> np.ndarray:
    """With two replicas, avoiding each lender in turn reads both."""
    link, step = array._link, max(1, PART_BYTES * len(array) // array.nbytes)
    granted = link.refresh()
    granted.region.silent[:] = [lender]
    link._access = link._native(granted)
    return np.concatenate([array[first : first + step] for first in range(0, len(array), step)])
