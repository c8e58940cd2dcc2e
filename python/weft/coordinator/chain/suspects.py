"""Remembers for a while whose proposals this member has rejected."""

from typing import Final

from weft.runtime.interfaces import Clock

_MISTIMED_MS: Final = 15_000
"""Short, because a clock can be corrected."""
_LYING_MS: Final = 600_000


class Suspects:
    """Members by number."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._mistimed_until_ms: dict[int, int] = {}
        self._lying_until_ms: dict[int, int] = {}

    @property
    def mistimed(self) -> frozenset[int]:
        """Those with a block whose time was ahead of this member's clock."""
        return self._current(self._mistimed_until_ms)

    @property
    def lying(self) -> frozenset[int]:
        """Those with a block that broke another rule."""
        return self._current(self._lying_until_ms)

    def add(self, member: int, *, is_mistimed: bool) -> None:
        """Note a rejected proposal."""
        if is_mistimed:
            self._mistimed_until_ms[member] = self._clock.monotonic_ms() + _MISTIMED_MS
        else:
            self._lying_until_ms[member] = self._clock.monotonic_ms() + _LYING_MS

    def _current(self, until_ms: dict[int, int]) -> frozenset[int]:
        return frozenset(member for member, end_ms in until_ms.items() if self._clock.monotonic_ms() < end_ms)
