"""Envelopes of blobs: their kind, cluster and signature, and the rejection of foreign ones."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weft.ledger.journal.envelope import OVERHEAD_BYTES, Kind, Publisher, unwrap, wrap
from weft.model.errors import BlobForeign
from weft.model.ids import ClusterId
from weft.model.signing_keys import Domain, SigningKey

OURS = SigningKey.from_secret(b"ours", Domain.PUBLISHER)
THEIRS = SigningKey.from_secret(b"theirs", Domain.PUBLISHER)
CLUSTER = ClusterId(b"c" * 16)
SEALED = wrap(OURS, CLUSTER, Kind.BATCH, 7, b"payload")


@given(kind=st.sampled_from(Kind), sequence=st.integers(0, 2**64 - 1), payload=st.binary(max_size=200))
def test_envelope_roundtrip(kind: Kind, sequence: int, payload: bytes) -> None:
    sealed = wrap(OURS, CLUSTER, kind, sequence, payload)
    envelope = unwrap(sealed, [THEIRS.public, OURS.public], CLUSTER)
    assert (envelope.kind, envelope.sequence, envelope.payload) == (kind, sequence, payload)
    assert (envelope.cluster_id, envelope.publisher) == (CLUSTER, OURS.public)
    assert len(sealed) == OVERHEAD_BYTES + len(payload)


def test_wrapping_is_deterministic() -> None:
    assert wrap(OURS, CLUSTER, Kind.BATCH, 7, b"payload") == SEALED


@pytest.mark.parametrize("position", range(len(SEALED)))
def test_any_changed_byte_is_rejected(position: int) -> None:
    changed = bytearray(SEALED)
    changed[position] ^= 1
    with pytest.raises(BlobForeign):
        unwrap(bytes(changed), [OURS.public], CLUSTER)


@pytest.mark.parametrize("length", [0, 1, OVERHEAD_BYTES - 1, len(SEALED) - 1])
def test_truncated_envelope_is_rejected(length: int) -> None:
    with pytest.raises(BlobForeign) as foreign:
        unwrap(SEALED[:length], [OURS.public], CLUSTER)
    assert foreign.value.reason == "format"


def test_envelope_of_other_publisher_is_rejected() -> None:
    with pytest.raises(BlobForeign) as foreign:
        unwrap(wrap(THEIRS, CLUSTER, Kind.BATCH, 7, b"payload"), [OURS.public], CLUSTER)
    assert foreign.value.reason == "key"


def test_forged_publisher_key_is_rejected() -> None:
    forged = bytearray(wrap(THEIRS, CLUSTER, Kind.BATCH, 7, b"payload"))
    forged[32:64] = OURS.public
    with pytest.raises(BlobForeign) as foreign:
        unwrap(bytes(forged), [OURS.public], CLUSTER)
    assert foreign.value.reason == "signature"


def test_envelope_of_other_cluster_is_rejected() -> None:
    with pytest.raises(BlobForeign) as foreign:
        unwrap(SEALED, [OURS.public], ClusterId(b"d" * 16))
    assert foreign.value.reason == "cluster"
    assert unwrap(SEALED, [OURS.public]).cluster_id == CLUSTER, "rejected without a cluster id to compare"


def test_batch_is_published_unchanged() -> None:
    publisher = Publisher(OURS, CLUSTER)
    assert publisher.outer(SEALED) == SEALED
    assert publisher.inner(SEALED) == SEALED


@pytest.mark.parametrize(
    "blob",
    [
        b"",
        b"hello world",
        SEALED[:-1],
        wrap(OURS, CLUSTER, Kind.BLOB, 0, b"x"),
        wrap(THEIRS, CLUSTER, Kind.BATCH, 1, b""),
    ],
)
def test_other_blobs_are_wrapped_for_publishing(blob: bytes) -> None:
    publisher = Publisher(OURS, CLUSTER)
    assert publisher.outer(blob) != blob
    assert publisher.inner(publisher.outer(blob)) == blob


def test_published_blob_of_others_is_rejected() -> None:
    with pytest.raises(BlobForeign):
        Publisher(OURS, CLUSTER).inner(Publisher(THEIRS, CLUSTER).outer(b"hello"))
