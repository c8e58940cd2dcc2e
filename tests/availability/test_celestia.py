"""The Celestia layer against the double of a node: foreign blobs in the namespace, wrong answers, pruned history."""

import asyncio
import base64
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.availability.stages import (
    START,
    CelestiaStage,
    SteppedClock,
    SystemClock,
    check_health,
    run_on_stage,
    scan_all,
)
from weft.ledger.availability.consistency import compare
from weft.ledger.availability.layer import UNREAD, Commitment, Cursor, Layer, LayerHealth, commit_to
from weft.ledger.availability.layers import RetryingLayer
from weft.ledger.availability.layers.celestia.layer import network_of
from weft.ledger.availability.layers.celestia.reading import CELESTIA_HEIGHTS_AT_ONCE, CELESTIA_REQUESTS_AT_ONCE
from weft.ledger.journal.envelope import Kind, Publisher, unwrap, wrap
from weft.model.availability import Role
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import (
    BlobDamaged,
    BlobMissing,
    BlobPruned,
    LayerFailed,
    LayerRefused,
)
from weft.model.ids import ClusterId
from weft.model.signing_keys import Domain, SigningKey
from weft.testing.celestia import mint_token

BLOB = b"a batch"
run = partial(run_on_stage, CelestiaStage, 30.0)
OTHER_PUBLISHER = SigningKey.from_secret(b"a stranger", Domain.PUBLISHER)


async def post(stage: CelestiaStage, data: bytes, **other: object) -> int:
    """Put data into the namespace as another user."""
    return await stage.chain.submit([stage.blob_of(data) | other])


