"""A layer in memory: the storage API's mock (USE_MOCK_DA=true), and a layer with configurable faults for tests.

It can be slow or down, and can fail before or after it has stored a blob, which a caller cannot tell apart. Everything
is lost when the process ends. It is meant for development, and the log says so when it is configured. Each run has a
new identity, so the coordinator ships its log again from the beginning.
"""

import asyncio
from functools import cached_property
from typing import Final, Protocol

from weft.ledger.availability.layer import (
    LAYER_SCAN_BLOBS_MAX,
    LAYER_SLOW_MS,
    Commitment,
    Cursor,
    Kept,
    LayerHealth,
    Receipt,
    Scan,
    check_size,
    commit_to,
    parse_count,
)
from weft.model.availability import LAYER_BLOB_BYTES_MAX
from weft.model.errors import BlobDamaged, BlobMissing, Closed, LayerFailed, LayerUnknown
from weft.runtime.interfaces import Clock, Random

_LIFE_BYTES: Final = 8


class FaultSource(Protocol):
    """Decides at each call whether a fault occurs."""

    def strikes(self) -> bool:
        """Whether it occurs this time."""


class MemoryLayer:
    """Blobs at heights 1, 2, 3 and so on. The faults may be changed while it is used.

    `latency_ms` delays every request, and with `is_down` all of them fail. `fails_before` makes puts fail before the
    blob is stored, `fails_after` afterwards. With `forgets`, each run has a new identity.
    """

    name: Final = "memory"
    blob_bytes_max: Final = LAYER_BLOB_BYTES_MAX

    def __init__(self, clock: Clock, random: Random, *, forgets: bool = False) -> None:
        self._forgets = forgets
        self._clock = clock
        self._random = random
        self._blobs: list[tuple[Commitment, bytes]] = []
        self._heights: dict[Commitment, int] = {}
        self._closed = False
        self.latency_ms = 0
        self.is_down = False
        self.fails_before: FaultSource | None = None
        self.fails_after: FaultSource | None = None

    @cached_property
    def identity(self) -> str:
        return f"{self.name}:{self._random.draw(_LIFE_BYTES).hex()}" if self._forgets else self.name

    async def put(self, blob: bytes) -> Receipt:
        """Store a blob."""
        commitment = commit_to(blob)
        check_size(blob, self.name, self.blob_bytes_max)
        await self._simulate()
        if self.fails_before is not None and self.fails_before.strikes():
            raise LayerFailed("the memory layer failed as configured", layer=self.name)
        if commitment not in self._heights:
            self._blobs.append((commitment, blob))
            self._heights[commitment] = len(self._blobs)
        if self.fails_after is not None and self.fails_after.strikes():
            raise LayerUnknown(
                "the memory layer failed as configured, after it stored the blob",
                layer=self.name,
                commitment=commitment,
            )
        return Receipt(commitment, self._heights[commitment])

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob, verified."""
        await self._simulate()
        height = self._heights.get(commitment)
        if height is None:
            raise BlobMissing(f"the memory layer has no blob {commitment}", layer=self.name, commitment=commitment)
        blob = self._blobs[height - 1][1]
        if commit_to(blob) != commitment:
            raise BlobDamaged(
                f"blob {commitment} of the memory layer was changed", layer=self.name, commitment=commitment
            )
        return blob

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        """Return blobs in the order of their heights."""
        await self._simulate()
        begin = parse_count(after, self.name)
        end = begin + min(count_max, LAYER_SCAN_BLOBS_MAX)
        stretch = self._blobs[begin:end]
        kept = [
            Kept(commitment, begin + index, blob)
            for index, (commitment, blob) in enumerate(stretch, start=1)
            if commit_to(blob) == commitment
        ]
        whole = {one.commitment for one in kept}
        return Scan(
            kept=kept,
            after=Cursor(str(begin + len(stretch))) if stretch else after,
            is_end=end >= len(self._blobs),
            damaged=[commitment for commitment, _ in stretch if commitment not in whole],
        )

    async def probe(self) -> LayerHealth:
        """Report whether the layer is down, slow or healthy."""
        began_ms = self._clock.monotonic_ms()
        await self._simulate()
        took_ms = self._clock.monotonic_ms() - began_ms
        return LayerHealth.DEGRADED if took_ms > LAYER_SLOW_MS else LayerHealth.HEALTHY

    async def close(self) -> None:
        """Refuse all further requests."""
        self._closed = True

    def damage(self, commitment: Commitment, blob: bytes) -> None:
        """Replace the bytes of a blob, as a disk error may do."""
        self._blobs[self._heights[commitment] - 1] = (commitment, blob)

    async def _simulate(self) -> None:
        """Apply the configured delay and outage to a request."""
        if self._closed:
            raise Closed("the memory layer is closed")
        if self.latency_ms:
            await asyncio.sleep(self.latency_ms / 1_000)
        if self.is_down:
            raise LayerFailed("the memory layer is down, as configured", layer=self.name)
