"""Attachments of regions from several processes: access rights, and that every byte arrives."""

import contextlib
import gc
import hashlib
import itertools
import pickle
import threading
from pathlib import Path
from unittest.mock import Mock

import numpy
import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool, content_of
from weft.model.errors import (
    AttachmentConflict,
    BadArgument,
    Closed,
    PageUnavailable,
    ReadOnly,
    RegionInUse,
    RegionNotFound,
    RegionNotSealed,
    RegionSealed,
    StaleGeneration,
    StillExported,
    Unreachable,
    WeftError,
)

pytestmark = pytest.mark.process


def test_other_processes_read_what_threads_wrote(pool: Pool) -> None:
    content = content_of(32 * MIB)
    region = pool.cluster.region("shared", size=len(content))
    with region.attach("exclusive") as memory:
        source = numpy.frombuffer(content, dtype="u1")
        barrier = threading.Barrier(4, timeout=DEADLINE_S)

        def write(quarter: int) -> None:
            barrier.wait()
            part = slice(quarter * len(content) // 4, (quarter + 1) * len(content) // 4)
            memory.numpy()[part] = source[part]

        writers = [threading.Thread(target=write, args=(quarter,)) for quarter in range(4)]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.join(DEADLINE_S)
        assert memory.flush() >= len(content)
    region.seal()

    readers = [pool.run("digest", "shared") for _ in range(2)]

    expected = f"sha256 {hashlib.sha256(content).hexdigest()}"
    assert [reader.line_with("sha256", DEADLINE_S) for reader in readers] == [expected, expected]
    assert [reader.wait(DEADLINE_S) for reader in readers] == [0, 0]


def test_leaving_block_flushes_and_new_region_is_zero(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)
    with region.attach("exclusive") as memory:
        memory.buffer[:5] = b"hello"
    with region.attach("exclusive") as memory:
        assert memory.read(0, 8) == b"hello\0\0\0"
        assert memory.read(4 * MIB - 4, 4) == b"\0\0\0\0"


@pytest.mark.parametrize("end", ["leave the block", "detach", "finish"])
def test_writes_during_last_flush_are_stored(pool: Pool, end: str) -> None:
    region = pool.cluster.region("scratch", size=16 * MIB)
    memory = region.attach("exclusive")
    memory.write(0, content_of(16 * MIB))
    accepted = [0]
    begun = threading.Event()

    def write_until_refused() -> None:
        with contextlib.suppress(ReadOnly, Closed):
            for number in itertools.count(1):
                memory.write(0, number.to_bytes(8, "little"))
                accepted[0] = number
                begun.set()

    writer = threading.Thread(target=write_until_refused)
    writer.start()
    assert begun.wait(DEADLINE_S)
    if end == "leave the block":
        with memory:
            pass
    elif end == "detach":
        memory.detach()
    else:
        memory.finish()
    writer.join(DEADLINE_S)
    with region.attach("exclusive") as again:
        assert int.from_bytes(again.read(0, 8), "little") == accepted[0]


def test_exception_discards_unflushed_writes(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)

    def fail_while_writing() -> None:
        with region.attach("exclusive") as memory:
            memory.write(0, b"first")
            memory.flush()
            memory.write(0, b"other")
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        fail_while_writing()
    with region.attach("exclusive") as memory:
        assert memory.read(0, 5) == b"first"


def test_array_view_and_bounds_checks(pool: Pool) -> None:
    region = pool.cluster.region("odd", size=3 * MIB + 123)
    with region.attach("exclusive") as memory:
        table = memory.numpy("<u4", shape=(100, 7), offset=4)
        table[:] = numpy.arange(700).reshape(100, 7)
        del table
        assert memory.numpy("f4", shape=numpy.int64(5)).shape == (5,)
        assert memory.numpy("f4", shape=[numpy.int64(5), 2]).shape == (5, 2)
        with pytest.raises(BadArgument, match="-1 for 'the rest' is not supported"):
            memory.numpy("f4", shape=(-1, 64))
        assert memory.size_bytes == len(memory) == 3 * MIB + 123
        assert memory.read(4 + 4 * 699, 4) == (699).to_bytes(4, "little")
        with pytest.raises(BadArgument, match="needs"):
            memory.numpy("u1", shape=3 * MIB + 124)
        with pytest.raises(BadArgument, match="outside"):
            memory.read(3 * MIB, 200)
        with pytest.raises(BadArgument, match="negative"):
            memory.write(-1, b"x")


def test_results_of_unprivileged_arrays_are_saved_and_pickled(pool: Pool, tmp_path: Path) -> None:
    region = pool.filled("sealed", content_of(4 * MIB))
    with region.attach("read", inline_faults=True) as memory:
        array = memory.numpy(shape=(1024, 4096))
        results = [array * 2, array.copy(), array.sum(axis=0)]
        loaded = pickle.loads(pickle.dumps(array))
        assert type(loaded) is numpy.ndarray
        assert loaded.tobytes() == content_of(4 * MIB)
        del array
    for result in results:
        numpy.save(tmp_path / "result.npy", result)
        assert numpy.array_equal(numpy.load(tmp_path / "result.npy"), result)
        assert numpy.array_equal(pickle.loads(pickle.dumps(result)), result)


def test_second_exclusive_attachment_names_holder(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)
    with region.attach("exclusive"), pytest.raises(AttachmentConflict, match="tests"):
        region.attach("exclusive")


def test_only_sealed_regions_can_be_read_shared(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)
    with pytest.raises(RegionNotSealed):
        region.attach("read")
    with pytest.raises(BadArgument, match="not 'write'"):
        region.attach("write")  # type: ignore[arg-type]
    region.seal()
    with pytest.raises(RegionSealed):
        region.attach("exclusive")
    with region.attach("read"), region.attach("read") as second, region.attach("private") as third:
        assert second.read(0, 1) == third.read(0, 1) == b"\0"


def test_region_with_writer_cannot_be_sealed(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)
    with region.attach("exclusive"), pytest.raises(WeftError) as refused:
        region.seal()
    assert isinstance(refused.value, RegionInUse)


def test_read_attachment_rejects_every_write(pool: Pool) -> None:
    region = pool.filled("sealed", content_of(4 * MIB))
    with region.attach("read") as memory:
        with pytest.raises(WeftError, match="read"):
            memory.write(0, b"x")
        array = memory.numpy()
        with pytest.raises(ValueError, match="read-only"):
            array[0] = 1
        with memory.buffer as buffer, pytest.raises(TypeError, match="read-only"):
            buffer[0] = 1
        del array
        assert memory.read(0, 4) == content_of(4)


def test_private_writes_are_invisible_to_others(pool: Pool) -> None:
    content = content_of(4 * MIB)
    region = pool.filled("sealed", content)
    with region.attach("private") as mine, region.attach("read") as other:
        mine.buffer[:5] = b"mine!"
        assert mine.read(0, 8) == b"mine!" + content[5:8]
        assert other.read(0, 8) == content[:8]


def test_taken_over_writer_is_refused_by_lenders(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=8 * MIB)
    old = region.attach("exclusive")
    old.write(0, b"old")
    with region.attach("exclusive", takeover=True) as new:
        new.write(0, b"new")
        new.flush()
        with pytest.raises(StaleGeneration):
            old.flush()
        with pytest.raises(PageUnavailable) as refused:
            old.read(6 * MIB, 1)
        assert refused.value.reason.startswith("stale_generation")
        assert new.read(0, 3) == b"new"
    old.detach(flush=False)


def test_killed_local_holder_loses_its_attachment(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)
    holder = pool.run("hold", "scratch")
    holder.line_with("holding", DEADLINE_S)
    with pytest.raises(AttachmentConflict):
        region.attach("exclusive")
    holder.kill()
    with region.attach("exclusive") as memory:
        assert memory.read(0, 1) == b"\0"


def test_node_frees_temporary_region_of_killed_program(pool: Pool) -> None:
    pool.cluster.region("temporary", size=4 * MIB, temporary=True)
    holder = pool.run("hold", "temporary")
    holder.line_with("holding", DEADLINE_S)
    holder.kill()
    wait_until(lambda: "temporary" not in [region.name for region in pool.cluster.regions()])


@pytest.mark.parametrize("end", ["leave the block", "detach", "finish"])
def test_region_is_free_after_failed_release(pool: Pool, end: str) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)
    memory = region.attach("exclusive")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pool.cluster.coordinator, "detach", Mock(side_effect=Unreachable("the coordinator is away")))
        if end == "leave the block":
            with memory:
                pass
        elif end == "detach":
            with pytest.raises(Unreachable):
                memory.detach()
        else:
            memory.finish()
    with region.attach("exclusive") as again:
        assert again.read(0, 1) == b"\0"


