"""The machine's own clock and randomness, for clients."""

import random
import time

from weft.api.client.interfaces import Rng


class SyncSystemClock:
    """The machine's clock."""

    def now_s(self) -> float:
        """Seconds of the monotonic clock."""
        return time.monotonic()

    def sleep(self, duration_s: float) -> None:
        """Wait."""
        time.sleep(duration_s)


class AsyncSystemClock:
    """The machine's clock, for asyncio."""

    def now_s(self) -> float:
        """Seconds of the monotonic clock."""
        return time.monotonic()

    async def sleep(self, duration_s: float) -> None:
        """Wait while other tasks run."""
        import asyncio  # Most programs have no event loop, and start sooner without it.

        await asyncio.sleep(duration_s)


def system_rng() -> Rng:
    """The system's randomness, suitable for unique ids."""
    return random.SystemRandom()
