"""Random reads and assignments give what they give on a NumPy array, over all fixed-size dtypes and index forms."""

import importlib
import warnings
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as npst

from tests.process.conftest import Pool

pytestmark = pytest.mark.process

SCALAR_DTYPES = st.one_of(
    npst.scalar_dtypes(),
    npst.byte_string_dtypes(),
    npst.unicode_string_dtypes(),
    st.sampled_from(["g", "G", "V5"]).map(np.dtype),
)
DTYPES = SCALAR_DTYPES | npst.array_dtypes(SCALAR_DTYPES, max_size=3, allow_subarrays=True)


def examples(count: int) -> Any:
    """Without shrinking, which would create thousands of arrays."""
    return settings(max_examples=count, phases=[Phase.generate], deadline=None, suppress_health_check=list(HealthCheck))


def index_items(shape: tuple[int, ...]) -> st.SearchStrategy[Any]:
    """Items for any axis, so that many indices are wrong."""
    longest = max(shape, default=1)
    positions, small = st.integers(-longest, longest), npst.array_shapes(min_dims=0, max_dims=2, min_side=0, max_side=2)
    masks = [shape[first:end] for first in range(len(shape)) for end in range(first + 1, len(shape) + 1)]
    return st.one_of(
        positions,
        st.slices(longest),
        st.sampled_from([None, ..., slice(None), True, False, np.True_, np.int8(0), 1.5, "name", [], [0.0]]),
        st.lists(positions, max_size=2),
        npst.arrays(st.sampled_from(["i1", ">i4", "i8"]), small, elements=st.integers(-1, 1)),
        npst.arrays("u8", small, elements=st.integers(0, 1)),
        npst.arrays(bool, st.sampled_from([*masks, (1,)])),
    )


def indices(shape: tuple[int, ...]) -> st.SearchStrategy[Any]:
    forms = [
        npst.basic_indices(shape, allow_newaxis=True),
        index_items(shape),
        st.lists(index_items(shape), max_size=len(shape) + 1).map(tuple),
    ]
    return st.one_of(*forms, *([npst.integer_array_indices(shape)] if shape and all(shape) else []))


def outcome(operation: Callable[..., Any], *arguments: Any) -> Any:
    """The result, or the class of the error. What NumPy has deprecated counts as the error that it will be."""
    try:
        with warnings.catch_warnings(action="error"):
            return operation(*arguments)
    except DeprecationWarning:
        return IndexError
    except (IndexError, ValueError, TypeError, OverflowError, Warning) as error:
        return type(error)


def assert_same(found: Any, expected: Any) -> None:
    if isinstance(expected, type):
        assert found is expected
    else:
        assert (type(found), found.shape, found.dtype) == (type(expected), expected.shape, expected.dtype)
        assert found.tobytes() == expected.tobytes() or repr(found.tolist()) == repr(expected.tolist())


def random_array(shape: tuple[int, ...], dtype: np.dtype, rng: np.random.Generator) -> np.ndarray:
    """Bytes that are valid in every dtype: as a character, as a boolean, and in either byte order."""
    array = np.zeros(shape, dtype)
    if dtype.names:
        for name in dtype.names:
            array[name] = random_array(array[name].shape, array[name].dtype, rng)
    elif dtype.kind == "V":
        array.reshape(-1).view("u1")[:] = rng.integers(256, size=array.nbytes)
    else:
        array[...] = rng.integers(2 if dtype.kind == "b" else 100, size=shape).astype(dtype)
    return array


@pytest.mark.parametrize("count", [40, pytest.param(1_500, marks=[pytest.mark.long, pytest.mark.timeout(900)])])
def test_reads_and_assignments_match_numpy(pool: Pool, count: int) -> None:
    @examples(count)
    @given(st.data(), DTYPES, npst.array_shapes(min_dims=0, max_dims=4, min_side=0, max_side=5))
    def compare(data: st.DataObject, dtype: np.dtype, shape: tuple[int, ...]) -> None:
        rng = np.random.default_rng(0)
        remote, local = pool.cluster.array("x", shape, dtype), random_array(shape, dtype, rng)
        try:
            remote[...] = local
            for index in data.draw(st.lists(indices(shape), min_size=12, max_size=12)):
                expected = outcome(local.__getitem__, index)
                if isinstance(index, str):
                    expected = IndexError  # Fields are not supported.
                assert_same(outcome(remote.__getitem__, index), expected)
                if not isinstance(expected, type):
                    value_shape = data.draw(st.sampled_from([expected.shape, expected.shape[1:], ()]))
                    local[index] = remote[index] = random_array(value_shape, dtype, rng)
                    assert_same(remote[...], local)
        finally:
            remote.delete()

    compare()


