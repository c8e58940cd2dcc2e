"""Reductions and comparisons in blocks give NumPy's results. Blocks are tiny here, so that small arrays have many."""

import math
import operator
import warnings
from collections.abc import Callable
from typing import Any

import dask.array
import ml_dtypes
import numpy as np
import pytest
import xarray
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays

import weft
from tests.process.conftest import MIB, Pool
from weft import errors
from weft.client.arrays.reductions import ArrayReductions
from weft.dataplane.machine import MachineMemory

pytestmark = pytest.mark.process

NAMES = ("sum", "mean", "var", "std", "min", "max", "any", "all", "argmin", "argmax")
DTYPES = ["?", "i1", "u1", ">i2", "i4", "i8", "u8", "f2", "f4", ">f4", "f8", "c8", "c16", "M8[s]", "m8[s]", "U2"]
PROPERTY = settings(max_examples=600, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))


class Local(ArrayReductions):
    """The handle's computations over a local array. It remembers its largest read."""

    name = "local"
    shape, dtype, size, nbytes = (
        property(operator.attrgetter(f"content.{one}")) for one in ("shape", "dtype", "size", "nbytes")
    )

    def __init__(self, content: np.ndarray) -> None:
        self.content, self.largest_read = content, 0

    def __getitem__(self, index: Any) -> Any:
        self.largest_read = max(self.largest_read, self.content[index].size)
        return self.content[index].copy()

    def __array__(self, *_: Any, **__: Any) -> np.ndarray:
        return self.content

    def _read_into(self, index: Any, into: np.ndarray) -> None:
        into[...] = self[index]

    def _numpy_save(self, file: Any) -> None:
        raise NotImplementedError


def outcome(call: Callable[[], Any]) -> Any:
    with warnings.catch_warnings(action="ignore"):
        try:
            return call()
        except (OverflowError, TypeError, ValueError, IndexError) as error:
            return error


@st.composite
def contents(draw: st.DrawFn) -> np.ndarray:
    dtype = np.dtype(draw(st.sampled_from(DTYPES)))
    shape = draw(arrays.array_shapes(min_dims=0, max_dims=4, min_side=draw(st.sampled_from([0, 1, 2, 2])), max_side=5))
    special = st.sampled_from([math.nan, math.inf, -math.inf]) if draw(st.booleans()) else st.nothing()
    elements = st.floats(-8, 8, width=16) | special if dtype.kind in "fc" else None
    if dtype.kind == "c":
        elements = st.builds(complex, elements, st.floats(-8, 8, width=16))
    return draw(arrays.arrays(dtype, shape, elements=elements, fill=st.nothing()))


@PROPERTY
@given(contents(), st.sampled_from(NAMES), st.integers(1, 12), st.data())
def test_reductions_equal_numpys(content: np.ndarray, name: str, count: int, data: st.DataObject) -> None:
    axes = st.none() | st.integers(-content.ndim, content.ndim) | arrays.valid_tuple_axes(content.ndim)
    options = {"axis": data.draw(axes), "keepdims": data.draw(st.booleans())}
    if name in ("var", "std"):
        options["ddof"] = data.draw(st.integers(0, 2))
    if name in NAMES[:2] and content.dtype.kind in "biu":
        options["dtype"] = data.draw(st.sampled_from([None, "f8", "i1", "c16"]))
    expected = outcome(lambda: getattr(np, name)(content, **options))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("weft.client.formats.blocks.BLOCK_BYTES", count * max(8, content.itemsize))
        found = outcome(lambda: getattr(np, name)(Local(content), **options))
    if isinstance(expected, Exception):
        assert type(found) is type(expected)
        return
    assert (type(found), found.shape, found.dtype) == (type(expected), expected.shape, expected.dtype)
    if name in NAMES[:4] and expected.dtype.kind in "fc":
        # The tolerance is for NumPy's rounding. The next test bounds Weft's.
        scale = max(1.0, np.abs(content[np.isfinite(content)].astype("c16")).max(initial=0)) ** (1 + (name == "var"))
        tolerance = np.finfo(expected.dtype).eps * max(4, content.size) * scale * (1 if name != "std" else 4)
        is_finite = np.isfinite(expected)
        assert np.array_equal(np.isfinite(found), is_finite)
        assert np.all(np.abs(np.asarray(found)[is_finite] - np.asarray(expected)[is_finite]) <= tolerance)
        assert content.dtype.kind == "c" or np.array_equal(np.isnan(found), np.isnan(expected))
    else:
        np.testing.assert_array_equal(found, expected)


