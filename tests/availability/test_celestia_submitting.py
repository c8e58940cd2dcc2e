"""Submitting blobs to the chain: after a timeout the layer looks for a blob before it submits it again."""

import asyncio
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.availability.stages import (
    NODE_SECRET,
    CelestiaStage,
    SteppedClock,
    SystemClock,
    check_health,
    run_on_stage,
    scan_all,
)
from weft.ledger.availability.layer import LayerHealth, commit_to
from weft.ledger.availability.layers import RetryingLayer
from weft.ledger.availability.layers.celestia import unavailability
from weft.ledger.availability.layers.celestia.reading import CELESTIA_HEIGHTS_AT_ONCE
from weft.model.errors import (
    LayerFailed,
    LayerRefused,
    LayerUnknown,
)
from weft.testing.celestia import Fate, mint_token

BLOB = b"a batch"
run = partial(run_on_stage, CelestiaStage, 30.0)


@pytest.mark.parametrize("fate", [Fate.TIMES_OUT_AND_LANDS, Fate.IN_MEMPOOL, Fate.DEADLINE])
def test_landed_submission_is_not_repeated(tmp_path: Path, fate: Fate) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.chain.fates.append(fate)
        receipt = await stage.layer.put(BLOB)
        assert stage.chain.blobs(receipt.height)
        assert stage.node.calls["blob.Submit"] == 1
        assert (await scan_all(stage.layer))[0] == [BLOB]

    run(tmp_path, scenario)


def test_lost_submission_is_repeated_after_search(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.chain.fates.append(Fate.TIMES_OUT_AND_IS_LOST)
        with pytest.raises(LayerUnknown) as unknown:
            await stage.layer.put(BLOB)
        assert unknown.value.commitment == commit_to(BLOB)
        assert await stage.layer.probe() is LayerHealth.DEGRADED, "the failed put is ignored"
        await stage.layer.put(BLOB)
        assert stage.node.calls["blob.Submit"] == 2
        assert (await scan_all(stage.layer))[0] == [BLOB]
        assert await stage.layer.probe() is LayerHealth.HEALTHY

    run(tmp_path, scenario, timeout_ms=400)


@pytest.mark.parametrize("fate", [Fate.TIMES_OUT_AND_IS_LOST, Fate.TIMES_OUT_AND_LANDS])
def test_interrupted_search_continues_on_retry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fate: Fate) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        first = stage.new_layer("shared", timeout_ms=200)
        stage.chain.fates.append(fate)
        stage.stop_blocks()
        with pytest.raises(LayerUnknown):
            await first.put(BLOB)
        await first.close()
        for _ in range(10 * CELESTIA_HEIGHTS_AT_ONCE):
            stage.chain.produce()
        second = stage.new_layer("shared")
        occupied, left = second._node.occupied, 0

        async def read_limited(heights: Sequence[int], timeout_ms: int) -> Any:
            nonlocal left
            left -= 1
            if left < 0:
                raise LayerFailed("there was no time left")
            return await occupied(heights, timeout_ms)

        monkeypatch.setattr(second._node, "occupied", read_limited)
        stage.start_blocks()
        tries = 0
        while tries < 10:
            tries, left = tries + 1, 4
            try:
                await second.put(BLOB)
                break
            except LayerFailed:
                continue
        assert tries <= 4
        assert stage.node.calls["blob.Submit"] == (2 if fate is Fate.TIMES_OUT_AND_IS_LOST else 1)
        assert (await scan_all(stage.layer))[0] == [BLOB]
        await second.close()

    # Slow blocks, because a busy machine would otherwise make so many that the search needs another attempt.
    run(tmp_path, scenario, block_ms=60)


