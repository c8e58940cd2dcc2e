"""Finds damaged copies: reads every stored object at a limited rate, round after round.

A damaged copy is removed and reported, and repaired like any other loss. What if a copy cannot be read now, because
this machine is out of some resource? Then nothing is reported, and the next round reads it again.
"""

import hashlib
from bisect import bisect_left
from collections.abc import Awaitable, Callable
from typing import Final

from weft.agent.objects.plan import ReplicaFinding
from weft.agent.objects.service import Pace, Stock
from weft.coordinator_client.interfaces import AsyncClock
from weft.model.constants import MIB
from weft.model.object import ObjectHash

SCRUB_BYTES_PER_S: Final = 16 * MIB
"""How fast a node verifies its objects: a twentieth of a slow disk's rate. A terabyte takes less than a day."""
SCRUB_EVERY_MS: Final = 600_000
"""The pause between two rounds of verification. Without it, a small store would be read all the time."""
_PAUSE_S: Final = 2.0
"""After an object that could not be read, because the next one would fail too."""


class Scrubber:
    """Verifies the objects of one node."""

    def __init__(
        self,
        stock: Stock,
        clock: AsyncClock,
        *,
        verify: Callable[[ObjectHash, Pace], Awaitable[ReplicaFinding | None]],
        found: Callable[[ReplicaFinding], None],
        bytes_per_s: int,
        every_ms: int,
    ) -> None:
        """`verify` returns None for a copy that cannot be read now. `found` is called for each damaged one."""
        self._stock = stock
        self._clock = clock
        self._verify = verify
        self._found = found
        self._bytes_per_s = bytes_per_s
        self._every_s = every_ms / 1_000

    async def run(self) -> None:
        """Verify all stored objects, round after round, until cancelled.

        A round begins at another object after each start. Otherwise a node that restarts often would never verify the
        last ones. The time of the start chooses the object, so that a simulation is repeatable.
        """
        first = hashlib.sha256(str(self._clock.now_s()).encode()).hexdigest()
        while True:
            hashes = sorted(self._stock.hashes())
            start = bisect_left(hashes, first)
            for object_hash in [*hashes[start:], *hashes[:start]]:
                if self._stock.size_of(object_hash) is None:
                    continue
                finding = await self._verify(object_hash, self._pace)
                if finding is None:
                    await self._clock.sleep(_PAUSE_S)
                elif finding.state != "held":
                    self._found(finding)
            await self._clock.sleep(self._every_s)

    async def _pace(self, size_bytes: int) -> None:
        await self._clock.sleep(size_bytes / self._bytes_per_s)
