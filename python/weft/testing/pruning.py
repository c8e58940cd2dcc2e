"""A layer that deletes old blobs, as the nodes of a chain do, and survives the coordinators that use it."""

from typing import Final, NamedTuple

from weft.ledger.availability.layer import (
    LAYER_SCAN_BLOBS_MAX,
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
from weft.model.errors import BlobMissing, BlobPruned, LayerFailed
from weft.runtime.interfaces import Clock


class _Stored(NamedTuple):
    height: int
    at_ms: int
    blob: bytes


class PruningLayer:
    """Blobs at heights 1, 2, 3 and so on, each kept for `kept_ms`; 0 keeps them for ever.

    With `is_down`, every request fails.
    """

    blob_bytes_max: Final = LAYER_BLOB_BYTES_MAX

    def __init__(self, clock: Clock, name: str, *, kept_ms: int = 0) -> None:
        self.name = self.identity = name
        self.is_down = False
        self._clock, self._kept_ms = clock, kept_ms
        self._stored: list[_Stored] = []
        self._locations: dict[Commitment, _Stored] = {}
        self._head = 0

    async def put(self, blob: bytes) -> Receipt:
        """Store a blob. One in the older half of what is left is stored once more, as in the Celestia layer."""
        check_size(blob, self.name, self.blob_bytes_max)
        self._answer()
        commitment, now_ms = commit_to(blob), self._clock.monotonic_ms()
        location = self._locations.get(commitment)
        if location is None or (self._kept_ms and now_ms - location.at_ms > self._kept_ms // 2):
            self._head += 1
            location = self._locations[commitment] = _Stored(self._head, now_ms, blob)
            self._stored.append(location)
        return Receipt(commitment, location.height)

    async def get(self, commitment: Commitment) -> bytes:
        """Return a blob, if it is still there."""
        self._answer()
        location = self._locations.get(commitment)
        if location is None:
            raise BlobMissing(f"{self.name} has no blob {commitment}", layer=self.name, commitment=commitment)
        if location.height < self._first():
            raise BlobPruned(f"{self.name} has deleted blob {commitment}", layer=self.name, height=location.height)
        return location.blob

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        """Return the blobs that are left after a cursor."""
        self._answer()
        last, first = parse_count(after, self.name), self._first()
        if after and last + 1 < first:
            raise BlobPruned(f"{self.name} begins at {first}", layer=self.name, height=last, after=str(first - 1))
        found = [one for one in self._stored if one.height > last][: min(count_max, LAYER_SCAN_BLOBS_MAX)]
        kept = [Kept(commit_to(one.blob), one.height, one.blob) for one in found]
        end = found[-1].height if found else max(last, first - 1)
        return Scan(kept, Cursor(str(end)), is_end=end >= self._head)

    async def probe(self) -> LayerHealth:
        """Report whether the layer answers."""
        self._answer()
        return LayerHealth.HEALTHY

    async def close(self) -> None:
        """Do nothing: the layer outlives its users."""

    def _answer(self) -> None:
        if self.is_down:
            raise LayerFailed(f"{self.name} is down, as configured", layer=self.name)

    def _first(self) -> int:
        """Delete what is too old; returns the first height that is left."""
        if self._kept_ms:
            oldest_ms = self._clock.monotonic_ms() - self._kept_ms
            self._stored = [one for one in self._stored if one.at_ms >= oldest_ms]
        return self._stored[0].height if self._stored else self._head + 1
