"""Keeps pyarrow from aborting the process at exit (https://github.com/apache/arrow/issues/34314).

Arrow's threads release Python files and buffers after a read has returned, and need the GIL for it. Python terminates a
thread that is waiting for the GIL when finalization begins, and inside a C++ destructor that aborts the process.
"""

import re
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

_WAIT_S_MAX: Final = 2.0
_PAUSE_S: Final = 0.01
"""A thread that waits for the GIL wakes every 5 ms, so it cannot look idle for this long."""
_ACTIVITY: Final = re.compile(rb"^(?:Name|State|voluntary_ctxt_switches):\t(.*)", re.MULTILINE)


def wait_for_arrow_threads() -> None:
    """Release the GIL until Arrow's threads are idle. Call this at exit; Arrow has no function for it."""
    if "pyarrow" not in sys.modules:
        return
    deadline_s, before = time.monotonic() + _WAIT_S_MAX, None
    while time.monotonic() < deadline_s:
        if (now := _sleep_counts()) is not None and now == before:
            return
        before = now
        time.sleep(_PAUSE_S)


def _sleep_counts() -> dict[Path, bytes] | None:
    """How often each thread of a native library has gone to sleep, or None if one is running or calling Python."""
    own = [one for one in threading.enumerate() if not isinstance(one, threading._DummyThread)]  # noqa: SLF001
    if sys._current_frames().keys() - {one.ident for one in own}:  # noqa: SLF001
        return None
    counts, own_ids = {}, {threading.get_native_id(), *(one.native_id for one in own)}
    for task in Path("/proc/self/task").glob("*"):
        with suppress(OSError, ValueError):  # The thread has exited.
            name, state, count = _ACTIVITY.findall((task / "status").read_bytes())
            if int(task.name) in own_ids or name.startswith(b"weft-"):
                continue
            if state.startswith((b"R", b"D")):
                return None
            counts[task] = count
    return counts
