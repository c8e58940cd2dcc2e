"""Makes msgspec's first use of a type safe in threads.

msgspec stores a struct's type information on the class before it has filled it in, and runs Python code in between. A
thread that decodes the same struct meanwhile follows a null pointer. Structs are nested in each other, so one lock
covers all types. `tests/house/test_type_info.py` checks that code which programs' threads run uses `prepared`.
"""

import os
import threading
from typing import Final

import msgspec

from weft.config import MachineSettings

_lock: Final = threading.RLock()
"""Reentrant, because a finalizer may call the coordinator at any time."""
_ready: Final[set[object]] = set()


def prepared[T](kind: T) -> T:
    """Return `kind`, after which any thread may decode or convert to it."""
    if kind not in _ready:
        with _lock:
            msgspec.msgpack.Decoder(kind)
            _ready.add(kind)
    return kind


# A child would inherit a half-filled type.
os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)
# `connect` reads it, in a package that cannot import this one.
prepared(MachineSettings)
