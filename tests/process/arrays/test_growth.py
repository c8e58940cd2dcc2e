"""Arrays that are appended to and resized, and small ones."""

import io
import pickle
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest

import weft
from harness.waiting import wait_until
from tests.process.arrays.test_operation_costs import cost as cost
from tests.process.conftest import MIB
from weft import errors
from weft.client.arrays.resizing import Resizer
from weft.client.regions import array_link
from weft.client.regions.array_link import ArrayLink

pytestmark = pytest.mark.process

KIB = 1 << 10


@pytest.fixture
def other(pool):
    """A client that shares no grant with the pool's."""
    with weft.connect(pool.url, secret=pool.secret) as cluster:
        yield cluster


def numbered(first, count, columns=128):
    return np.arange(first * columns, (first + count) * columns, dtype="i8").reshape(count, columns)


@pytest.mark.parametrize("replicas", [1, 2])
def test_array_grows_from_no_rows_over_several_bands(pool, other, replicas):
    x = pool.cluster.array("x", (0, 128), "i8", replicas=replicas)
    reader, length = other.array("x"), 0
    assert reader[:].shape == (0, 128)
    for count in (1, 2, 300, 1500, 700, 5000, 1):
        assert x.append(numbered(length, count)) == length
        length += count
        np.testing.assert_array_equal(reader[-1], numbered(length - 1, 1)[0])
        assert (reader.shape, len(reader)) == ((length, 128), length)
    np.testing.assert_array_equal(reader[:], numbered(0, length))
    assert len(x.region.layout.bands) > 2
    assert pool.cluster.array("x", (0, 128), "i8", replicas=replicas).shape == (length, 128)


@pytest.mark.parametrize(
    "index", [-1, 3, slice(None), slice(3, None), slice(None, None, -1), slice(1, 9), [0, -1], [3], ..., (..., 0)]
)
@pytest.mark.parametrize("was_resized", [False, True])
def test_stale_handle_indexes_with_the_new_length(pool, other, index, was_resized):
    x = pool.cluster.array("x", data=numbered(0, 3 - was_resized))
    if was_resized:
        x.append(numbered(2, 1))
    reader, writer = other.array("x"), pickle.loads(pickle.dumps(x))
    reader[0], writer[0]
    x.append(numbered(3, 2))
    expected = numbered(0, 5)
    np.testing.assert_array_equal(reader[index], expected[index])
    writer[index] = expected[index] = -1
    np.testing.assert_array_equal(x[:], expected)


@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("index", [-1, [0, 3000, -1]])
def test_assignment_from_the_end_asks_for_no_length_until_it_is_refused(pool, other, monkeypatch, replicas, index):
    x, expected = pool.cluster.array("x", data=numbered(0, 5000), replicas=replicas), numbered(0, 5002)
    writer, questions, ask_length = other.array("x"), [], ArrayLink.ask_length
    monkeypatch.setattr(array_link, "_WARM_S", 600.0)
    writer[index] = expected[:5000][index] = -1
    monkeypatch.setattr(ArrayLink, "ask_length", lambda link, **named: questions.append(link) or ask_length(link))
    writer[index] = expected[:5000][index] = -2
    assert not questions
    x.append(numbered(5000, 2))
    writer[index] = expected[index] = -3
    np.testing.assert_array_equal(x[:], expected)


def test_assignment_from_the_end_that_was_stored_in_part_is_not_repeated(pool, other, monkeypatch):
    x, writer, write = pool.cluster.array("x", data=[1, 2, 3]), other.array("x"), ArrayLink.write

    def in_two_parts(link, ranges, start, data, *rest):
        monkeypatch.setattr(ArrayLink, "write", write)
        write(link, ranges, start, data[:8], *rest)
        x.append([4])
        write(link, ranges, start + 8, data[8:], *rest)

    monkeypatch.setattr(ArrayLink, "write", in_two_parts)
    with pytest.raises(errors.RegionNotReady, match="count from its start"):
        writer[-2:] = np.array([8, 9])
    assert x[:].tolist() == [1, 8, 3, 4]


def test_removed_rows_are_out_of_reach_and_return_as_zeros(pool, other):
    x = pool.cluster.array("x", (0, 128), "i8")
    x.append(numbered(1, 9000))
    stale, before = other.array("x"), x.region.info.reserved_bytes
    assert stale[8999].any()
    x.resize((10, 128))
    assert x.region.info.reserved_bytes < before
    with pytest.raises(IndexError):
        stale[10] = 7
    with pytest.raises(IndexError):
        pickle.loads(pickle.dumps(x))[8999]
    x.resize((9000, 128))
    np.testing.assert_array_equal(stale[:10], numbered(1, 10))
    assert not stale[10:].any()


def test_next_growth_zeroes_what_an_interrupted_shrink_has_left(pool, other, monkeypatch):
    x = pool.cluster.array("x", data=[1, 2, 3, 4])
    with monkeypatch.context() as patch:
        patch.setattr(Resizer, "_clear", lambda resizer: None)
        x.resize(1)
    other.array("x").resize(4)
    assert x[:].tolist() == [1, 0, 0, 0]


def test_append_writes_only_the_rows_that_a_concurrent_shrink_has_left(pool, other, monkeypatch):
    x, publish = pool.cluster.array("x", data=[1]), Resizer._publish

    def after_others(*arguments):
        monkeypatch.setattr(Resizer, "_publish", publish)
        other.array("x").resize(2)
        other.array("x").append([8, 9])
        publish(*arguments)

    monkeypatch.setattr(Resizer, "_publish", after_others)
    assert x.append([2, 3, 4]) == 1
    assert x[:].tolist() == [1, 2, 8, 9]


