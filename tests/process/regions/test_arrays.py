"""Arrays that unchanged NumPy code makes inside `memory.arrays()` have their data in the region."""

import contextvars
import threading

import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import MIB, Pool
from weft.model.errors import BadArgument, ReadOnly, StillExported

pytestmark = pytest.mark.process

REGION_MIB = 96
LOCAL_MIB = 16


def test_larger_arrays_than_local_memory_keep_their_content(pool: Pool) -> None:
    count = 3 * MIB
    with pool.cluster.region("arrays", size=REGION_MIB * MIB).attach("exclusive", local=LOCAL_MIB * MIB) as memory:
        with memory.arrays():
            numbers = np.random.default_rng(7).integers(0, 1 << 40, count)
            expected = np.sort(numbers)
            numbers.sort()
        assert memory.stats().evicted_pages > 0
        assert memory.stats().resident_bytes <= (LOCAL_MIB + 8) * MIB
        assert np.array_equal(numbers, expected)
        del numbers, expected


def test_memory_that_is_used_again_reads_as_zeros(pool: Pool) -> None:
    with pool.cluster.region("arrays", size=16 * MIB).attach("exclusive") as memory, memory.arrays():
        for _ in range(4):
            array = np.full(MIB, 7)
            assert array.sum() == 7 * MIB
            del array
            zeros = np.zeros(MIB + 100, dtype=np.int64)
            assert not zeros.any()
            zeros += 1
            del zeros


def test_array_of_zeros_is_zero_in_memory_that_was_written(pool: Pool) -> None:
    with pool.cluster.region("arrays", size=16 * MIB).attach("exclusive") as memory:
        memory.write(0, b"x" * MIB)
        with memory.arrays():
            zeros = np.zeros(MIB // 8)
            assert not zeros.any()
            del zeros


def test_array_grows_and_shrinks(pool: Pool) -> None:
    with pool.cluster.region("arrays", size=48 * MIB).attach("exclusive") as memory, memory.arrays():
        array = np.arange(MIB)
        behind = np.ones(MIB)
        array.resize(2 * MIB, refcheck=False)
        assert np.array_equal(array[:MIB], np.arange(MIB))
        assert not array[MIB:].any()
        array.resize(10, refcheck=False)
        assert array.tolist() == list(range(10))
        assert behind.sum() == MIB
        del array, behind


def test_full_region_is_a_memory_error(pool: Pool) -> None:
    with pool.cluster.region("arrays", size=4 * MIB).attach("exclusive") as memory, memory.arrays():
        with pytest.raises(MemoryError):
            np.ones(MIB)
        kept = np.ones(MIB // 4)
        del kept


def test_array_outlives_the_block_and_keeps_the_attachment(pool: Pool) -> None:
    memory = pool.cluster.region("arrays", size=16 * MIB).attach("exclusive")
    with memory.arrays():
        array = np.arange(MIB)
    other = np.arange(MIB)
    with pytest.raises(StillExported, match="1 live"):
        memory.detach()
    # Made after the block, it is not in the region.
    del other
    assert array[-1] == MIB - 1
    del array
    memory.detach()


def test_array_outlives_the_blocks_of_a_notebook_cell(pool: Pool) -> None:
    def run_cell(turn: int) -> np.ndarray:
        with (
            weft.connect(pool.url, secret=pool.secret) as cluster,
            cluster.region("cell", size=32 * MIB, temporary=True).attach("exclusive", local=8 * MIB) as memory,
            memory.arrays(),
        ):
            return np.arange(MIB) * turn

    table = run_cell(1)
    assert table[-1] == MIB - 1
    again = run_cell(2)
    assert again[-1] == 2 * table[-1]
    del table, again
    wait_until(lambda: "cell" not in [region.name for region in pool.cluster.regions()])


def test_no_array_is_made_in_memory_that_is_gone(pool: Pool) -> None:
    memory = pool.cluster.region("arrays", size=16 * MIB).attach("exclusive")
    with memory.arrays():
        memory.detach()
        assert np.ones(MIB).sum() == MIB


def test_other_threads_use_ordinary_memory(pool: Pool) -> None:
    made: list[np.ndarray] = []
    with pool.cluster.region("arrays", size=32 * MIB).attach("exclusive") as memory:
        with memory.arrays():
            plain = threading.Thread(target=lambda: made.append(np.ones(MIB)))
            inside = contextvars.copy_context()
            copied = threading.Thread(target=lambda: inside.run(lambda: made.append(np.ones(MIB))))
            for thread in (plain, copied):
                thread.start()
                thread.join()
        assert memory.memory.exports == 1
        made.clear()


def test_memory_that_became_read_only_takes_no_arrays(pool: Pool) -> None:
    with (
        pytest.warns(RuntimeWarning, match="outlive"),
        pool.cluster.region("arrays", size=4 * MIB).attach("exclusive") as memory,
    ):
        table = memory.numpy("f8")
    del table
    with pytest.raises(ReadOnly), memory.arrays():
        pass


def test_region_with_other_buffers_is_refused(pool: Pool) -> None:
    region = pool.cluster.region("arrays", size=4 * MIB)
    with region.attach("exclusive") as memory:
        table = memory.numpy("f8")
        with pytest.raises(BadArgument, match="use another region"), memory.arrays():
            pass
        del table
    region.seal()
    with region.attach("read") as memory, pytest.raises(BadArgument, match="exclusive"):
        memory.arrays()
