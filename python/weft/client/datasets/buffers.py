"""Reuses the buffers of sequential reads. `malloc` would return them to the kernel, and fault each page in again."""

import ctypes
import weakref
from collections import deque
from typing import Final

_POOLED_BYTES: Final = 4 << 20
_free: deque[bytearray] = deque(maxlen=12)


def take_buffer(size_bytes: int) -> memoryview:
    """A buffer with any content. It is reused once no view of it is left."""
    if size_bytes != _POOLED_BYTES:
        return memoryview(bytearray(size_bytes))
    try:
        memory = _free.pop()
    except IndexError:
        memory = bytearray(size_bytes)
    owner = (ctypes.c_ubyte * size_bytes).from_buffer(memory)
    weakref.finalize(owner, _free.append, memory).atexit = False
    return memoryview(owner).cast("B")
