"""Divides an array into blocks that fit into local memory."""

from typing import Any

import numpy as np
from numpy.typing import NDArray


def bytes_of(array: NDArray[Any]) -> NDArray[np.uint8]:
    """The bytes of a C-contiguous array, without a copy. Unlike `memoryview`, this works for every dtype."""
    return np.asarray(array).reshape(-1).view(np.uint8)
