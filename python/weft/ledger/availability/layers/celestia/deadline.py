"""One deadline for all requests of an operation."""

import asyncio

from weft.model.errors import LayerFailed
from weft.runtime.interfaces import Clock


class Deadline:
    """A moment on a monotonic clock."""

    def __init__(self, clock: Clock, timeout_ms: int, layer: str) -> None:
        self._clock = clock
        self._timeout_ms = timeout_ms
        self._layer = layer
        self._ends_at_ms = clock.monotonic_ms() + timeout_ms

    @property
    def left_ms(self) -> int:
        """The remaining time; never below zero."""
        return max(0, self._ends_at_ms - self._clock.monotonic_ms())

    def check(self) -> int:
        """The remaining time. Raises `LayerFailed` when there is none."""
        left_ms = self.left_ms
        if left_ms == 0:
            raise LayerFailed(
                f"the {self._layer} layer timed out after {self._timeout_ms} ms; see DA_TIMEOUT_MS",
                layer=self._layer,
            )
        return left_ms

    async def pause(self, pause_ms: int) -> None:
        """Wait, but not beyond the deadline."""
        await asyncio.sleep(min(pause_ms, self.left_ms) / 1_000)
