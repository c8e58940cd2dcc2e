"""Batches of events: canonical bytes with a pinned digest, and damaged or foreign bytes that are refused."""

import msgspec
import pytest

from harness.core import CoreHarness, register_node
from weft.model.batch import AUTHENTICATED_FORMAT, Batch, Entry, seal, unseal
from weft.model.digest_encoding import NO_DIGEST, canonical_bytes
from weft.model.errors import JournalDamaged, LaterVersion
from weft.model.events import ClusterFounded
from weft.model.ids import ClusterId, Position, Term

BATCH = Batch(
    cluster_id=ClusterId(bytes(16)),
    term=Term(1),
    publisher="p",
    position=Position(1),
    parent=NO_DIGEST,
    at_ms=5,
    entries=(Entry(sequence=1, cause="r", event=ClusterFounded(name="c", at_ms=5)),),
)


def test_batch_keys_are_sorted() -> None:
    keys = list(msgspec.msgpack.decode(seal(BATCH).body))
    assert keys == ["at_ms", "cluster_id", "entries", "format", "parent", "position", "publisher", "term"]


def test_batch_digest_is_pinned() -> None:
    assert seal(BATCH).digest.hex() == "a31f5e13a945428bc498dfc6191767d51f08005c562b1e546d77509a10100058"


def test_batch_survives_encoding() -> None:
    core = CoreHarness.with_cluster(register_node("a", 4), register_node("b"))
    for sealed in core.log:
        assert unseal(sealed.body, sealed.batch.position) == sealed


def test_batch_at_wrong_position_is_damaged() -> None:
    with pytest.raises(JournalDamaged) as damage:
        unseal(seal(BATCH).body, Position(2))
    assert damage.value.position == 2


def test_bytes_without_batch_are_damaged() -> None:
    with pytest.raises(JournalDamaged):
        unseal(b"\xc1nothing", Position(1))


def test_invalid_utf_8_is_damaged() -> None:
    body = seal(BATCH).body
    at = body.index(b"publisher") + len(b"publisher") + 1
    with pytest.raises(JournalDamaged):
        unseal(body[:at] + b"\xff" + body[at + 1 :], Position(1))


def test_batch_of_later_format_is_refused() -> None:
    later = canonical_bytes(msgspec.structs.replace(BATCH, format=AUTHENTICATED_FORMAT + 1))
    with pytest.raises(LaterVersion, match=f"format {AUTHENTICATED_FORMAT + 1}"):
        unseal(later, Position(1))


def test_events_contain_no_secret() -> None:
    core = CoreHarness.with_cluster(register_node("a", 4))
    assert all(b"secret" not in sealed.body for sealed in core.log)
