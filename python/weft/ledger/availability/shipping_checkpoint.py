"""The shipping checkpoint: how far the primary layer holds the log, stored in a shared journal for the next writer.

Each coordinator records on its own disk how far it has shipped. A coordinator that takes over on another machine lacks
this record, and the archive of the chain's blobs. Chains prune blobs after some days, so a missing blob may have been
pruned or never put. Therefore the writer regularly stores a checkpoint beside the log: up to this batch the primary has
everything.

The checkpoint contains the digest of its last batch, and counts only if the journal has that batch. So it is ignored
after a log was abandoned and continued differently. It also contains the layer's identity, in case the primary was
replaced or its address changed. A checkpoint with only the layer's name is from an older version, and counts for the
configured layer. If it is old, later batches are looked up, as without a checkpoint.
"""

from typing import Final

import msgspec

from weft.ledger.journal import SharedJournal
from weft.model.decoding import UNDECODABLE
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import JournalFailed
from weft.model.ids import Position
from weft.runtime.telemetry import Log

CHECKPOINT_MS: Final = 10_000
"""How often the checkpoint is written. A chain prunes only after days."""


class Checkpoint(msgspec.Struct, frozen=True, kw_only=True):
    """The layer with this identity holds everything up to this batch, given by position and digest."""

    layer: str
    position: Position
    digest: bytes


_decoder: Final = msgspec.msgpack.Decoder(Checkpoint)


class ShippingCheckpoint:
    """Reads and writes the checkpoint for one coordinator."""

    def __init__(self, journal: SharedJournal, layer: str, log: Log) -> None:
        """`layer` is the identity of the primary."""
        self._journal = journal
        self._layer = layer
        self._known_as = (layer, layer.partition(":")[0])
        self._log = log
        self._written = Position(0)

    async def read(self) -> Position:
        """How far the primary holds this log, by the last checkpoint; 0 without one."""
        try:
            checkpoint = _decoder.decode(await self._journal.last_note())
            if checkpoint.layer in self._known_as and await self._digest_at(checkpoint.position) == checkpoint.digest:
                return checkpoint.position
        except UNDECODABLE:
            return Position(0)
        except JournalFailed as error:
            self._log.warning("the shipping checkpoint could not be read", code=error.code, reason=error.message)
        return Position(0)

    async def write(self, position: Position) -> None:
        """Record that the primary holds everything up to a position. After a failure, the next call tries again."""
        if position == self._written or position == 0:
            return
        try:
            digest = await self._digest_at(position)
            if digest is not None:
                checkpoint = Checkpoint(layer=self._layer, position=position, digest=digest)
                await self._journal.note(canonical_bytes(checkpoint))
                self._written = position
        except JournalFailed as error:
            self._log.warning("the shipping checkpoint could not be written", code=error.code, reason=error.message)

    async def _digest_at(self, position: Position) -> bytes | None:
        """The digest of the batch at a position; None if the journal does not include it."""
        if not await self._journal.oldest() <= position <= await self._journal.tail():
            return None
        run = await self._journal.read(Position(position - 1), 1)
        return run[0].digest if run else None
