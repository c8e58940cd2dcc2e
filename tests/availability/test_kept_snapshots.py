"""The chain alone always holds enough to restore the log: snapshots reach it in time, and damage on it is mended."""

import base64
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from harness.core import CoreHarness, append_all, register_node
from tests.availability.stages import CelestiaStage
from weft.ledger.availability.layer import Cursor, commit_to, without_archive
from weft.ledger.availability.notes import Notes
from weft.ledger.availability.snapshots import SNAPSHOT_AGE_MS, LayerSnapshots
from weft.ledger.journal import MemoryJournal
from weft.ledger.journal.envelope import Kind, wrap
from weft.model.batch import SealedBatch
from weft.model.errors import BlobMissing
from weft.model.ids import Position
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.closing import closing

KEY = SigningKey.from_secret(b"the cluster of these tests", Domain.PUBLISHER)


@pytest.fixture
async def stage(tmp_path: Path) -> AsyncIterator[CelestiaStage]:
    async with closing(CelestiaStage(tmp_path)) as made:
        await made.open()
        yield made


class ShiftedClock:
    """The time of the log's last batch, and later."""

    def __init__(self, at_ms: int) -> None:
        self.at_ms = at_ms

    def now_ms(self) -> int:
        return self.at_ms

    def monotonic_ms(self) -> int:
        return self.at_ms


def envelopes(sealed: SealedBatch) -> list[bytes]:
    return [wrap(KEY, sealed.batch.cluster_id, Kind.BATCH, sealed.batch.position, sealed.body)]


async def ship_log(stage: CelestiaStage) -> tuple[LayerSnapshots, ShiftedClock, list[bytes]]:
    core = CoreHarness.with_cluster()
    core.execute(register_node("1"))
    journal, blobs = MemoryJournal(), [envelopes(sealed)[0] for sealed in core.log]
    await append_all(journal, core.log)
    for blob in blobs:
        await stage.layer.put(blob)
    clock = ShiftedClock(core.log[-1].batch.at_ms)
    return LayerSnapshots(stage.layer, stage.layer.put, Notes(None), journal, envelopes, clock), clock, blobs


async def test_old_snapshot_is_replaced(stage: CelestiaStage) -> None:
    snapshots, clock, _ = await ship_log(stage)
    assert not await snapshots.is_due()
    clock.at_ms += SNAPSHOT_AGE_MS
    assert await snapshots.is_due()
    await snapshots.put(Position(1), [b"a snapshot"])
    assert not await snapshots.is_due()


async def test_pruned_log_needs_snapshot_at_once(stage: CelestiaStage) -> None:
    snapshots, _, blobs = await ship_log(stage)
    await stage.prune_through((await stage.layer.put(blobs[-1])).height)
    assert await snapshots.is_due()
    await snapshots.put(Position(len(blobs)), [b"a snapshot"])
    assert not await snapshots.is_due()
    # Nothing changes in the cluster, and the same snapshot must reach the chain again.
    await stage.prune_through((await stage.layer.put(b"a snapshot")).height)
    assert await snapshots.is_due()
    await snapshots.put(Position(len(blobs)), [b"a snapshot"])
    assert await without_archive(stage.layer).get(commit_to(b"a snapshot")) == b"a snapshot"


async def test_check_of_chain_does_not_read_archive(stage: CelestiaStage) -> None:
    receipt = await stage.layer.put(b"a blob")
    (blob,) = stage.chain.blobs(receipt.height)
    blob["data"] = base64.b64encode(b"something else").decode()
    assert await stage.layer.get(receipt.commitment) == b"a blob", "the archive replaces it"
    direct = without_archive(stage.layer)
    assert (await direct.scan(Cursor(""), 100)).damaged == [receipt.commitment]
    try:
        await direct.get(receipt.commitment)
    except BlobMissing:
        return
    raise AssertionError("the damaged blob was returned")
