"""Retries the requests to a layer, so that no layer needs its own retries.

Only errors after which nothing happened are retried (a temporary `LayerFailed`), after a pause that doubles. An unknown
outcome goes to the caller, which decides whether to put the blob again. Refusals and missing blobs are not retried.
"""

import asyncio
from collections.abc import Awaitable, Callable

from weft.ledger.availability.layer import UNREAD, Commitment, Cursor, Layer, Receipt, Scan
from weft.ledger.availability.wrapped_layer import WrappedLayer
from weft.model.errors import LayerFailed, LayerUnknown
from weft.runtime.interfaces import Clock


class RetryingLayer(WrappedLayer):
    """A layer whose requests are retried up to `retry_count` times, within `timeout_ms`.

    A probe is not retried, because the monitor counts failures itself.
    """

    def __init__(self, layer: Layer, clock: Clock, *, retry_count: int, retry_delay_ms: int, timeout_ms: int) -> None:
        super().__init__(layer)
        self._clock = clock
        self._retry_count = retry_count
        self._retry_delay_ms = retry_delay_ms
        self._timeout_ms = timeout_ms
        self._retried_count = 0

    @property
    def retried_count(self) -> int:
        """How many requests were retried."""
        return self._retried_count

    async def put(self, blob: bytes) -> Receipt:
        """Store a blob."""
        return await self._try(lambda: self._layer.put(blob))

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob, verified."""
        return await self._try(lambda: self._layer.get(commitment))

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        """Return the blobs after a cursor."""
        return await self._try(lambda: self._layer.scan(after, count_max))

    async def _try[T](self, verb: Callable[[], Awaitable[T]]) -> T:
        ends_at_ms = self._clock.monotonic_ms() + self._timeout_ms
        delay_ms = self._retry_delay_ms
        for left in reversed(range(self._retry_count + 1)):
            try:
                return await verb()
            except LayerUnknown:
                raise
            except LayerFailed as error:
                is_late = self._clock.monotonic_ms() + delay_ms >= ends_at_ms
                # A layer that reads some blocks at each call needs many calls; callers that can wait repeat it.
                is_unread = error.facts.get("reason") == UNREAD
                if not error.temporary or left == 0 or is_late or is_unread:
                    raise
            self._retried_count += 1
            await asyncio.sleep(delay_ms / 1_000)
            delay_ms *= 2
        raise AssertionError("the last attempt returns or raises")
