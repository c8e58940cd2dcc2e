"""Creates anonymous files. Pythons built against an old glibc, such as conda's, lack `os.memfd_create`."""

import ctypes
import os
from typing import Final

_MFD_CLOEXEC: Final = 1
_LIBC: Final = ctypes.CDLL(None, use_errno=True)


def create_memfd(name: str) -> int:
    """Return the descriptor of a new, empty file in memory, which is closed on `exec`. Raises `OSError`."""
    descriptor: int = _LIBC.memfd_create(os.fsencode(name), _MFD_CLOEXEC)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor
