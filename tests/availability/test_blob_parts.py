"""Batches larger than a layer's blob limit: they are stored in parts and read back as one, or listed as stuck."""

import asyncio
import random
from pathlib import Path

import msgspec
import pytest

from harness.core import CoreHarness, register_node
from tests.availability.lab import KEY, POLICY, Lab
from tests.availability.stages import CelestiaStage, check_health, open_stage
from tests.availability.test_log_assembly import rebuild
from weft.coordinator.limits import Limits
from weft.ledger.availability.blob_parts import (
    CELESTIA_BLOB_BYTES_MIN,
    PARTED_BYTES_MIN,
    PartAssembler,
    find_blob,
    wrap_batch,
)
from weft.ledger.availability.layer import LayerHealth, Receipt, commit_to
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.log_assembly import Target, rebuild_from_layers
from weft.ledger.core.state import state_digest
from weft.ledger.journal.envelope import Kind, unwrap, wrap
from weft.ledger.journal.snapshot_store import Piece
from weft.model.availability import LAYER_BLOB_BYTES_MAX, LayerStanding, Role
from weft.model.batch import SealedBatch, seal
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import BlobTooLarge, JournalDamaged, NoLayer, NotAvailableYet
from weft.model.ids import Position
from weft.testing.celestia import methods

P, S = Role.PRIMARY, Role.SECONDARY
LIMIT_BYTES = 2_000
QUICK = Limits(sweep_ms=3_600_000, available_ms_max=2_000, append_ms_max=1_000)


def core_with_large_batch() -> CoreHarness:
    """Return a log whose third batch is far larger than `LIMIT_BYTES`."""
    core = CoreHarness.with_cluster()
    core.execute(register_node("0"))
    core.execute_batch(*(register_node(f"n{number}") for number in range(40)))
    core.execute(register_node("last"))
    return core


def largest(log: list[SealedBatch]) -> SealedBatch:
    return max(log, key=lambda sealed: len(sealed.body))


CORE = core_with_large_batch()
LARGE = largest(CORE.log)
PARTS = wrap_batch(KEY, LARGE, LIMIT_BYTES)


def test_large_batch_is_split_and_reassembled() -> None:
    assert len(PARTS) > 2
    assert max(len(part) for part in PARTS) <= LIMIT_BYTES
    assert wrap_batch(KEY, LARGE, LIMIT_BYTES) == PARTS, "splitting is not deterministic"
    mixed = PARTS[:]
    random.Random(3).shuffle(mixed)
    assembler = PartAssembler()
    opened = [unwrap(part, (KEY.public,)) for part in mixed]
    assert {(one.kind, one.sequence) for one in opened} == {(Kind.PART, LARGE.batch.position)}
    found = [assembler.add(one) for one in [opened[0], *opened]]
    assert found[:-1] == [None] * len(mixed)
    assert found[-1] == LARGE


def test_small_batch_is_one_envelope() -> None:
    small = CORE.log[0]
    assert wrap_batch(KEY, small, LIMIT_BYTES) == [
        wrap(KEY, small.batch.cluster_id, Kind.BATCH, small.batch.position, small.body)
    ]


def test_parts_of_wrong_batch_are_damage() -> None:
    opened = [unwrap(part, (KEY.public,)) for part in PARTS]
    piece = msgspec.msgpack.decode(opened[0].payload, type=Piece)
    other = canonical_bytes(msgspec.structs.replace(piece, body=bytes(len(piece.body))))
    assembler = PartAssembler()
    for one in opened[1:]:
        assembler.add(one)
    with pytest.raises(JournalDamaged, match=f"position {LARGE.batch.position}"):
        assembler.add(msgspec.structs.replace(opened[0], payload=other))
    for wrong in (b"no piece", canonical_bytes(msgspec.structs.replace(piece, index=piece.count))):
        with pytest.raises(JournalDamaged):
            PartAssembler().add(msgspec.structs.replace(opened[0], payload=wrong))


def test_rebuild_accepts_parts_in_any_order() -> None:
    blobs = [blob for sealed in CORE.log for blob in wrap_batch(KEY, sealed, LIMIT_BYTES)]
    for seed in range(3):
        mixed = blobs[:]
        random.Random(seed).shuffle(mixed)
        target, _ = rebuild(mixed)
        assert state_digest(target.state) == state_digest(CORE.state)
    with pytest.raises(JournalDamaged) as damage:
        rebuild([blob for blob in blobs if blob != PARTS[1]])
    assert damage.value.position == LARGE.batch.position


def test_parts_of_different_sizes_make_one_batch() -> None:
    smaller = wrap_batch(KEY, LARGE, LIMIT_BYTES // 2)
    rest = [blob for sealed in CORE.log if sealed != LARGE for blob in wrap_batch(KEY, sealed, LIMIT_BYTES)]
    target, _ = rebuild([*PARTS[:2], *smaller, *rest])
    assert state_digest(target.state) == state_digest(CORE.state)


def test_mixed_splits_of_equal_count_are_told_apart() -> None:
    other = wrap_batch(KEY, LARGE, LIMIT_BYTES - 40)
    assert len(other) == len(PARTS) > 2
    assert other[:-1] != PARTS[:-1]
    opened = [[unwrap(part, (KEY.public,)) for part in cut] for cut in (PARTS, other)]
    last = len(PARTS) - 1
    for one, two in (opened, opened[::-1]):
        assembler = PartAssembler()
        # All but the last part of one split, then the last part of the other, which seems to complete it.
        for part in two[:last]:
            assert assembler.add(part) is None
        with pytest.raises(JournalDamaged, match="does not belong"):
            assembler.add(one[last])
        assert [assembler.add(part) for part in one[:last]] == [None] * (last - 1) + [LARGE]
        mixed = [part for pair in zip(one, reversed(two), strict=True) for part in pair]
        assembler = PartAssembler()
        assert LARGE in [assembler.add(part) for part in mixed]
    rest = [blob for sealed in CORE.log if sealed != LARGE for blob in wrap_batch(KEY, sealed, LIMIT_BYTES)]
    target, _ = rebuild([*other[:last], PARTS[last], *PARTS[:last], *rest])
    assert state_digest(target.state) == state_digest(CORE.state)


def test_blob_is_found_for_any_split() -> None:
    for blob in (*PARTS, wrap(KEY, LARGE.batch.cluster_id, Kind.BATCH, LARGE.batch.position, LARGE.body)):
        assert find_blob(KEY, LARGE, commit_to(blob), LIMIT_BYTES) == blob
    rival = seal(msgspec.structs.replace(LARGE.batch, at_ms=LARGE.batch.at_ms + 1))
    assert find_blob(KEY, rival, commit_to(PARTS[0]), LIMIT_BYTES) is None


async def write_large_batch(lab: Lab, limit_bytes: int, count: int = 40) -> Position:
    """Write a log with a batch larger than the limit that the layers get afterwards, and return its position."""
    await lab.serve_cluster(POLICY, QUICK)
    for layer in lab.layers.values():
        layer.is_down = True
    await asyncio.gather(*(lab.register(number) for number in range(count)), return_exceptions=True)
    await lab.kill()
    for layer in lab.layers.values():
        layer.is_down, layer.blob_bytes_max = False, limit_bytes  # type: ignore[misc]
    log = list(await lab.journal.read(Position(0), 1_000))
    assert len(largest(log).body) > limit_bytes
    return largest(log).batch.position


async def layers_match_state(lab: Lab, *roles: Role) -> bool:
    """Return whether the log in these layers leads to the coordinator's state."""
    target = Target()
    await rebuild_from_layers([lab.layers[role] for role in roles], (KEY.public,), target, lambda _: None)
    return state_digest(target.state).hex() == lab.digest()


@pytest.mark.lab(roles=[P], on_disk=True)
async def test_large_batch_is_shipped_in_parts(lab: Lab) -> None:
    large = await write_large_batch(lab, LIMIT_BYTES)
    await lab.serve()
    await lab.register(100)
    kinds = [unwrap(blob, [KEY.public]) for _, blob in lab.primary._blobs]
    parts = [one for one in kinds if one.kind is Kind.PART]
    assert len(parts) > 2
    assert {one.sequence for one in parts} == {large}
    assert lab.positions(P) == [position for position in range(1, await lab.journal.tail() + 1) if position != large]
    assert await layers_match_state(lab, P)
    assert (await lab.availability.compare()).details == ()
    kept = lab.kept(P)
    await lab.kill()
    await lab.serve()
    await lab.register(101)
    assert lab.kept(P)[: len(kept)] == kept
    assert len(lab.kept(P)) == len(kept) + 2, "more was shipped than the new term and the write"


@pytest.mark.lab(roles=[P, S], on_disk=True)
async def test_parts_on_fallback_are_reconciled(lab: Lab) -> None:
    large = await write_large_batch(lab, LIMIT_BYTES)
    lab.primary.is_down = True
    await lab.serve()
    await lab.availability.state.until(lambda now: now.unshipped == 0)
    (listed,) = await lab.availability.pending(large - 1, 1)
    assert listed.size_bytes > 2 * LIMIT_BYTES
    await lab.recover()
    await lab.register(100)
    assert await layers_match_state(lab, P)
    assert (await lab.availability.compare()).details == ()


@pytest.mark.lab(roles=[P, S], on_disk=True)
async def test_whole_batch_on_fallback_is_reconciled_in_parts(lab: Lab) -> None:
    await lab.serve_cluster(POLICY)
    await lab.fail_over()
    await asyncio.gather(*(lab.register(number) for number in range(40)))
    lab.primary.is_down, lab.primary.blob_bytes_max = False, LIMIT_BYTES  # type: ignore[misc]
    await lab.availability.state.until(lambda now: now.standing is LayerStanding.HEALTHY)
    assert (lab.availability.state.now.pending, lab.availability.state.now.stuck) == (0, 0)
    assert await layers_match_state(lab, P)


@pytest.mark.lab(roles=[P], on_disk=True)
async def test_batch_no_layer_accepts_stops_writes(lab: Lab) -> None:
    large = await write_large_batch(lab, PARTED_BYTES_MIN - 1)
    await lab.serve()
    with pytest.raises((NoLayer, NotAvailableYet)):
        await lab.register(100)
    assert lab.positions(P) == list(range(1, large)), "a layer never has a gap"
    assert "at most" in lab.log.getvalue()
    lab.primary.blob_bytes_max = 2**20  # type: ignore[misc]
    await lab.register(102)
    assert await layers_match_state(lab, P)


@pytest.mark.lab(roles=[P], on_disk=True)
async def test_comparison_accepts_any_split(lab: Lab) -> None:
    await write_large_batch(lab, CELESTIA_BLOB_BYTES_MIN, count=600)
    await lab.serve()
    await lab.register(1_000)
    # As after a restart: the limit is assumed to be larger until the layer refuses a blob.
    lab.primary.blob_bytes_max = LAYER_BLOB_BYTES_MAX  # type: ignore[misc]
    report = await lab.availability.compare()
    assert (report.details, report.verified) == ((), await lab.journal.tail())
    part = next(blob for blob in lab.primary._blobs if unwrap(blob[1], [KEY.public]).kind is Kind.PART)
    lab.primary.damage(part[0], b"something else")
    assert (await lab.availability.compare()).details != ()


async def test_node_with_smaller_limit_stays_healthy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    limit_bytes = 300_000
    monkeypatch.setattr(methods, "TRANSACTION_BYTES_MAX", limit_bytes)
    async with open_stage("celestia", tmp_path) as stage:
        assert isinstance(stage, CelestiaStage)
        # The last puts wait for up to seven transactions, whose commitments this process computes on both sides.
        stage.layer._timeout_ms = 30_000
        with pytest.raises(BlobTooLarge):
            await stage.layer.put(bytes(2 * limit_bytes))
        assert limit_bytes < stage.layer.blob_bytes_max < 2 * limit_bytes
        with pytest.raises(BlobTooLarge):
            await stage.layer.put(bytes(stage.layer.blob_bytes_max - 1_000))
        assert stage.layer.blob_bytes_max <= limit_bytes
        assert await check_health(stage.layer) is not LayerHealth.UNAVAILABLE
        # Blobs put together share a transaction, which may be too large although no blob is.
        blobs = [bytes([number]) * 100_000 for number in range(8)]
        receipts = await asyncio.gather(*(stage.layer.put(blob) for blob in blobs))
        assert [await stage.layer.get(receipt.commitment) for receipt in receipts] == blobs


@pytest.mark.lab(roles=[P], on_disk=True)
async def test_batch_is_split_again_after_refusal(lab: Lab) -> None:
    class OptimisticLayer(MemoryLayer):
        """Accepts less than its limit says, until it has refused a blob."""

        async def put(self, blob: bytes) -> Receipt:
            if len(blob) > LIMIT_BYTES:
                self.blob_bytes_max = len(blob) // 2  # type: ignore[misc]
                raise BlobTooLarge("over size limit", layer=self.name, size_bytes=len(blob))
            return await super().put(blob)

    large = await write_large_batch(lab, LIMIT_BYTES)
    lab.primary.blob_bytes_max = 10**6  # type: ignore[misc]
    lab.primary.__class__ = OptimisticLayer
    await lab.serve()
    await lab.register(100)
    held = {unwrap(blob, [KEY.public]).sequence for _, blob in lab.primary._blobs}
    assert large in held
    assert lab.availability.state.now.stuck == 0
    assert await layers_match_state(lab, P)


@pytest.mark.lab(roles=[P], on_disk=True)
async def test_batch_is_split_again_into_as_many_parts(lab: Lab) -> None:
    accepted_bytes = 0

    class OptimisticLayer(MemoryLayer):
        """Accepts slightly less than its limit says."""

        async def put(self, blob: bytes) -> Receipt:
            if len(blob) > accepted_bytes:
                self.blob_bytes_max = accepted_bytes  # type: ignore[misc]
                raise BlobTooLarge("over size limit", layer=self.name, size_bytes=len(blob))
            return await super().put(blob)

    large = await write_large_batch(lab, LIMIT_BYTES)
    (sealed,) = await lab.journal.read(Position(large - 1), 1)
    for limit_bytes in range(LIMIT_BYTES, 2 * LIMIT_BYTES):
        parts = wrap_batch(KEY, sealed, limit_bytes)
        accepted_bytes = max(len(part) for part in parts) - 1
        if len(parts) == len(wrap_batch(KEY, sealed, accepted_bytes)):
            break
    lab.primary.blob_bytes_max = limit_bytes  # type: ignore[misc]
    lab.primary.__class__ = OptimisticLayer
    await lab.serve()
    await lab.register(100)
    assert lab.availability.state.now.stuck == 0
    assert await layers_match_state(lab, P)
