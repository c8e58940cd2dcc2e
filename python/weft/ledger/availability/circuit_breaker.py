"""Circuit breaker: marks a layer down after repeated failed writes, even if its health check passes.

A health check cannot detect a wrong token, a disk that only reads, or validators that sign as one. So consecutive
failed puts are counted, and after too many the layer is unavailable until a put succeeds. No other write goes to a
layer that is down, so each check puts the last failed blob again. That is harmless: the blob was meant for this layer,
and its commitment is the same.
"""

import asyncio
import contextlib
from typing import Final

from weft.ledger.availability.layer import Layer, LayerHealth, Receipt
from weft.ledger.availability.wrapped_layer import WrappedLayer
from weft.model.errors import LayerFailed, WeftError

FALLBACK_PUT_FAILURES_MAX: Final = 3
"""After so many failed writes in a row, a fallback layer counts as down, even if its health check passes."""


class CircuitBreaker(WrappedLayer):
    """A layer whose probe also considers the results of earlier puts."""

    def __init__(self, layer: Layer) -> None:
        super().__init__(layer)
        self._failed_count = 0
        self._failed = b""
        self._reason = ""
        self._retry: asyncio.Task[None] | None = None

    async def put(self, blob: bytes) -> Receipt:
        """Store a blob. A blob that is too large does not count as a failure of the layer."""
        try:
            receipt = await self._layer.put(blob)
        except LayerFailed as error:
            if len(blob) <= self.blob_bytes_max:
                self._failed_count += 1
                self._failed, self._reason = blob, error.message
            raise
        self._failed_count, self._failed = 0, b""
        return receipt

    async def probe(self) -> LayerHealth:
        """The layer's own probe; fails after too many failed puts."""
        health = await self._layer.probe()
        if self._failed_count < FALLBACK_PUT_FAILURES_MAX:
            return health
        if self._retry is None or self._retry.done():
            self._retry = asyncio.create_task(self._put_again(self._failed), name=f"trial {self.name}")
        raise LayerFailed(
            f"it responds, but its last {self._failed_count} puts failed: {self._reason}", layer=self.name
        )

    async def close(self) -> None:
        """Close connections."""
        if self._retry is not None:
            self._retry.cancel()
            await asyncio.wait({self._retry})
        await super().close()

    async def _put_again(self, blob: bytes) -> None:
        with contextlib.suppress(WeftError):
            await self.put(blob)
