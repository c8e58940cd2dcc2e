"""Reads an old journal like a layer, so that a rebuild can use its batches.

Its batches are returned in envelopes, as the layers hold them. Nothing can be put there.
"""

from collections.abc import Sequence
from typing import Final

from weft.ledger.availability.layer import (
    LAYER_SCAN_BLOBS_MAX,
    Commitment,
    Cursor,
    Kept,
    LayerHealth,
    Receipt,
    Scan,
    commit_to,
    parse_count,
)
from weft.ledger.journal import Journal
from weft.ledger.journal.envelope import Kind, wrap
from weft.model.availability import LAYER_BLOB_BYTES_MAX
from weft.model.errors import BlobMissing, LayerRefused
from weft.model.ids import Position
from weft.model.signing_keys import SigningKey


class JournalLayer:
    """The batches of a journal, after the envelopes of the snapshot from which it begins."""

    blob_bytes_max: Final = LAYER_BLOB_BYTES_MAX

    def __init__(self, journal: Journal, key: SigningKey, name: str, snapshot: Sequence[bytes] = ()) -> None:
        self.name = self.identity = name
        self._journal, self._key, self._snapshot = journal, key, snapshot
        self._positions: dict[Commitment, Position] = {}

    async def put(self, blob: bytes) -> Receipt:
        """Refuse: this is the past."""
        raise LayerRefused(f"{self.name} is read-only; cannot put {len(blob)} bytes", layer=self.name)

    async def get(self, commitment: Commitment) -> bytes:
        """Return the envelope of a batch that a scan returned before."""
        for envelope in self._snapshot:
            if commit_to(envelope) == commitment:
                return envelope
        if commitment not in self._positions:
            raise BlobMissing(f"{self.name} has no blob {commitment}", layer=self.name, commitment=commitment)
        return (await self._read(Position(self._positions[commitment] - 1), 1))[0].blob

    async def scan(self, after: Cursor, count_max: int) -> Scan:
        """Return the snapshot first, then the batches in order."""
        last = parse_count(after, self.name)
        if not after:
            last = (await self._journal.oldest() or await self._journal.tail() + 1) - 1
            pieces = [Kept(commit_to(envelope), 0, envelope) for envelope in self._snapshot]
            return Scan(pieces, Cursor(str(last)), is_end=False)
        kept = await self._read(Position(last), min(count_max, LAYER_SCAN_BLOBS_MAX))
        return Scan(kept, Cursor(str(kept[-1].height)) if kept else after, is_end=not kept)

    async def probe(self) -> LayerHealth:
        """Say that it answers; puts are refused."""
        return LayerHealth.DEGRADED

    async def close(self) -> None:
        await self._journal.close()

    async def _read(self, after: Position, count_max: int) -> list[Kept]:
        kept: list[Kept] = []
        for sealed in await self._journal.read(after, count_max):
            batch = sealed.batch
            blob = wrap(self._key, batch.cluster_id, Kind.BATCH, batch.position, sealed.body)
            kept.append(Kept(commit_to(blob), batch.position, blob))
            self._positions[kept[-1].commitment] = batch.position
        return kept
