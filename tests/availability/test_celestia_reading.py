"""Reading a long chain: no height is read twice, a read resumes, and a missing block is not an empty one."""

import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.availability.stages import PUBLISHER, CelestiaStage, SteppedClock, run_on_stage, scan_all
from tests.availability.test_celestia import OTHER_PUBLISHER, post
from weft.ledger.availability.archive import Location
from weft.ledger.availability.catalogue import survey_layers
from weft.ledger.availability.layer import START, Layer, commit_to, read_through
from weft.ledger.availability.layers.celestia.reading import CELESTIA_PROGRESS_MS
from weft.ledger.journal.envelope import Publisher
from weft.model.errors import LayerFailed

run = partial(run_on_stage, CelestiaStage, 30.0)
READ = "share.GetNamespaceData"


def add_block(stage: CelestiaStage, *blobs: bytes, after_empty: int = 0) -> int:
    """Make a block with these blobs of the cluster, and return its height."""
    stage.stop_blocks()
    stage.chain.head += after_empty
    stage.chain.submit([stage.blob_of(Publisher(PUBLISHER).outer(blob)) for blob in blobs])
    return stage.chain.produce()


async def read_all(layer: Layer) -> list[bytes]:
    return [kept.blob async for scan in read_through(layer) for kept in scan.kept]


