"""Envelopes: signed wrappers for blobs that are stored where others can write too. They name the cluster and the blob's
place in the order.

    0  "WEV1" | 4 u8 kind | 5 three zero bytes | 8 cluster id, 16 | 24 u64 sequence | 32 public key, 32
    64 u32 length of the payload | 68 payload | Ed25519 signature of all before, in the publisher's domain, 64

All integers are little-endian. The same key, sequence and payload always give the same bytes, so a blob that is put
twice has one commitment. Only the sequence determines the order, not the order of storage. It is the position of a
batch, of a part's batch or of a snapshot, and 0 for a blob without an order.

If someone posts one of our envelopes again, it is the same blob, and readers identify blobs by their commitment.
Anything that only looks like ours raises `BlobForeign`; the reader counts it and continues.
"""

import struct
from collections.abc import Container
from enum import Enum
from typing import Final

import msgspec

from weft.model.errors import BadSignature, BlobForeign
from weft.model.ids import CLUSTER_ID_BYTES, ClusterId
from weft.model.signing_keys import SIGNATURE_BYTES, Domain, PublicKey, SigningKey, verify

MAGIC: Final = b"WEV1"
NO_CLUSTER: Final = ClusterId(bytes(CLUSTER_ID_BYTES))
"""The cluster id in envelopes written before the first event of a log has set it."""
_HEAD: Final = struct.Struct("<4sB3s16sQ32sI")
OVERHEAD_BYTES: Final = _HEAD.size + SIGNATURE_BYTES
"""The size of an envelope without its payload."""
SEQUENCE_MAX: Final = 2**64 - 1


class Kind(Enum):
    """The type of the payload."""

    BATCH = 1
    SNAPSHOT = 2
    BLOB = 3
    PART = 4
    """A part of a batch that is too large for a layer."""


class Envelope(msgspec.Struct, frozen=True, kw_only=True):
    """The content of an envelope with a valid signature."""

    cluster_id: ClusterId
    kind: Kind
    sequence: int
    publisher: PublicKey
    payload: bytes


def wrap(key: SigningKey, cluster_id: ClusterId, kind: Kind, sequence: int, payload: bytes) -> bytes:
    """Create the signed bytes of an envelope. The key must be a publisher's."""
    assert key.domain is Domain.PUBLISHER, "only publishers sign envelopes"
    assert 0 <= sequence <= SEQUENCE_MAX, "a sequence has 64 bits"
    head = _HEAD.pack(MAGIC, kind.value, bytes(3), cluster_id, sequence, key.public, len(payload))
    body = head + payload
    return body + key.sign(body)


def unwrap(sealed: bytes, public_keys: Container[PublicKey], cluster_id: ClusterId | None = None) -> Envelope:
    """Open an envelope signed by one of these publishers, optionally only for this cluster.

    Raises `BlobForeign` for everything else. The cheap format checks come first, but nothing is used before the
    signature was verified.
    """
    if len(sealed) < OVERHEAD_BYTES or not sealed.startswith(MAGIC):
        raise BlobForeign("the blob is not a Weft envelope", reason="format")
    _, kind, zero, cluster, sequence, publisher, payload_bytes = _HEAD.unpack_from(sealed)
    if zero != bytes(3) or len(sealed) != OVERHEAD_BYTES + payload_bytes or not 1 <= kind <= len(Kind):
        raise BlobForeign("the blob is an envelope of an unknown format", reason="format")
    if publisher not in public_keys:
        raise BlobForeign(
            f"the blob was published by {publisher.hex()}, which is not this cluster",
            reason="key",
            publisher=publisher.hex(),
        )
    try:
        verify(PublicKey(publisher), Domain.PUBLISHER, sealed[:-SIGNATURE_BYTES], sealed[-SIGNATURE_BYTES:])
    except BadSignature as error:
        raise BlobForeign(
            "the blob names this cluster's publisher, but its signature is invalid", reason="signature"
        ) from error
    if cluster_id is not None and cluster != cluster_id:
        raise BlobForeign(f"the blob was published for cluster {cluster.hex()}", reason="cluster")
    return Envelope(
        cluster_id=ClusterId(cluster),
        kind=Kind(kind),
        sequence=sequence,
        publisher=PublicKey(publisher),
        payload=sealed[_HEAD.size : -SIGNATURE_BYTES],
    )


class Publisher:
    """Wraps blobs for storage where others can write too, and unwraps them.

    Envelopes of the log (batches and snapshots) are stored as they are. Everything else gets an envelope of kind BLOB,
    also when it is one itself, so that unwrapping always returns the original.
    """

    def __init__(self, key: SigningKey, cluster_id: ClusterId = NO_CLUSTER) -> None:
        self._key = key
        self._keys = key.lineage
        self.cluster_id = cluster_id

    @property
    def public(self) -> PublicKey:
        """The publisher's key. It identifies the cluster on a machine that has lost the cluster's id with its disk."""
        return self._key.public

    def outer(self, blob: bytes) -> bytes:
        """The bytes to store for a blob."""
        try:
            if unwrap(blob, self._keys).kind is not Kind.BLOB:
                return blob
        except BlobForeign:
            pass
        return wrap(self._key, self.cluster_id, Kind.BLOB, 0, blob)

    def inner(self, sealed: bytes) -> bytes:
        """The blob from its stored bytes. Raises `BlobForeign`."""
        envelope = unwrap(sealed, self._keys)
        return envelope.payload if envelope.kind is Kind.BLOB else sealed