def test_detach_fails_while_array_exists(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)
    memory = region.attach("exclusive")
    array = memory.numpy()
    with pytest.raises(StillExported, match="1 live") as refused:
        memory.detach()
    assert isinstance(refused.value, BufferError)
    del array
    memory.detach()
    memory.detach()
    assert memory.detached
    with pytest.raises(WeftError, match="closed"):
        memory.read(0, 1)


def test_array_kept_after_block_is_read_only(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)

    def return_array() -> "numpy.ndarray":
        with region.attach("exclusive") as memory:
            array = memory.numpy()
            array[0] = 7
            return array

    with pytest.warns(RuntimeWarning, match=r"outlive .* read-only, .* not in this machine's memory"):
        array = return_array()
    assert array[0] == 7
    with pytest.raises(ValueError, match="read-only"):
        array[0] = 8
    with region.attach("exclusive") as again:
        assert again.read(0, 1) == b"\x07"


def test_array_keeps_attachment_open(pool: Pool) -> None:
    region = pool.cluster.region("scratch", size=4 * MIB)

    def make_array() -> "numpy.ndarray":
        return region.attach("exclusive").numpy()

    array = make_array()
    gc.collect()
    assert [held.mode for held in region.refresh().info.attachments] == ["exclusive"]
    array[3 * MIB] = 9
    del array
    with region.attach("exclusive") as again:
        assert again.read(3 * MIB, 1) == b"\x09"


