"""Directs the strict plugin of this process."""

import ctypes
from enum import IntEnum
from pathlib import Path


class Action(IntEnum):
    """What happens at the armed step, as in `strict.c`. Those after `STOP` damage a delivery."""

    FAIL = 0
    HANG = 1
    KILL = 2
    STOP = 3
    BEYOND_BOUNCE = 4
    OVERLAP = 5
    TOO_FEW = 6
    TOO_MANY = 7
    OTHER_BYTES = 8


class StrictPlugin:
    def __init__(self, library: Path) -> None:
        self.path = library
        self._library = ctypes.CDLL(str(library))

    def arm(self, skipped_steps: int, action: Action) -> None:
        self._library.strict_arm(skipped_steps, action.value)

    def hold_accepts(self) -> None:
        """Let no `accept` finish."""
        self._library.strict_hold_accepts()

    def hold_steps(self) -> None:
        """Let the steps of all threads hang."""
        self._library.strict_hold_steps()

    def disarm(self) -> bool:
        """End a hang or hold, and return whether the armed step was reached."""
        return bool(self._library.strict_disarm())

    @property
    def has_fired(self) -> bool:
        return bool(self._library.strict_fired())

    @property
    def open_objects(self) -> int:
        """Listeners, connections and registrations."""
        return int(self._library.strict_open_objects())

    @property
    def tests(self) -> int:
        """Calls of `test` so far."""
        return int(self._library.strict_tests())
