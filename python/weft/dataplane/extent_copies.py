"""Copies extents from other nodes: for a new replica, and to empty a node that drains.

One part is fetched after the other, as fast as the connection takes them. How many extents are copied at once is
decided in `ledger/core/extent_replica_plan.py`.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from weft._native import Server
from weft.dataplane.endpoint import Advert, Endpoint
from weft.dataplane.peer_transports import PeerTransports
from weft.model.attachment import Mode, Right
from weft.model.errors import Cancelled, StaleGeneration
from weft.model.grant import Grant, grant_key, mint
from weft.model.ids import ClusterId, Generation, RegionId

COPY_PART_BYTES: Final = 4 << 20
"""How much of an extent is copied at a time: enough to hide the round trip, and at most Rust's `FILL_BYTES_MAX`."""
_NEWEST: Final = Generation(2**63 - 1)
"""Newer than every attachment, so that a lender can read an extent that it copies while any attachment is open."""
_GRANT_MS: Final = 3_600_000
"""How long a grant to read an extent lasts. The largest extent takes minutes."""


class ExtentCopies:
    """The copies of extents that one lender makes. `Lender.reserve_copy` comes before `fill`."""

    def __init__(self, server: Server, endpoint: Endpoint, transports: PeerTransports, secret: bytes) -> None:
        self._server = server
        self._endpoint = endpoint
        self._transports = transports
        self._grant_key = grant_key(secret)

    def fill(
        self,
        region_id: str,
        index: int,
        size_bytes: int,
        generation: int,
        node_id: str,
        incarnation: int,
        stopped: Callable[[], bool],
        torn: int = 0,
    ) -> None:
        """Fetch the content of a copy from a node that has it. Pages that a writer stores here meanwhile are kept.

        `torn` is what that node reports for the extent in `torn_extents`. `stopped` is checked between parts and ends
        the copying with Cancelled. Raises connection errors.

        That node may not know yet that a writer has ended, and still have writes that were never flushed. So the copy
        first tells it `generation`, the lowest that the region admits, and the node undoes these writes.
        """
        fence, advert = (
            Advert.of_extent(region_id, index, incarnation, size_bytes, self._reading_grant(region_id, mode, newest))
            for mode, newest in ((Mode.EXCLUSIVE, Generation(generation)), (Mode.READ, _NEWEST))
        )
        buffer = memoryview(bytearray(min(size_bytes, COPY_PART_BYTES)))
        if torn:
            self._server.set_torn(region_id, index, torn)
        with self._transports.connect(node_id) as peer:
            with suppress(StaleGeneration):  # It knows of a newer one.
                peer.read_now(fence, buffer[:1])
            for offset in range(0, size_bytes, COPY_PART_BYTES):
                part = buffer[: min(COPY_PART_BYTES, size_bytes - offset)]
                peer.read_now(advert, part, offset=offset)
                if stopped():
                    raise Cancelled(f"copying extent {index} of {region_id} was cancelled")
                self._server.fill_extent(region_id, index, offset, part)
        self._server.complete_extent(region_id, index)

    def _reading_grant(self, region_id: str, mode: Mode, generation: Generation) -> bytes:
        grant = Grant(
            cluster_id=ClusterId(self._endpoint.cluster_id),
            region_id=RegionId(region_id),
            generation=generation,
            mode=mode,
            rights=Right.READ,
            holder=self._endpoint.name,
            expires_at_ms=int(time.time() * 1000) + _GRANT_MS,
        )
        return mint(grant, self._grant_key)