def test_attach_with_wrong_secret_is_refused(pool: Pool) -> None:
    pool.filled("sealed", content_of(4 * MIB))
    with weft.connect(pool.url, secret="0" * 64) as stranger, pytest.raises(WeftError):
        stranger.region("sealed").attach("read")


def test_region_size_mismatch_is_reported(pool: Pool) -> None:
    pool.cluster.region("scratch", size="4MiB")
    assert pool.cluster.region("scratch", size="4MiB").size_bytes == 4 * MIB
    with pytest.raises(BadArgument, match=r"4\.0 MiB, not 8\.0 MiB"):
        pool.cluster.region("scratch", size="8MiB")
    with pytest.raises(RegionNotFound, match="pass a size"):
        pool.cluster.region("other")


def test_temporary_region_is_created_again_at_once(pool: Pool) -> None:
    for turn in range(5):
        with pool.cluster.region("scratch", size=4 * MIB, temporary=True).attach("exclusive") as memory:
            assert memory.read(0, 1) == b"\0"
            memory.write(0, bytes([turn + 1]))


def test_deleted_region_frees_its_memory(pool: Pool) -> None:
    pool.cluster.region("all", size=128 * MIB).wait_ready().delete()
    assert pool.cluster.capacity().free_bytes == 128 * MIB
    pool.cluster.region("all", size=128 * MIB).wait_ready()