def test_indices_of_numpys_own_suite(pool: Pool) -> None:
    """Every index that NumPy tries on itself gives the same here."""
    suite = importlib.import_module("numpy._core.tests.test_indexing").TestMultiIndexingAutomated()
    arrays: dict[tuple[int, ...], Any] = {}
    checked = []

    def check(array: np.ndarray, index: Any) -> None:
        if array.shape not in arrays:
            arrays[array.shape] = pool.cluster.array(f"x{len(arrays)}", array.shape, array.dtype)
        remote, local = arrays[array.shape], array.copy()
        remote[...] = local
        assert_same(outcome(remote.__getitem__, index), expected := outcome(local.__getitem__, index))
        if not isinstance(expected, type):
            local[index] = remote[index] = -1 - expected
            assert_same(remote[...], local)
        checked.append(index)

    suite._check_multi_index = suite._check_single_index = check
    for test in (suite.test_boolean, suite.test_multidim, suite.test_1d):
        test()
    assert len(checked) > 2_000


def test_array_like_without_axes_is_an_integer_index(pool: Pool) -> None:
    class One:
        def __array__(self, dtype: object = None, copy: object = None) -> np.ndarray:
            return np.array(1)

    remote, local = pool.cluster.array("x", (2, 2), int), np.arange(4).reshape(2, 2)
    remote[...] = local
    for index in (One(), (0, One()), ([0], One())):
        assert_same(remote[index], local[index])


def test_values_are_cast_and_broadcast_as_by_numpy(pool: Pool) -> None:
    values = [
        *(1, -1, 300, 2**70, 1.5, float("nan"), 2j, True, None, "7", "seven", b"7", np.int64(300), np.float64(1e30)),
        *(
            [1, 2, 3],
            [1, 2],
            [[1, 2, 3]],
            [[[1, 2, 3]]],
            [1, "x", 3],
            (1, 2.5),
            [[1], [2, 3]],
            np.array(["1", "x", "3"]),
        ),
        *(np.arange(300, 303), np.ones((1, 1, 3)), np.ones((2, 1, 3)), np.array([1, 2, np.nan]), np.arange(6)[::-2]),
    ]
    for number, dtype in enumerate(["u1", ">i4", "f2", "c8", "?", "U3", "S2", "M8[D]", [("a", "i2"), ("b", "f4")]]):
        remote, local = pool.cluster.array(f"x{number}", (2, 3), dtype), np.zeros((2, 3), dtype)
        for index in [(1, 2), 1, ..., ([1, 0],), (slice(None), slice(None, None, -1))]:
            for value in values:
                changed = local.copy()
                expected, found = outcome(changed.__setitem__, index, value), outcome(remote.__setitem__, index, value)
                assert (found is None) == (expected is None), (dtype, index, value, found, expected)
                # Unlike NumPy's, an assignment that fails changes nothing.
                local = changed if expected is None else local
                assert remote[...].tobytes() == local.tobytes(), (dtype, index, value)