def test_missing_block_stops_a_scan_until_the_node_has_it(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        add_block(stage, b"first")
        height = add_block(stage, b"last", after_empty=40)
        stage.chain.missing.add(height)
        for read in (partial(scan_all, stage.layer), partial(stage.layer.get, commit_to(b"last"))):
            with pytest.raises(LayerFailed, match=f"lacks the block at height {height}.*DA_RPC_URL"):
                await read()
        stage.chain.missing.clear()
        stage.node.calls.clear()
        assert await read_all(stage.layer) == [b"first", b"last"]
        assert stage.node.calls[READ] == 1

    run(tmp_path, scenario)


def test_block_that_is_lost_between_two_requests_is_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        height, blobs = add_block(stage, b"one"), stage.layer._node.blobs

        async def lose_first(*arguments: Any) -> Any:
            stage.chain.missing.add(height)
            return await blobs(*arguments)

        monkeypatch.setattr(stage.layer._node, "blobs", lose_first)
        with pytest.raises(LayerFailed, match="lacks the block"):
            await scan_all(stage.layer)

    run(tmp_path, scenario)


def test_search_tells_its_progress_and_reads_each_height_once(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    clock = SteppedClock()

    async def scenario(stage: CelestiaStage) -> None:
        await post(stage, Publisher(OTHER_PUBLISHER).outer(b"theirs"))
        head, left = add_block(stage, b"ours", after_empty=1_000), list[int]()
        cover = stage.layer._archive.cover

        async def cover_slowly(*read: Any) -> None:
            await cover(*read)
            clock.elapsed_ms += CELESTIA_PROGRESS_MS // 16

        def looked(_: str, __: int, heights_left: int) -> None:
            left.append(heights_left)
            if len(left) == 4:
                raise InterruptedError

        stage.layer._archive.cover = cover_slowly  # type: ignore[method-assign,assignment]
        with pytest.raises(InterruptedError):
            await survey_layers([stage.layer], PUBLISHER.public, looked)
        assert head > left[0] > left[1] > left[2] > left[3] > 0
        assert any("reading Celestia's blocks" in message for message in caplog.messages)
        await stage.layer.close()
        stage.layer = stage.new_layer("archive")
        for _ in range(2):
            survey = await survey_layers([stage.layer], PUBLISHER.public, lambda *_: None)
            assert (survey.foreign_count, survey.foreign_keys) == (1, [OTHER_PUBLISHER.public.hex()])
        assert (stage.node.calls[READ], stage.node.calls["blob.GetAll"]) == (head, 2)
        assert await read_all(stage.layer.without_archive()) == [b"ours"]
        assert stage.node.calls[READ] == head + 1

    run(tmp_path, scenario, clock=clock, timeout_ms=600_000)


def test_node_too_slow_for_a_whole_request_is_asked_for_less(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SteppedClock()

    async def scenario(stage: CelestiaStage) -> None:
        add_block(stage, b"one", after_empty=20)
        occupied = stage.layer._node.occupied

        async def time_out(heights: range, timeout_ms: int) -> Any:
            if len(heights) > 8:
                clock.elapsed_ms += timeout_ms
                raise LayerFailed("timed out", layer="celestia")
            return await occupied(heights, timeout_ms)

        monkeypatch.setattr(stage.layer._node, "occupied", time_out)
        with pytest.raises(LayerFailed, match="timed out"):
            await scan_all(stage.layer)
        assert await read_all(stage.layer) == [b"one"]

    run(tmp_path, scenario, clock=clock)


def test_blobs_that_another_secret_called_foreign_are_read_again(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        head = add_block(stage, b"ours", after_empty=50)
        stranger = stage.new_layer("disk", key=OTHER_PUBLISHER)
        assert await read_all(stranger) == []
        await stranger.close()
        owner = stage.new_layer("disk")
        assert await read_all(owner) == [b"ours"]
        assert stage.node.calls[READ] == head + 1
        await owner.close()

    run(tmp_path, scenario)


def test_archive_keeps_the_order_of_a_block(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        height = add_block(stage, b"first", b"rival", b"third", b"first")
        assert await read_all(stage.layer) == [b"first", b"rival", b"third"]
        # The answer to its submission arrives after the block was read.
        mark = await stage.layer._node.mark(Publisher(PUBLISHER).outer(b"third"))
        await stage.layer._archive.note([Location(height, 0, commit_to(b"third"), mark)])
        assert await read_all(stage.layer) == [b"first", b"rival", b"third"]

    run(tmp_path, scenario)


def test_new_chain_is_read_from_its_start(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        stage.stop_blocks()
        stage.chain.head = 200
        assert await read_all(stage.layer) == []
        stage.chain.head = 1
        add_block(stage, b"new")
        assert await read_all(stage.layer) == [b"new"]

    run(tmp_path, scenario)


def test_pruned_blobs_before_a_gap_are_all_returned(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        add_block(stage, b"one", b"two")
        await scan_all(stage.layer)
        stage.chain.prune(add_block(stage, b"three", after_empty=5))
        first = await stage.layer.scan(START, 1)
        rest = [kept.blob async for scan in read_through(stage.layer, first.after) for kept in scan.kept]
        assert rest == [b"two", b"three"]

    run(tmp_path, scenario)


def test_heights_that_an_earlier_version_read_count_only_when_pruned(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        pruned = add_block(stage, b"pruned")
        await scan_all(stage.layer)
        missed = add_block(stage, b"missed", after_empty=5)
        await stage.layer.close()
        with closing(sqlite3.connect(tmp_path / "archive" / "index.sqlite")) as index:
            index.executescript("DROP TABLE spans; DROP TABLE others; DROP TABLE source")
            index.execute("UPDATE covered SET first = 1, last = ?", (missed,))
            index.commit()
        stage.chain.prune(pruned + 2)
        stage.layer = stage.new_layer("archive")
        assert (await scan_all(stage.layer))[0] == [b"pruned", b"missed"]

    run(tmp_path, scenario)


def test_blob_put_again_for_a_missing_block_leaves_its_height_read(tmp_path: Path) -> None:
    async def scenario(stage: CelestiaStage) -> None:
        lost = (await stage.layer.put(b"one")).height
        await stage.layer.put(b"two")
        await scan_all(stage.layer)
        stage.chain.missing.add(lost)
        again = await stage.layer.put(b"one")
        assert again.height > lost
        assert await read_all(stage.layer) == [b"one", b"two", b"one"]
        assert await stage.layer.put(b"one") == again
        assert await stage.layer.without_archive().get(again.commitment) == b"one"

    run(tmp_path, scenario)