def test_restarted_process_searches_before_submitting(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        first = stage.new_layer("shared", timeout_ms=200)
        stage.chain.fates.append(Fate.TIMES_OUT_AND_LANDS)
        stage.stop_blocks()
        with pytest.raises(LayerUnknown):
            await first.put(BLOB)
        await first.close()
        stage.start_blocks()
        second = stage.new_layer("shared")
        await second.put(BLOB)
        assert stage.node.calls["blob.Submit"] == 1
        await asyncio.sleep(0.1)
        assert (await scan_all(second))[0] == [BLOB]
        await second.close()

    run(tmp_path, scenario)


def test_node_that_includes_nothing_becomes_unavailable(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SteppedClock()

    async def scenario(stage: CelestiaStage) -> None:
        wait_for = stage.layer._submitter._wait_for

        async def time_out(*arguments: Any) -> None:
            clock.elapsed_ms += stage.timeout_ms
            await wait_for(*arguments)

        monkeypatch.setattr(stage.layer._submitter, "_wait_for", time_out)
        stage.chain.fates.extend([Fate.TIMES_OUT_AND_IS_LOST] * 2)
        with pytest.raises(LayerUnknown):
            await stage.layer.put(BLOB)
        assert await stage.layer.probe() is LayerHealth.DEGRADED
        clock.elapsed_ms += unavailability.CELESTIA_STUCK_MS
        with pytest.raises(LayerFailed, match="accepts no blobs"):
            await stage.layer.probe()
        while await check_health(stage.layer) is not LayerHealth.HEALTHY:  # noqa: ASYNC110 - each probe retries the put
            await asyncio.sleep(0.05)
        assert (await scan_all(stage.layer))[0] == [BLOB]

    run(tmp_path, scenario, clock=clock)


def test_layer_is_healthy_after_failed_put_arrived(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.chain.fates.append(Fate.TIMES_OUT_AND_LANDS)
        stage.stop_blocks()
        with pytest.raises(LayerUnknown):
            await stage.layer.put(BLOB)
        stage.start_blocks()
        # A reader finds the blob before it is put again.
        found: Sequence[bytes] = []
        while not found:
            await asyncio.sleep(0.01)
            found = (await scan_all(stage.layer))[0]
        await stage.layer.put(BLOB)
        assert await stage.layer.probe() is LayerHealth.HEALTHY

    run(tmp_path, scenario, timeout_ms=300)


@pytest.mark.parametrize("fate", [Fate.WRONG_SEQUENCE, Fate.MEMPOOL_FULL, Fate.REJECTED])
def test_rejected_submission_is_retried(tmp_path: Path, fate: Fate) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        layer = RetryingLayer(stage.layer, SystemClock(), retry_count=3, retry_delay_ms=5, timeout_ms=5_000)
        stage.chain.fates.extend([fate] * 3)
        await layer.put(BLOB)
        assert (layer.retried_count, stage.node.calls["blob.Submit"]) == (3, 4)

    run(tmp_path, scenario)


@pytest.mark.parametrize(
    ("fate", "message"), [(Fate.NO_ACCOUNT, "account for signer .* utia"), (Fate.NO_FUNDS, "insufficient funds.* utia")]
)
def test_unfunded_node_refuses_until_it_is_funded(tmp_path: Path, fate: Fate, message: str) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        layer = RetryingLayer(stage.layer, SystemClock(), retry_count=3, retry_delay_ms=5, timeout_ms=60_000)
        stage.chain.fates.extend([fate] * 2)
        with pytest.raises(LayerRefused, match=message):
            await layer.put(BLOB)
        assert stage.node.calls["blob.Submit"] == 1
        seen = [await check_health(stage.layer)]
        while seen[-1] is not LayerHealth.HEALTHY:
            await asyncio.sleep(0.02)
            seen.append(await check_health(stage.layer))
        assert seen[0] is LayerHealth.UNAVAILABLE
        assert (await scan_all(stage.layer))[0] == [BLOB]

    run(tmp_path, scenario, timeout_ms=60_000)


def test_evicted_submission_that_lands_is_not_paid_twice(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        layer = RetryingLayer(stage.layer, SystemClock(), retry_count=3, retry_delay_ms=1, timeout_ms=5_000)
        stage.chain.fates.append(Fate.EVICTED)
        await layer.put(BLOB)
        assert stage.node.calls["blob.Submit"] == 1

    run(tmp_path, scenario)


def test_retries_are_limited(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        layer = RetryingLayer(stage.layer, SystemClock(), retry_count=3, retry_delay_ms=1, timeout_ms=5_000)
        stage.chain.fates.extend([Fate.REJECTED] * 5)
        with pytest.raises(LayerFailed, match="rejected") as failure:
            await layer.put(BLOB)
        assert not isinstance(failure.value, LayerUnknown)
        assert stage.node.calls["blob.Submit"] == 4

    run(tmp_path, scenario)


def test_earlier_lost_submission_is_still_searched_for(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.chain.fates.append(Fate.TIMES_OUT_AND_IS_LOST)
        with pytest.raises(LayerUnknown):
            await stage.layer.put(BLOB)
        (sent,) = stage.chain.lost
        stage.chain.fates.append(Fate.WRONG_SEQUENCE)
        with pytest.raises(LayerFailed):
            await stage.layer.put(BLOB)
        # The first submission was in a mempool all the time.
        await stage.chain.submit(sent)
        await stage.layer.put(BLOB)
        assert stage.node.calls["blob.Submit"] == 2
        assert (await scan_all(stage.layer))[0] == [BLOB]

    run(tmp_path, scenario, timeout_ms=400)


def test_oversized_transaction_is_split(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        first = asyncio.ensure_future(stage.layer.put(b"a block is waited for"))
        await asyncio.sleep(0)
        blobs = [bytes([number]) * 1_000 for number in range(5)]
        monkeypatch.setattr("weft.testing.celestia.methods.TRANSACTION_BYTES_MAX", 2_500)
        receipts = await asyncio.gather(*(stage.layer.put(blob) for blob in blobs))
        await first
        assert all(receipt.height > 0 for receipt in receipts)
        assert sorted((await scan_all(stage.layer))[0])[:5] == blobs
        assert stage.layer.blob_bytes_max > 1_000, "the limit for single blobs was lowered"

    run(tmp_path, scenario)


def test_pruned_submission_is_repeated(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.chain.fates.append(Fate.TIMES_OUT_AND_IS_LOST)
        with pytest.raises(LayerUnknown):
            await stage.layer.put(BLOB)
        for _ in range(50):
            stage.chain.produce()
        stage.chain.prune(stage.chain.head - 3)
        receipt = await stage.layer.put(BLOB)
        assert await stage.layer.get(receipt.commitment) == BLOB

    run(tmp_path, scenario, timeout_ms=400)


def test_put_after_failed_submission_submits_again(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.stop_blocks()
        submitter = stage.layer._submitter
        first = asyncio.ensure_future(stage.layer.put(BLOB))
        for _ in range(1_000):
            if submitter._under_way:
                break
            await asyncio.sleep(0.005)
        ended = next(iter(submitter._under_way.values()))
        again = asyncio.ensure_future(
            submitter.submit(ended.commitment, ended.data, ended.mark, submitter._new_deadline())
        )
        # This put runs before the task that notes the end of the submission.
        ended.future.set_exception(LayerUnknown("unknown outcome", layer="celestia"))
        while not again.done():
            await asyncio.sleep(0.005)
            stage.chain.produce()
        assert await again > 0
        with pytest.raises(LayerUnknown):
            await first

    run(tmp_path, scenario)


def test_read_only_token_cannot_put(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        reader = stage.new_layer("other", token=mint_token(NODE_SECRET, "public", "read"))
        with pytest.raises(LayerRefused, match="need 'write'"):
            await reader.put(BLOB)
        assert await check_health(reader) is LayerHealth.UNAVAILABLE, "a layer that takes no puts is available"
        await stage.layer.put(BLOB)
        assert (await scan_all(reader))[0] == [BLOB]
        await reader.close()

    run(tmp_path, scenario)


@pytest.mark.parametrize("status", [429, 503])
def test_busy_node_did_not_submit(tmp_path: Path, status: int) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.node.status = status
        with pytest.raises(LayerFailed, match=str(status)) as failure:
            await stage.layer.put(BLOB)
        assert failure.value.temporary
        assert not isinstance(failure.value, LayerUnknown)
        assert await check_health(stage.layer) is LayerHealth.UNAVAILABLE

    run(tmp_path, scenario)


def test_concurrent_puts_share_transaction(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        receipts = await asyncio.gather(*(stage.layer.put(b"blob %d" % number) for number in range(20)))
        assert len({receipt.commitment for receipt in receipts}) == 20
        assert stage.node.calls["blob.Submit"] <= 3

    run(tmp_path, scenario)


def test_simultaneous_puts_of_one_blob_submit_once(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        first, second = await asyncio.gather(stage.layer.put(BLOB), stage.layer.put(BLOB))
        assert first == second
        assert len(stage.chain.blobs(first.height)) == 1

    run(tmp_path, scenario)


def test_cancelled_put_ends_at_once(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.stop_blocks()
        putting = asyncio.create_task(stage.layer.put(BLOB))
        while not stage.node.calls["blob.Submit"]:  # noqa: ASYNC110 — the double has no event for it.
            await asyncio.sleep(0.005)
        putting.cancel()
        await asyncio.wait({putting}, timeout=1)
        assert putting.cancelled()
        stage.start_blocks()
        await stage.layer.put(BLOB)
        assert stage.node.calls["blob.Submit"] == 1

    run(tmp_path, scenario)