def test_selections_span_lenders_frames_and_parts(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.client.arrays.copying._PART_BYTES_MAX", 1_000_003)
    monkeypatch.setattr("weft.client.arrays.spans._WINDOW_BYTES", 100_003)
    rng, shape = np.random.default_rng(1), (41, 3_001, 23)
    remote, local = pool.cluster.array("x", shape, "i4", replicas=2), np.zeros(shape, "i4")
    rows = rng.integers(-3_001, 3_001, size=2_000)
    every = np.s_[:]
    for index in [
        *(..., np.s_[::-1], np.s_[..., 5], np.s_[:, ::2], np.s_[..., ::-3], np.s_[3:, ::-1, 2:19], np.s_[7, :, 1:]),
        *((every, rows), (rows % 41, every, rows % 23), rng.random(shape[:2]) < 0.3, rng.random(shape) < 0.05),
    ]:
        local[index] = remote[index] = rng.integers(1 << 31, size=local[index].shape)
        assert np.array_equal(remote[index], local[index])
        assert np.array_equal(remote, local)
    flat = pool.cluster.array("flat", 3_000_017, "u2")
    flat[:] = expected = rng.integers(1 << 16, size=len(flat))
    for index in (np.s_[::-1], np.s_[5::7], np.s_[-2::-31]):
        assert np.array_equal(flat[index], expected[index])


@pytest.mark.parametrize("run_cost_bytes", [16, 200, 1e9])
def test_spans_give_what_named_runs_give(pool: Pool, monkeypatch: pytest.MonkeyPatch, run_cost_bytes: float) -> None:
    """Whichever axes are covered by spans, and however often those are split."""
    monkeypatch.setattr("weft.client.arrays.spans._run_cost_bytes", lambda _: run_cost_bytes)
    monkeypatch.setattr("weft.client.arrays.spans._RUNS_MIN", 1)
    monkeypatch.setattr("weft.client.arrays.spans._WINDOW_BYTES", 256)
    monkeypatch.setattr("weft.client.arrays.spans._SPANNED_RUN_BYTES_MAX", 100)
    monkeypatch.setattr("weft.client.arrays.spans._TAKEN_MAX", 7)
    shape, rng, every = (5, 7, 4, 6), np.random.default_rng(2), np.s_[:]
    for number, dtype in enumerate(["u1", "V3", "f8", "c16"]):
        remote, local = pool.cluster.array(f"x{number}", shape, dtype), random_array(shape, np.dtype(dtype), rng)
        remote[...] = local
        for _ in range(60):
            listed = rng.integers(-4, 4, size=(4, rng.integers(1, 9)))
            choices = [[every, np.s_[::-1], np.s_[1::2], np.s_[::-3], 2, positions] for positions in listed]
            index = tuple(items[rng.integers(len(items))] for items in choices)
            assert_same(remote[index], local[index])
        for axes in range(1, 5):
            mask = rng.random(shape[:axes]) < rng.random()
            assert_same(remote[mask], local[mask])
            assert_same(remote[np.asfortranarray(mask), ...], local[mask])


def test_dense_selections_take_few_requests_and_sparse_ones_few_bytes(
    pool: Pool, monkeypatch: pytest.MonkeyPatch
) -> None:
    remote, local = pool.cluster.array("x", (1 << 19, 4), "i4"), np.arange(1 << 21, dtype="i4").reshape(-1, 4)
    remote[...] = local
    link, read, reads, rng = remote._link, remote._link.read, [], np.random.default_rng(3)

    def counted(ranges: Any, start: int, into: memoryview, check: Any) -> None:
        reads.append((len(into) // ranges[2], len(into)))
        read(ranges, start, into, check)

    def cost(index: Any, bytes_per_s: float) -> list[int]:
        """The named runs, and the bytes."""
        reads.clear()
        link.bytes_per_s = bytes_per_s
        assert np.array_equal(remote[index], local[index])
        return np.sum(reads, axis=0).tolist()

    monkeypatch.setattr(link, "read", counted)
    shuffled = rng.permutation(len(local))
    for index in (local % 2 == 0, shuffled, (shuffled, 1), np.s_[:, [3, 0]], np.s_[::2, ::2], np.s_[::-1]):
        runs, size_bytes = cost(index, 1e9)
        assert runs == 1
        assert size_bytes <= local.nbytes
    assert cost(shuffled[:1000], 1e9) == [1000, 16_000]
    assert cost(np.s_[::8, 0], 1e9)[0] == 1
    assert cost(np.s_[::8, 0], 1e7) == [1 << 16, 4 << 16], "on a slow link, the gaps cost more than the names"


def test_scalars_are_stored_without_sending_their_bytes(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    sent, not_periodic = [], [("S3", b"abc"), ("c16", 1j)]
    for number, (dtype, value) in enumerate([("u1", 7), (">i2", -2), ("f8", 1.5), ("S3", b""), *not_periodic]):
        is_sent = (dtype, value) in not_periodic
        remote = pool.cluster.array(f"x{number}", (3_001, 101), dtype, replicas=2)
        remote[...] = local = random_array(remote.shape, remote.dtype, np.random.default_rng(number))
        write = remote._link.write
        monkeypatch.setattr(remote._link, "write", lambda *arguments, write=write: sent.append(write(*arguments)))
        for index in (np.s_[7::3, 5:90], np.s_[[9, 2], ::-2], np.s_[1_000:]):
            sent.clear()
            local[index] = remote[index] = value
            assert (remote[...].tobytes() == local.tobytes(), bool(sent)) == (True, is_sent), (dtype, index)
        remote.delete()
