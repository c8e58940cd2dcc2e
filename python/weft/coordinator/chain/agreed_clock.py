"""The clock by which a member serves nodes and programs. A writer with a slow one would issue expired grants."""

from weft.api.chain import CLOCK_OFF_MS_MAX
from weft.runtime.interfaces import Clock


class AgreedClock:
    """A `Clock` that shows the median of the members' clocks while `own`, the machine's, is far from it."""

    def __init__(self, own: Clock) -> None:
        self.own = own
        self._offset_ms: int | None = None
        """From the monotonic clock to the median, so that a step of the wall clock is noticed at once."""

    @property
    def is_confirmed(self) -> bool:
        """Whether the machine's clock is close to the median that was last seen."""
        return self._offset_ms is not None and self._replacement_ms() is None

    def agree(self, median_ms: int, at_monotonic_ms: int) -> None:
        """Note the median at a moment."""
        self._offset_ms = median_ms - at_monotonic_ms

    def now_ms(self) -> int:
        """As `Clock.now_ms`."""
        return self._replacement_ms() or self.own.now_ms()

    def monotonic_ms(self) -> int:
        """As `Clock.monotonic_ms`."""
        return self.own.monotonic_ms()

    def _replacement_ms(self) -> int | None:
        if self._offset_ms is None:
            return None
        median_ms = self.own.monotonic_ms() + self._offset_ms
        return median_ms if abs(median_ms - self.own.now_ms()) > CLOCK_OFF_MS_MAX else None
