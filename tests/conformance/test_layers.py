"""One suite for every availability layer: exactly the stored blobs are listed and returned.

Each layer is opened by a stage, which can also take it down and change its bytes. A layer with a server gets a real
one, over loopback.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import pytest

from tests.availability.stages import STAGES, Stage, check_health, open_stage
from weft.ledger.availability.layer import Commitment, Cursor, Kept, Layer, LayerHealth, commit_to
from weft.model.errors import BlobDamaged, BlobMissing, LayerFailed, LayerRefused, LayerUnknown
from weft.runtime.closing import closing

Scenario = Callable[[Stage], Awaitable[None]]
Opener = Callable[[], AbstractAsyncContextManager[Stage]]
DEADLINE_S = 30.0
START = Cursor("")
HELLO = b"hello world"
HELLO_COMMITMENT = "644bcc7e564373040999aac89e7622f3ca71fba1d972fd94a31c3bfbf24e3938"


@pytest.fixture(params=STAGES)
async def stage(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Stage]:
    async with open_stage(request.param, tmp_path) as made:
        yield made


async def read_all(
    layer: Layer, after: Cursor = START, count_max: int = 100, seen: Collection[Commitment] = ()
) -> AsyncIterator[Kept]:
    """Yield each blob once. A slow validator may cause a blob to be listed again."""
    known = set(seen)
    while True:
        scan = await layer.scan(after, count_max)
        for kept in scan.kept:
            if kept.commitment not in known:
                known.add(kept.commitment)
                yield kept
        if scan.is_end:
            return
        assert scan.after != after, "an unfinished scan did not advance"
        after = scan.after


async def commitments(layer: Layer, count_max: int = 100) -> list[Commitment]:
    return [kept.commitment async for kept in read_all(layer, count_max=count_max)]


async def test_all_layers_use_same_commitment(stage: Stage) -> None:
    assert (await stage.layer.put(HELLO)).commitment == HELLO_COMMITMENT


async def test_stored_blob_is_returned(stage: Stage) -> None:
    receipt = await stage.layer.put(HELLO)
    assert receipt.height >= 1
    assert await stage.layer.get(receipt.commitment) == HELLO


async def test_unknown_blob_is_missing(stage: Stage) -> None:
    with pytest.raises(BlobMissing) as missing:
        await stage.layer.get(commit_to(b"never"))
    assert missing.value.layer == stage.layer.name


async def test_layer_identity_survives_restart(stage: Stage) -> None:
    async with closing(stage.reopen()) as again:
        identity = stage.layer.identity
        assert identity.partition(":")[0] == stage.layer.name
        assert again.identity == identity
        await stage.layer.put(HELLO)
        assert stage.layer.identity == identity


async def test_layer_at_other_address_has_other_identity(stage: Stage) -> None:
    elsewhere = stage.open_elsewhere()
    if elsewhere is None:
        assert stage.layer.name == "memory", "only the memory layer has no address"
        return
    try:
        assert elsewhere.name == stage.layer.name
        assert elsewhere.identity != stage.layer.identity
    finally:
        await elsewhere.close()


async def test_scan_of_empty_layer_is_empty(stage: Stage) -> None:
    assert await commitments(stage.layer) == []


async def test_scan_returns_blobs_in_height_order(stage: Stage) -> None:
    receipts = [await stage.layer.put(b"blob %d" % number) for number in range(7)]
    found = [kept async for kept in read_all(stage.layer)]
    assert [kept.commitment for kept in found] == [receipt.commitment for receipt in receipts]
    assert [kept.blob for kept in found] == [b"blob %d" % number for number in range(7)]
    heights = [kept.height for kept in found]
    assert heights == sorted(heights)


@pytest.mark.parametrize("count_max", [1, 2, 3])
async def test_scan_in_small_steps_finds_everything(stage: Stage, count_max: int) -> None:
    put = [(await stage.layer.put(b"blob %d" % number)).commitment for number in range(5)]
    assert await commitments(stage.layer, count_max) == put


async def test_scan_continues_after_cursor(stage: Stage) -> None:
    before = (await stage.layer.put(b"before")).commitment
    cursor = START
    while True:
        scan = await stage.layer.scan(cursor, 100)
        cursor = scan.after
        if scan.is_end:
            break
    put = (await stage.layer.put(b"since")).commitment
    assert [kept.commitment async for kept in read_all(stage.layer, cursor, seen=[before])] == [put]


async def test_repeated_put_keeps_first_height(stage: Stage) -> None:
    first = await stage.layer.put(HELLO)
    await stage.layer.put(b"between")
    assert await stage.layer.put(HELLO) == first
    assert len(set(await commitments(stage.layer))) == 2


async def test_heights_increase(stage: Stage) -> None:
    heights = [(await stage.layer.put(b"blob %d" % number)).height for number in range(4)]
    assert heights == sorted(set(heights))


async def test_simultaneous_puts_are_all_stored(stage: Stage) -> None:
    receipts = await asyncio.gather(*(stage.layer.put(b"blob %d" % number) for number in range(12)))
    assert sorted(await commitments(stage.layer)) == sorted(receipt.commitment for receipt in receipts)


async def test_only_too_large_blob_is_refused(stage: Stage) -> None:
    largest = bytes(range(256)) * (stage.layer.blob_bytes_max // 256)
    assert await stage.layer.get((await stage.layer.put(largest)).commitment) == largest
    with pytest.raises(LayerRefused, match=str(stage.layer.blob_bytes_max)) as refusal:
        await stage.layer.put(largest + b"!")
    assert not refusal.value.temporary


async def test_all_layers_accept_same_blob_size(stage: Stage) -> None:
    assert stage.layer.blob_bytes_max == 2 * 1024 * 1024


async def test_running_layer_is_healthy(stage: Stage) -> None:
    assert await stage.layer.probe() is LayerHealth.HEALTHY


async def test_unreachable_layer_fails_puts(stage: Stage) -> None:
    await stage.take_down()
    assert await check_health(stage.layer) is LayerHealth.UNAVAILABLE
    with pytest.raises(LayerFailed) as failure:
        await stage.layer.put(HELLO)
    assert failure.value.temporary
    assert failure.value.layer == stage.layer.name


async def test_scan_of_unreachable_layer_fails(stage: Stage) -> None:
    await stage.layer.put(HELLO)
    await stage.take_down()
    with pytest.raises(LayerFailed):
        await stage.layer.scan(START, 100)


async def test_restarted_layer_keeps_blobs(stage: Stage) -> None:
    receipt = await stage.layer.put(HELLO)
    await stage.take_down()
    await stage.bring_up()
    assert await stage.layer.get(receipt.commitment) == HELLO
    assert await commitments(stage.layer) == [receipt.commitment]
    assert await stage.layer.probe() is LayerHealth.HEALTHY


async def test_damaged_blob_is_not_returned(stage: Stage) -> None:
    receipt = await stage.layer.put(HELLO)
    other = await stage.layer.put(b"another")
    await stage.damage(receipt.commitment)
    with pytest.raises((BlobDamaged, BlobMissing)):
        await stage.layer.get(receipt.commitment)
    scan = await stage.layer.scan(START, 100)
    assert [kept.commitment for kept in scan.kept] == [other.commitment]
    assert list(scan.damaged) == [receipt.commitment]


async def test_put_with_lost_answer_can_be_repeated(stage: Stage) -> None:
    await stage.lose_next_answer()
    with pytest.raises(LayerFailed) as failure:
        await stage.layer.put(HELLO)
    assert isinstance(failure.value, LayerUnknown) is stage.scan_proves_storage
    assert failure.value.commitment == HELLO_COMMITMENT
    await stage.restore_answers()
    receipt = await stage.layer.put(HELLO)
    assert await commitments(stage.layer) == [receipt.commitment], "the blob is stored twice"


async def test_cursor_of_other_layer_is_refused(stage: Stage) -> None:
    with pytest.raises(LayerRefused, match="cursor"):
        await stage.layer.scan(Cursor("no such place"), 10)
