"""Tells the user that a job waits for unreachable memory, and decides when a signal kills it.

A thread that waits for a page runs its signal handler at best, and then waits again. So Ctrl-C alone would not end a
program that handles it, such as Python.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

OUTAGE_TIMEOUT_S: Final = 600
"""The default of --outage-timeout: a large switch takes several minutes to reboot."""
_REPORTED_S: Final = 2.0
"""A shorter outage is not reported."""
_STALLED_S: Final = 6.0
"""After a shorter stall, the job may have turned to a replica or to its disk."""
_QUIET_S: Final = 10.0
"""An outage is over when nothing has failed for this long, as in `rust/sys/src/outage.rs`."""
_UNNOTICED_S: Final = 5.0
"""A job may wait this long before an outage is first noted."""
_EXITING_S: Final = 1.0
"""How long a program has to exit by itself after a signal."""


class OutageNotice:
    """The outages of one job. Times are in seconds, from any monotonic clock. Threads may share it."""

    def __init__(self, timeout_s: float, say: Callable[[str], None], kill: Callable[[], None]) -> None:
        self.timeout_s = timeout_s
        self._say, self._kill = say, kill
        self._lock = threading.Lock()
        self._began_s: float | None = None
        self._last_s = float("-inf")
        self._signalled_s = float("inf")
        self._is_reported = False

    def note(self, at_s: float, stalled_s: float = float("inf")) -> None:
        """Note that a request has waited in vain for a lender or the coordinator, and the job's stall, if known."""
        with self._lock:
            if not self.timeout_s or at_s <= self._last_s:
                return
            self._began_s, self._last_s = at_s if self._began_s is None else self._began_s, at_s
            is_waiting = stalled_s >= min(_STALLED_S, self.timeout_s)
            if not self._is_reported and is_waiting and at_s - self._began_s >= _REPORTED_S:
                self._is_reported = True
                self._report(
                    f"remote memory is unreachable; the job waits for up to {self.timeout_s:g} s (--outage-timeout), "
                    "and Ctrl-C kills it. `weft status` shows which machines are down"
                )
            if self._is_reported and self._began_s - _UNNOTICED_S <= self._signalled_s <= at_s - _EXITING_S:
                self._signalled_s = float("inf")
                self._report("killing the job, because it cannot exit while its memory is unreachable")
                self._kill()

    def note_signal(self, now_s: float) -> None:
        """Note that the job was told to exit. It is killed if it still waits a moment later."""
        if not 0 <= now_s - self._signalled_s < _UNNOTICED_S:  # Repeated signals do not postpone it.
            self._signalled_s = now_s

    def check(self, now_s: float) -> None:
        """Report the end of an outage."""
        with self._lock:
            if self._began_s is None or self.age_s(now_s) <= _QUIET_S:
                return
            if self._is_reported:
                self._report(
                    f"the job no longer waits for unreachable memory, after {self._last_s - self._began_s:.0f} s"
                )
            self._began_s, self._signalled_s, self._is_reported = None, float("inf"), False

    def age_s(self, now_s: float) -> float:
        """How long ago the job has last waited in vain."""
        return now_s - self._last_s

    def _report(self, line: str) -> None:
        with suppress(OSError):  # The outage may have closed the user's terminal too.
            self._say(f"weft: {line}")
