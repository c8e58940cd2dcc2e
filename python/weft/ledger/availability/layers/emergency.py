"""The emergency layer: one server that stores blobs when no other layer takes them (`weft witness emergency`).

Its blobs are on a single disk and are lost with it. Therefore they are copied to the primary as soon as
possible.
"""

from functools import partial
from typing import Final

from weft.ledger.availability.layer import (
    LAYER_MS_MAX,
    LAYER_PROBE_MS_MAX,
    LAYER_SCAN_BLOBS_MAX,
    LAYER_SLOW_MS,
    Commitment,
    Cursor,
    LayerHealth,
    Receipt,
    Scan,
    check_size,
    commit_to,
    parse_count,
)
from weft.ledger.availability.layers.concurrent_fetches import Listed, fetch_listed
from weft.ledger.availability.layers.witness_client import BlobServer
from weft.model.availability import LAYER_BLOB_BYTES_MAX
from weft.runtime.interfaces import Clock, Http


class EmergencyLayer:
    """Blobs on one server, in the order in which it received them."""

    name: Final = "emergency"
    blob_bytes_max: Final = LAYER_BLOB_BYTES_MAX

    def __init__(
        self, http: Http, clock: Clock, url: str, token: str | None, *, timeout_ms: int = LAYER_MS_MAX
    ) -> None:
        self.identity = f"{self.name}:{url}"
        self._server = BlobServer(http, url, token, self.name)
        self._clock = clock
        self._timeout_ms = timeout_ms

    async def put(self, blob: bytes) -> Receipt:
        """Store a blob; it is on the server's disk when this returns."""
        check_size(blob, self.name, self.blob_bytes_max)
        commitment = commit_to(blob)
        put = await self._server.put(commitment, blob, {}, self._timeout_ms)
        return Receipt(commitment, put.height)

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob, verified."""
        return await self._server.get(commitment, self._timeout_ms)

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        """Return blobs in the order of their heights."""
        begin = parse_count(after, self.name)
        page = await self._server.list(begin, min(count_max, LAYER_SCAN_BLOBS_MAX), self._timeout_ms)
        names = [(Commitment(line.commitment), line.height) for line in page.blobs]
        kept, damaged = await fetch_listed([Listed(name, height, partial(self.get, name)) for name, height in names])
        return Scan(kept, Cursor(str(page.next)) if page.next else after, page.is_end, damaged)

    async def probe(self) -> LayerHealth:
        """Check whether the server accepts blobs and answers quickly."""
        began_ms = self._clock.monotonic_ms()
        timeout_ms = min(self._timeout_ms, LAYER_PROBE_MS_MAX)
        health = await self._server.health(timeout_ms)
        # The health request needs no token; listing needs the same one as a put.
        await self._server.list(health.height, 1, timeout_ms)
        took_ms = self._clock.monotonic_ms() - began_ms
        return LayerHealth.DEGRADED if took_ms > LAYER_SLOW_MS else LayerHealth.HEALTHY

    async def close(self) -> None:
        """Do nothing: the creator of the HTTP client closes its connections."""