@pytest.mark.parametrize("use", [list, np.sum, lambda x: x.save(io.BytesIO())])
def test_deleted_array_is_not_taken_for_the_empty_one_that_it_was(pool, other, use):
    x = pool.cluster.array("x", (0, 128), "i8")
    other.array("x").append(numbered(0, 2))
    other.array("x").delete()
    with pytest.raises(errors.RegionNotFound):
        use(x)
    with pytest.raises(errors.RegionNotFound):
        pool.cluster.array("copy", data=x)


def test_shrink_during_a_save_is_named(pool, other, monkeypatch, tmp_path):
    x, read = pool.cluster.array("x", data=numbered(0, 9)), weft.Array.read
    monkeypatch.setattr(
        weft.Array, "read", lambda *given, out: other.array("x").resize((2, 128)) or read(*given, out=out)
    )
    with pytest.raises(errors.RegionNotReady, match="was shrunk"):
        x.save(tmp_path / "x.npy")
    assert not (tmp_path / "x.npy").exists()


def test_threads_append_whole_blocks(pool):
    x = pool.cluster.array("x", (0, 512), "i8")
    with ThreadPoolExecutor(6) as threads:
        firsts = list(threads.map(lambda number: x.append(np.full((10, 512), number)), range(150)))
    assert sorted(firsts) == list(range(0, 1500, 10))
    content = x[:]
    assert all((content[first : first + 10] == number).all() for number, first in enumerate(firsts))


def test_indexing_a_growing_array_asks_no_coordinator(pool, other, cost):
    x = pool.cluster.array("x", (1000,), "i8")
    x.resize(10)
    x.append([1])
    reader = other.array("x")
    reader[0]
    assert cost(lambda: x.append([7]))["requests"] == 1
    seen = []
    assert cost(lambda: seen.extend([reader[-1], reader[11], reader[:][-1], len(reader)]))["requests"] == 0
    assert seen == [7, 7, 7, 12]


def test_refused_changes_leave_the_array_as_it_was(pool):
    x = pool.cluster.array("x", data=np.ones((2, 3), "i4"))
    for rows, error in (([1, 2, 3], ValueError), ([[1, 2]], ValueError), ([["a", "b", "c"]], ValueError)):
        with pytest.raises(error):
            x.append(rows)
    for shape in ((2, 4), 5, (-1, 3)):
        with pytest.raises(errors.BadArgument):
            x.resize(shape)
    with pytest.raises(errors.ArrayTooLarge, match="more memory"):
        x.resize((200 * MIB, 3))
    with pytest.raises(errors.RegionSealed, match="unseal"):
        x.seal().append([[1, 2, 3]])
    assert x[:].tolist() == [[1] * 3] * 2


def test_array_grows_into_the_last_memory_of_the_pool(pool):
    x = pool.cluster.array("x", (0, MIB), "u1", replicas=1)
    for rows in (60, 100, 126, 127):
        x.resize((rows, MIB))
    x[-1] = 1
    assert x[126, -1] == 1


def test_sealed_reader_sees_rows_that_were_appended_between_two_seals(pool, other):
    x = pool.cluster.array("x", data=[1])
    x.append([2])
    x.seal()
    reader = other.array("x")
    assert reader[:].tolist() == [1, 2]
    x.unseal().append([3])
    x.seal()
    assert reader[:].tolist() == [1, 2, 3]


def test_region_of_a_grown_array_is_its_npy_file(pool, tmp_path):
    x = pool.cluster.array("x", (0, 128), "i8")
    x.append(numbered(0, 3000))
    with x.region.attach("exclusive") as memory:
        (tmp_path / "mapped.npy").write_bytes(memory.read(0, x.region.size_bytes))
    x.append(numbered(3000, 1))
    np.testing.assert_array_equal(x.seal().map(), numbered(0, 3001))
    assert pool.command("region", "save", "x", str(tmp_path / "sealed.npy")).exit_code == 0
    np.testing.assert_array_equal(np.load(tmp_path / "mapped.npy"), numbered(0, 3000))
    np.testing.assert_array_equal(np.load(tmp_path / "sealed.npy"), numbered(0, 3001))


def descriptors(pool):
    return sum(len(list(Path(f"/proc/{node.child.pid}/fd").iterdir())) for node in pool.nodes.values())


def test_small_arrays_and_values_reserve_pages_and_no_descriptor(pool):
    pool.cluster.array("first", (1000,), "f4", replicas=2)
    before = descriptors(pool)
    for number in range(60):
        pool.cluster.array(f"x{number}", (1000,), "f4", replicas=2)
        pool.cluster.share(f"v{number}", {"epoch": number}, replicas=2)
    assert descriptors(pool) - before < 20
    assert sum(region.info.reserved_bytes for region in pool.cluster.regions()) == 61 * 8 * KIB + 60 * 4 * KIB
    assert pool.cluster.shared("v59") == {"epoch": 59}


def test_memory_of_a_deleted_small_array_is_reused_as_zeros(pool):
    pool.cluster.array("kept", data=[1], replicas=2)
    pool.cluster.array("old", data=np.ones(5000), replicas=2).delete()
    assert not pool.cluster.array("new", (5000,), "f8", replicas=2)[:].any()


def test_small_arrays_move_off_a_drained_lender(pool):
    arrays = [pool.cluster.array(f"x{number}", data=np.full(1000, number), replicas=1) for number in range(6)]
    assert pool.command("node", "drain", "a", "--wait").exit_code == 0
    wait_until(lambda: all(x.region.layout.bands[0].extents[0].replicas[0].node_id == "b" for x in arrays))
    assert [set(x[:].tolist()) for x in arrays] == [{number} for number in range(6)]
