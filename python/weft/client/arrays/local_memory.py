"""Allocates local results, and refuses those that would get the process OOM-killed."""

import math
import os
import re
from importlib import import_module
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.dataplane import measure_memory
from weft.model.errors import ArrayTooLarge
from weft.model.sizes import format_size

_CHECKED_BYTES_MIN: Final = 64 << 20
"""Measuring the available memory would slow smaller reads down."""


def local_array(shape: tuple[int, ...], dtype: np.dtype[Any], name: str) -> NDArray[Any]:
    """An uninitialized result for the array `name`. Raises ArrayTooLarge if it exceeds the free memory and swap."""
    size_bytes = math.prod(shape) * dtype.itemsize
    if size_bytes < _CHECKED_BYTES_MIN:
        return np.empty(shape, dtype)
    available_bytes = measure_memory().available_bytes
    if size_bytes > available_bytes + _free_swap_bytes() and not _is_paged():
        raise ArrayTooLarge(
            f"this result from array {name!r} needs {format_size(size_bytes)} of local memory, and only "
            f"{format_size(available_bytes)} is available; index it in parts, or seal it and page it in with x.map()",
            wanted_bytes=size_bytes,
            free_bytes=available_bytes,
        )
    return np.empty(shape, dtype)


def _free_swap_bytes() -> int:
    found = re.search(r"^SwapFree: +(\d+)", Path("/proc/meminfo").read_text(), re.MULTILINE)
    return int(found[1]) << 10 if found else 0


def _is_paged() -> bool:
    """Whether new arrays may exceed local memory: under `weft run`, and inside `Attachment.arrays`."""
    multiarray = import_module("numpy.core.multiarray" if np.__version__.startswith("1.") else "numpy._core.multiarray")
    return "WEFT_RUN" in os.environ or multiarray.get_handler_name() != "default_allocator"