def test_blob_on_chain_is_signed(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        receipt = await stage.layer.put(BLOB)
        (blob,) = stage.chain.blobs(receipt.height)
        envelope = unwrap(base64.b64decode(blob["data"]), [stage.layer._publisher.public])
        assert (envelope.kind, envelope.payload) == (Kind.BLOB, BLOB)

    run(tmp_path, scenario)


def test_batch_keeps_its_own_envelope(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        key = SigningKey.from_secret(b"the cluster of these tests", Domain.PUBLISHER)
        sealed = wrap(key, ClusterId(b"c" * 16), Kind.BATCH, 7, b"events")
        receipt = await stage.layer.put(sealed)
        assert base64.b64decode(stage.chain.blobs(receipt.height)[0]["data"]) == sealed
        assert (await scan_all(stage.layer))[0] == [sealed]

    run(tmp_path, scenario)


def test_large_heights_are_read_in_smaller_groups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.stop_blocks()
        blobs = [bytes([number]) * 1_000 for number in range(CELESTIA_HEIGHTS_AT_ONCE)]
        for blob in blobs:
            putting = asyncio.ensure_future(stage.layer.put(blob))
            while not putting.done():
                await asyncio.sleep(0.005)
                stage.chain.produce()
            await putting
        monkeypatch.setattr("weft.ledger.availability.layers.celestia.rpc.CELESTIA_ANSWER_BYTES_MAX", 5_000)
        reader = stage.new_layer("another")
        assert (await scan_all(reader))[0] == blobs
        await reader.close()

    run(tmp_path, scenario)


def test_scan_waits_for_height_the_node_lacks(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        await stage.layer.put(BLOB)
        head = stage.layer._node.head

        async def head_of_other_node(timeout_ms: int) -> int:
            return await head(timeout_ms) + 3

        stage.layer._node.head = head_of_other_node  # type: ignore[method-assign]
        scan = await stage.layer.scan(START, 100)
        assert [kept.blob for kept in scan.kept] == [BLOB]

    run(tmp_path, scenario)


def test_pruning_during_scan_is_retried(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        await stage.layer.put(BLOB)
        reader = stage.new_layer("another")

        async def prune_first(_: int) -> int:
            stage.chain.prune(stage.chain.head)
            return 1

        tail, reader._node.tail = reader._node.tail, prune_first  # type: ignore[method-assign]
        # `BlobPruned` would make the caller continue after the gap. This reader must start again, and then gets the
        # gap's place.
        with pytest.raises(LayerFailed, match="try again") as failure:
            await reader.scan(Cursor("1:0"), 100)
        assert not isinstance(failure.value, BlobPruned)
        reader._node.tail = tail  # type: ignore[method-assign]
        with pytest.raises(BlobPruned):
            await reader.scan(Cursor("1:0"), 100)
        await reader.close()

    run(tmp_path, scenario)


def test_wrong_token_is_refused_without_retry(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        foreign = stage.new_layer("other", token=mint_token(b"another node", "public", "read", "write"))
        layer = RetryingLayer(foreign, SystemClock(), retry_count=3, retry_delay_ms=1, timeout_ms=5_000)
        with pytest.raises(LayerRefused, match="401"):
            await layer.put(BLOB)
        assert layer.retried_count == 0
        assert await check_health(layer) is LayerHealth.UNAVAILABLE
        await layer.close()

    run(tmp_path, scenario)


def test_blobs_of_one_height_are_scanned_once(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        blobs = [bytes([number]) * 10 for number in range(5)]
        submitter = stage.layer._submitter
        stage.stop_blocks()
        first = asyncio.ensure_future(stage.layer.put(b"a block is waited for"))
        while submitter._working is None or submitter._waiting:  # noqa: ASYNC110 — the layer has no event for it.
            await asyncio.sleep(0.005)
        others = asyncio.gather(*(stage.layer.put(blob) for blob in blobs))
        while len(submitter._waiting) < len(blobs):  # noqa: ASYNC110
            await asyncio.sleep(0.005)
        stage.start_blocks()
        receipts = await others
        await first
        assert len({receipt.height for receipt in receipts}) == 1
        for layer in (stage.layer, stage.new_layer("another")):
            found: list[bytes] = []
            after, is_end = START, False
            while not is_end:
                scan = await layer.scan(after, 1)
                found += [kept.blob for kept in scan.kept]
                after, is_end = scan.after, scan.is_end
                assert len(found) <= 6
            assert found == [b"a block is waited for", *blobs]
        await layer.close()

    run(tmp_path, scenario)


def test_long_lookup_continues_on_retry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SteppedClock()

    async def scenario(stage: CelestiaStage) -> None:
        stage.stop_blocks()
        for _ in range(3 * CELESTIA_HEIGHTS_AT_ONCE * CELESTIA_REQUESTS_AT_ONCE):
            stage.chain.produce()
        look_up, cover, read_on = stage.layer.get, stage.layer._archive.cover, []

        async def cover_slowly(*read: Any) -> None:
            await cover(*read)
            clock.elapsed_ms += REQUEST_MS_MAX // 2

        async def get_recorded(commitment: Commitment) -> bytes:
            try:
                return await look_up(commitment)
            except LayerFailed as error:
                if error.facts.get("reason") == UNREAD:
                    read_on.append((await stage.layer._archive.span_from(0)).last)
                raise

        monkeypatch.setattr(stage.layer, "get", get_recorded)
        monkeypatch.setattr(stage.layer._archive, "cover", cover_slowly)
        layer = RetryingLayer(stage.layer, SystemClock(), retry_count=3, retry_delay_ms=10, timeout_ms=30_000)
        answers = 0
        while True:
            with pytest.raises(LayerFailed) as failure:
                await layer.get(commit_to(BLOB))
            if isinstance(failure.value, BlobMissing):
                break
            answers += failure.value.facts.get("reason") == UNREAD
        assert 0 < len(read_on) == answers, "unread heights were retried without the caller"
        assert sorted(set(read_on)) == read_on, "a retry read no further"
        assert 0 < read_on[0] < stage.chain.head

    run(tmp_path, scenario, clock=clock, timeout_ms=10 * REQUEST_MS_MAX)


def test_blob_below_archived_range_is_found(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        await stage.layer.put(BLOB)
        other = stage.new_layer("another")
        # Its archive begins here, without earlier heights.
        receipt = await other.put(b"a later one")
        assert other._archiving is not None
        await other._archiving
        assert (await other._archive.span_from(0)).first == receipt.height
        assert await other.get(commit_to(BLOB)) == BLOB
        await other.close()

    run(tmp_path, scenario)


def test_foreign_blobs_are_counted_and_skipped(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        ours = stage.layer._publisher
        forged = bytearray(Publisher(OTHER_PUBLISHER).outer(b"as if it were ours"))
        forged[32:64] = ours.public
        for data in (b"spam", Publisher(OTHER_PUBLISHER).outer(b"theirs"), bytes(forged), ours.outer(BLOB)[:-1]):
            await post(stage, data)
        await post(stage, b"of a version to come", share_version=2)
        await post(stage, b"of a signer", share_version=1, signer=base64.b64encode(bytes(20)).decode())
        await stage.layer.put(BLOB)
        scan = await stage.layer.scan(START, 100)
        assert [kept.blob for kept in scan.kept] == [BLOB]
        assert scan.foreign_count == 6
        assert list(scan.damaged) == []

    run(tmp_path, scenario)


def test_reposted_blob_is_same_blob(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        receipt = await stage.layer.put(BLOB)
        await post(stage, stage.layer._publisher.outer(BLOB))
        scan = await stage.layer.scan(START, 100)
        assert {kept.commitment for kept in scan.kept} == {receipt.commitment}
        assert await stage.layer.put(BLOB) == receipt

    run(tmp_path, scenario)


def test_archive_replaces_wrong_bytes_of_node(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        receipt = await stage.layer.put(BLOB)
        location = await stage.layer._archive.location_of(receipt.commitment)
        assert location is not None
        stage.change_blob(location.height, location.mark)
        assert await stage.layer.get(receipt.commitment) == BLOB
        assert (await scan_all(stage.layer))[0] == [BLOB]
        stage.archive_file("archive", receipt.commitment).unlink()
        with pytest.raises((BlobMissing, BlobDamaged)):
            await stage.layer.get(receipt.commitment)

    run(tmp_path, scenario)


def test_coordinator_without_archive_finds_all_blobs(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        blobs = [b"blob %d" % number for number in range(5)]
        receipts = [await stage.layer.put(blob) for blob in blobs]
        other = stage.new_layer("other")
        assert await other.get(receipts[3].commitment) == blobs[3]
        assert (await scan_all(other))[0] == blobs
        await other.close()

    run(tmp_path, scenario)


def test_pruned_blobs_come_from_archive(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        blobs = [b"blob %d" % number for number in range(6)]
        receipts = [await stage.layer.put(blob) for blob in blobs]
        await stage.wait_for_archive()
        stage.chain.prune(receipts[3].height)
        assert await stage.layer.get(receipts[0].commitment) == blobs[0]
        assert (await scan_all(stage.layer))[0] == blobs
        after, found = START, []
        while len(found) < len(blobs):
            scan = await stage.layer.scan(after, 1)
            found += [kept.blob for kept in scan.kept]
            after = scan.after
        assert found == blobs

    run(tmp_path, scenario)


def test_pruned_blob_without_archive_is_reported(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        receipt = await stage.layer.put(BLOB)
        await stage.layer.put(b"another")
        await stage.wait_for_archive()
        await stage.prune_through(receipt.height)
        stage.archive_file("archive", receipt.commitment).unlink()
        with pytest.raises(BlobPruned) as pruned:
            await stage.layer.get(receipt.commitment)
        assert pruned.value.height == receipt.height
        scan = await stage.layer.scan(START, 100)
        assert list(scan.damaged) == [receipt.commitment], "the scan hides a lost blob"

    run(tmp_path, scenario)


async def reader_behind_the_tail(stage: CelestiaStage) -> tuple[Layer, Cursor]:
    """Return a layer that has read one blob of three, and its cursor. The node has pruned the second."""
    reader = stage.new_layer("reader")
    await stage.layer.put(b"seen by the reader")
    _, cursor = await scan_all(reader)
    await stage.layer.put(b"missed by the reader")
    last = await stage.layer.put(b"after the tail")
    await stage.wait_for_archive()
    stage.chain.prune(last.height)
    return reader, cursor


def test_reader_behind_pruned_heights_is_told_the_height(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        reader, cursor = await reader_behind_the_tail(stage)
        with pytest.raises(BlobPruned) as pruned:
            await reader.scan(cursor, 100)
        assert pruned.value.height == int(cursor.partition(":")[0])
        found, _ = await scan_all(stage.layer, cursor)
        assert found == [b"missed by the reader", b"after the tail"], "the archive lacks pruned blobs"
        await reader.close()

    run(tmp_path, scenario)


def test_scan_reports_gap_after_archived_range(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        reader, cursor = await reader_behind_the_tail(stage)
        scan = await reader.scan(START, 100)
        assert ([kept.blob for kept in scan.kept], scan.is_end) == ([b"seen by the reader"], False)
        with pytest.raises(BlobPruned) as pruned:
            await reader.scan(scan.after, 100)
        assert pruned.value.height == int(cursor.partition(":")[0])
        found, _ = await scan_all(reader, Cursor(str(pruned.value.facts["after"])))
        assert found == [b"after the tail"]
        # A reader without any history begins with the oldest blob of the node.
        fresh = stage.new_layer("fresh")
        assert (await scan_all(fresh))[0] == [b"after the tail"]
        await reader.close()
        await fresh.close()

    run(tmp_path, scenario)


def test_reader_far_behind_skips_nothing(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        first = await stage.layer.put(b"long ago")
        for _ in range(1_200):
            stage.chain.produce()
        last = await stage.layer.put(b"just now")
        assert last.height > first.height + 1_200
        reader = stage.new_layer("reader")
        assert (await scan_all(reader))[0] == [b"long ago", b"just now"]
        await reader.close()

    run(tmp_path, scenario)


def test_reader_of_a_slow_node_catches_up_over_several_scans(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        await stage.layer.put(b"long ago")
        for _ in range(20 * CELESTIA_HEIGHTS_AT_ONCE):
            stage.chain.produce()
        await stage.layer.put(b"just now")
        stage.stop_blocks()
        reader = stage.new_layer("reader")
        stage.node.latency_ms = stage.timeout_ms // 20
        assert (await scan_all(reader))[0] == [b"long ago", b"just now"]
        await reader.close()

    run(tmp_path, scenario)


def test_blob_is_put_again_after_chain_reset(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        await stage.layer.put(BLOB)
        stage.chain._blobs.clear()
        receipt = await stage.layer.put(BLOB)
        assert stage.chain.blobs(receipt.height)
        assert await stage.layer.put(BLOB) == receipt

    run(tmp_path, scenario)


def test_node_health_reflects_sync_and_latency(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.node.is_syncing = True
        assert await check_health(stage.layer) is LayerHealth.UNAVAILABLE
        stage.node.is_syncing = False
        assert await stage.layer.probe() is LayerHealth.HEALTHY
        stage.node.latency_ms = 1_050
        assert await stage.layer.probe() is LayerHealth.DEGRADED

    run(tmp_path, scenario)


def test_node_of_another_network_is_reported(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        for network in ("local", "mocha"):
            layer = stage.new_layer("other", network=network)
            await layer.probe()
            await layer.probe()
            reported.extend((await compare({Role.PRIMARY: layer}, [])).details)
            await layer.close()

    reported: list[str] = []
    run(tmp_path, scenario)
    assert caplog.messages == reported
    assert reported == ["DA_NETWORK is mocha, but the node at DA_RPC_URL belongs to chain double (local)"]


@pytest.mark.parametrize(("chain_id", "network"), [("celestia", "mainnet"), ("mocha-4", "mocha"), ("private", "local")])
def test_chain_id_names_network(chain_id: str, network: str) -> None:
    assert network_of(chain_id) == network


def test_archive_rebuilds_lost_index(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        await stage.layer.put(BLOB)
        await stage.layer.close()
        for name in ("index.sqlite", "index.sqlite-wal", "index.sqlite-shm"):
            (tmp_path / "archive" / name).unlink(missing_ok=True)
        stage.layer = stage.new_layer("archive")
        assert await stage.layer.get(commit_to(BLOB)) == BLOB

    run(tmp_path, scenario)
