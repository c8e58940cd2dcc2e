"""Detects that this process was stopped for a while and could not receive heartbeats.

Every quarter of a second it notes the time. Before a node's silence is judged, `check` checks the last note: if it is
older than a timer is ever late, the process was stopped (SIGSTOP, a suspended machine, a paused host), and that time is
subtracted from every silence and every lease. The check must happen right before the judgement and not only in a timer:
after a stop, requests that waited in the sockets may be answered before any timer fires.

It reads the same clock that silences are measured with, so the two cannot disagree about a stop.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log

PULSE_MS: Final = 250
"""How often the coordinator notes the time, to find out later whether it was stopped."""
PULSE_MS_MAX: Final = 5_000
"""A timer that is later than this means that the process was stopped and received no heartbeats."""
assert PULSE_MS < PULSE_MS_MAX, "a timer in time is not late"


class StallDetector:
    """Notifies its listeners of the length of each stop, before any silence is judged."""

    def __init__(self, clock: Clock, late_ms_max: int, log: Log) -> None:
        self._clock = clock
        self._late_ms_max = late_ms_max
        self._log = log
        self._listeners: list[Callable[[int], None]] = []
        self._noted_ms: int | None = None

    def on_stopped(self, listener: Callable[[int], None]) -> None:
        """Call `listener` after each stop, with its length in milliseconds."""
        self._listeners.append(listener)

    def note(self) -> None:
        """Note that the process runs now."""
        self._noted_ms = self._clock.monotonic_ms()

    def check(self) -> None:
        """Check whether the process was stopped since the last note. Does nothing before the first note."""
        if self._noted_ms is None:
            return
        now_ms = self._clock.monotonic_ms()
        late_ms = now_ms - self._noted_ms
        if late_ms <= PULSE_MS + self._late_ms_max:
            return
        # Before the listeners are called, since they may call `check` themselves.
        self._noted_ms = now_ms
        self._log.warning(
            "this process was paused; node timeouts and leases are extended by the pause", late_ms=late_ms
        )
        for listener in self._listeners:
            listener(late_ms)

    async def run(self) -> None:
        """Check and note the time until cancelled."""
        while True:
            await asyncio.sleep(PULSE_MS / 1_000)
            self.check()
            self.note()
