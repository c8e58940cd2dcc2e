"""Keeps a process in memory that moves the pages of others: it must never wait for what it moves."""

import contextlib
import ctypes
from pathlib import Path
from typing import Final

# <sys/mman.h>, <linux/prctl.h>
_LOCK_CURRENT, _LOCK_FUTURE, _LOCK_WHEN_TOUCHED = 1, 2, 4
_SET_IO_FLUSHER: Final = 57
_NEVER_KILLED: Final = "-1000"


def write_pages_out() -> bool:
    """Tell the kernel that this process writes pages out, so that its own allocations never wait for that.

    Holds for this thread and for those that it starts from now on, and for child processes. Returns False if the
    kernel refuses, which it does without CAP_SYS_RESOURCE.
    """
    return bool(ctypes.CDLL(None).prctl(_SET_IO_FLUSHER, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0)


def stay_in_memory() -> None:
    """Lock this process's pages when they are touched, and exempt it from the kernel's choice when memory runs out.

    Where that is not allowed, it works as long as the machine has memory.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    libc.mlockall(_LOCK_CURRENT | _LOCK_FUTURE | _LOCK_WHEN_TOUCHED)
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text(_NEVER_KILLED)
