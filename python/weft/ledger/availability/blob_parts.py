"""Converts a batch to blobs: one envelope, or several parts if one would be too large for a layer.

A log may contain batches that are too large for every layer, because they were written without layers or with a higher
limit. Such a batch is split into parts. Each part has its own signed envelope with the batch's position, the digest of
the whole, the number of parts and its own number. A batch is used only when all parts are there and the digest matches,
so a rebuild treats it like any other.

If a layer turns out to accept less than before, the batch is split into smaller parts, and parts of both sizes may be
stored. Each size is complete by itself and gives the same batch. Two sizes may result in the same number of parts. So
parts are combined with others of the same length, and the last part with whichever gives the right digest.
"""

from collections.abc import Callable, Iterator
from typing import Final

from weft.ledger.availability.layer import commit_to
from weft.ledger.journal.envelope import OVERHEAD_BYTES, Envelope, Kind, wrap
from weft.ledger.journal.snapshot_store import Piece, read_piece, wrap_pieces
from weft.model.availability import LAYER_BLOB_BYTES_MAX
from weft.model.batch import SealedBatch, unseal
from weft.model.constants import KIB, MIB
from weft.model.digest_encoding import Digest, log_digest
from weft.model.errors import JournalDamaged
from weft.model.ids import Position
from weft.model.signing_keys import SigningKey

BATCH_PART_BYTES: Final = MIB
"""The size of the parts of a batch that no layer takes as a whole. It suits Celestia best."""
CELESTIA_BLOB_BYTES_MIN: Final = 64 * KIB
"""A node that takes only smaller blobs cannot be used."""

_PIECE_BYTES: Final = 128
"""Upper bound for a part's digest, numbers and names."""
_SPACE_BYTES_MIN: Final = 512
"""The smallest useful content of a part."""
PARTED_BYTES_MIN: Final = OVERHEAD_BYTES + _PIECE_BYTES + _SPACE_BYTES_MIN
"""The smallest blob limit with which a batch can be split into parts."""


def wrap_batch(key: SigningKey, sealed: SealedBatch, blob_bytes_max: int) -> list[bytes]:
    """Wrap a batch in envelopes of at most this size, or in a larger one if the limit is too small for parts."""
    batch, body = sealed.batch, sealed.body
    if len(body) + OVERHEAD_BYTES <= blob_bytes_max or blob_bytes_max < PARTED_BYTES_MIN:
        return [wrap(key, batch.cluster_id, Kind.BATCH, batch.position, body)]
    space = min(BATCH_PART_BYTES, blob_bytes_max - OVERHEAD_BYTES - _PIECE_BYTES)
    return wrap_pieces(key, batch.cluster_id, Kind.PART, batch.position, body, sealed.digest, space)


def all_splits(key: SigningKey, sealed: SealedBatch, blob_bytes_max: int) -> Iterator[list[bytes]]:
    """The batch as it is sent to layers now, then as it would have been under earlier limits."""
    size_bytes = len(sealed.body) + OVERHEAD_BYTES
    sizes = [blob_bytes_max, size_bytes]
    limit_bytes = LAYER_BLOB_BYTES_MAX
    while limit_bytes >= CELESTIA_BLOB_BYTES_MIN:
        sizes.append(limit_bytes)
        limit_bytes //= 2
    # Every limit that fits the whole batch gives the same envelope.
    for size in dict.fromkeys(min(size, size_bytes) for size in sizes):
        yield wrap_batch(key, sealed, size)


def find_blob(key: SigningKey, sealed: SealedBatch, commitment: str, blob_bytes_max: int) -> bytes | None:
    """The blob of a batch with this commitment, however the batch was split; None if it is not from this batch."""
    for blobs in all_splits(key, sealed, blob_bytes_max):
        for blob in blobs:
            if commit_to(blob) == commitment:
                return blob
    return None


def digest_of_part(envelope: Envelope) -> Digest:
    """The digest of the batch that a part belongs to. Raises `JournalDamaged`."""
    return Digest(_read_piece(envelope).digest)


class PartAssembler:
    """Collects parts until their batch is complete."""

    def __init__(self, is_known: Callable[[Position, Digest], bool] = lambda _, __: False) -> None:
        """`is_known` says whether a batch is already known, so that its parts are ignored."""
        self._is_known = is_known
        self._found: dict[tuple[Position, Digest], dict[int, _PartSet]] = {}

    def add(self, envelope: Envelope) -> SealedBatch | None:
        """Add a part. Returns the batch if it is complete now. Raises `JournalDamaged`."""
        assert envelope.kind is Kind.PART, "only parts are assembled"
        position, piece = Position(envelope.sequence), _read_piece(envelope)
        if not 0 <= piece.index < piece.count:
            raise _damaged(position, f"is number {piece.index} of {piece.count}")
        digest = Digest(piece.digest)
        if self._is_known(position, digest):
            return None
        cuts = self._found.setdefault((position, digest), {}).setdefault(piece.count, _PartSet(piece.count))
        body = cuts.add(piece, digest)
        if body is not None:
            del self._found[(position, digest)]
            return unseal(body, position, digest)
        if cuts.is_exactly_one:
            # The part is kept anyway: it may be from another split, whose other parts are still to come.
            raise _damaged(position, "does not belong to the batch it names")
        return None


class _PartSet:
    """The parts of one batch from all splits with the same number of parts."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._bodies: dict[int, dict[int, bytes]] = {}

    @property
    def is_exactly_one(self) -> bool:
        """Whether there is exactly one complete split: one part each, all but the last of the same size."""
        if len(self._bodies) < self._count or any(len(sizes) > 1 for sizes in self._bodies.values()):
            return False
        return len({size for index, sizes in self._bodies.items() if index < self._count - 1 for size in sizes}) <= 1

    def add(self, piece: Piece, digest: Digest) -> bytes | None:
        """Add a part. Returns the whole if some combination has this digest."""
        self._bodies.setdefault(piece.index, {})[len(piece.body)] = piece.body
        if len(self._bodies) < self._count:
            return None
        last = self._bodies[self._count - 1].values()
        for size_bytes in self._bodies[0]:
            before = [self._bodies[index].get(size_bytes) for index in range(self._count - 1)]
            if None in before:
                continue
            beginning = b"".join(body for body in before if body is not None)
            for body in last:
                whole = beginning + body
                if log_digest(whole) == digest:
                    return whole
        return None


def _read_piece(envelope: Envelope) -> Piece:
    if (piece := read_piece(envelope)) is None:
        raise _damaged(Position(envelope.sequence), "cannot be read")
    return piece


def _damaged(position: Position, what: str) -> JournalDamaged:
    return JournalDamaged(f"a part of the batch at position {position} {what}", position=position)