@pytest.mark.parametrize("dtype", ["f2", "f4", "f8", ml_dtypes.bfloat16])
@pytest.mark.parametrize("axis", [None, 0])
def test_sums_and_variances_are_within_the_stated_tolerance(
    monkeypatch: pytest.MonkeyPatch, dtype: Any, axis: Any
) -> None:
    monkeypatch.setattr("weft.client.formats.blocks.BLOCK_BYTES", 8 * 1000)
    offset = 1e9 if dtype == "f8" else 0.1
    content = (offset + np.random.default_rng(1).random((50_000, 2)) / 2).astype(dtype)
    columns = content.astype("f8").T if axis == 0 else content.astype("f8").reshape(1, -1)
    x, eps = Local(content), float(ml_dtypes.finfo(dtype).eps)
    for name, exact in (("sum", math.fsum), ("var", lambda one: np.var((one - one[0]).astype(np.longdouble)))):
        found = np.atleast_1d(getattr(x, name)(axis)).astype("f8")
        np.testing.assert_allclose(found, [float(exact(one)) for one in columns], rtol=eps + 100 * 2.0**-53)
    assert x.largest_read == 1000


@PROPERTY
@given(contents(), st.sampled_from([operator.eq, operator.ne, operator.lt, operator.ge, np.greater]), st.data())
def test_comparisons_equal_numpys(content: np.ndarray, compare: Any, data: st.DataObject) -> None:
    shapes = st.sampled_from([content.shape, content.shape[1:], (*content.shape[:-1], 1), (2, *content.shape), (7,)])
    other = data.draw(st.sampled_from([0, 0.1, 300, "a", None, [1]]) | arrays.arrays(content.dtype, shapes))
    is_handle, order = isinstance(other, np.ndarray) and data.draw(st.booleans()), data.draw(st.sampled_from([1, -1]))
    expected = outcome(lambda: compare(*(content, other)[::order]))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("weft.client.formats.blocks.BLOCK_BYTES", 3 * content.itemsize)
        found = outcome(lambda: compare(*(Local(content), Local(other) if is_handle else other)[::order]))
    assert type(found) is type(expected)
    assert isinstance(expected, Exception) or (found.shape == expected.shape and np.array_equal(found, expected))


def test_array_larger_than_local_memory_is_reduced_compared_and_saved(
    pool: Pool, monkeypatch: pytest.MonkeyPatch, tmp_path: Any
) -> None:
    content = np.random.default_rng(2).integers(-99, 99, (1024, 1024), "i8")
    x = pool.cluster.array("x", data=content)
    monkeypatch.setattr("weft.client.formats.blocks.BLOCK_BYTES", MIB - 8)
    monkeypatch.setattr("weft.client.arrays.local_memory._CHECKED_BYTES_MIN", 0)
    monkeypatch.setattr("weft.client.arrays.local_memory._free_swap_bytes", lambda: 0)
    little = MachineMemory(total_bytes=4 * MIB, available_bytes=2 * MIB)
    monkeypatch.setattr("weft.client.arrays.local_memory.measure_memory", lambda: little)
    for name in NAMES:
        for axis in (None, 0, -1):
            np.testing.assert_allclose(getattr(np, name)(x, axis), getattr(content, name)(axis), rtol=1e-12)
    assert np.array_equal(x > 5, content > 5)
    assert np.array_equal(content[0] == x, content[0] == content)
    assert not np.isnan(x).any()
    np.save(tmp_path / "x", x)
    assert np.array_equal(np.load(tmp_path / "x.npy"), content)
    for convert in (np.asarray, np.sort, lambda x: x[:], lambda x: x + 1, lambda x: x.sum(axis=())):
        with pytest.raises(errors.ArrayTooLarge, match=r"needs 8.0 MiB of local memory.*x\.map\(\)"):
            convert(x)


def test_other_libraries_still_convert_a_handle(pool: Pool) -> None:
    x: weft.Array = pool.cluster.array("x", data=np.arange(4.0))
    assert type(xarray.DataArray(x).data) is np.ndarray
    joined = np.concatenate([x, dask.array.ones(2)])
    assert (type(joined), joined.compute().tolist()) == (dask.array.Array, [0, 1, 2, 3, 1, 1])
    assert np.concatenate([np.ma.masked_array([9.0]), x]).tolist() == [9, 0, 1, 2, 3]
