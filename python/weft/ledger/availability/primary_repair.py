"""Finds the batches that the primary lacks below its cursor, and puts them there again.

The layer is read without the copies on this machine (`without_archive`), because another machine would have to restore
the log from it. Batches up to a complete snapshot in the layer may be missing, since a chain deletes old blocks.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable

import msgspec

from weft.ledger.availability.catalogue import Catalogue
from weft.ledger.availability.layer import Commitment, Layer, commit_to, puts_at_once, without_archive
from weft.ledger.availability.shipping import Shipping
from weft.ledger.journal.snapshot_store import PieceCount
from weft.model.batch import SealedBatch
from weft.model.digest_encoding import Digest
from weft.model.errors import LayerFailed
from weft.model.ids import Position


class Lacking(msgspec.Struct, frozen=True, kw_only=True):
    """What the primary lacked: batches by position, other blobs by commitment, and why some could not be put again."""

    positions: list[Position] = []
    blobs: list[Commitment] = []
    failures: list[str] = []


class Held:
    """The batches and snapshots that a layer returns undamaged."""

    def __init__(self, catalogue: Catalogue, shipping: Shipping) -> None:
        self.catalogue, self.shipping = catalogue, shipping
        self.snapshots = PieceCount()
        self._digests: set[Digest] = set()

    async def read(self, layer: Layer) -> None:
        """Read the layer. If that raises `LayerFailed`, what was read until then counts."""
        async for entries in self.catalogue.read(layer):
            for entry in entries:
                if entry.is_batch:
                    self._digests.add(entry.digest)
                else:
                    self.snapshots.add(entry.envelope)

    def missing(self, after: Position, until: Position) -> AsyncGenerator[SealedBatch]:
        """The batches of the journal between two positions that were not read."""
        return (sealed async for sealed in self.shipping.between(after, until) if sealed.digest not in self._digests)


async def mend_primary(
    primary: Layer, held: Held, after: Position, until: Position, recall: Callable[[Commitment], Awaitable[bytes]]
) -> Lacking:
    """Put again what the primary lacks between two positions. `recall` finds a blob elsewhere. Raises `LayerFailed`."""
    await held.read(without_archive(primary))
    lacking, damaged, blobs = Lacking(), held.catalogue.damaged, list[bytes]()

    async def put(blob: bytes) -> None:
        try:
            await primary.put(blob)
        except LayerFailed as error:
            lacking.failures.append(error.message)

    async def put_waiting(count_min: int) -> None:
        if len(blobs) >= count_min:
            await asyncio.gather(*map(put, blobs))
            blobs.clear()

    async for sealed in held.missing(max(after, Position(held.snapshots.newest_whole)), until):
        lacking.positions.append(sealed.batch.position)
        for blob in held.shipping.wrap(sealed):
            damaged.pop(commit_to(blob), None)
            blobs.append(blob)
        await put_waiting(puts_at_once(primary))
    for commitment in damaged:
        lacking.blobs.append(commitment)
        try:
            blobs.append(await recall(commitment))
        except LayerFailed as error:
            lacking.failures.append(error.message)
        await put_waiting(puts_at_once(primary))
    await put_waiting(1)
    return lacking
