"""Reads anything with a shape, a dtype and slicing in blocks: arrays of NumPy, zarr, h5py, Dask, xarray and PyTorch."""

import math
import operator
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.formats.blocks import (
    Block,
    BlockSource,
    Index,
    Shape,
    block_count,
    block_indices,
    block_shape,
    bytes_of,
    shape_of,
)
from weft.client.formats.element_types import numpy_dtype, numpy_value
from weft.model.errors import BadArgument

_CHUNKS_MAX: Final = 1_024
"""In one block. A library needs kilobytes for each chunk of a slice, however small the chunk is."""


def sliceable_source(data: Any, target: np.dtype[Any] | None = None) -> BlockSource:
    """The blocks of `data`, which the caller casts to `target` if it is given. This reads the first block.

    A value without those attributes, such as a list, is converted by NumPy first.
    """
    if hasattr(type(data), "nnz"):
        raise BadArgument("the data is a sparse array, and Weft's are dense; pass data.toarray() or data.todense()")
    if type(data).__module__ == "tensorstore":
        data = data.translate_to[0] if data.ndim else data  # A slice keeps the coordinates of the whole.
    if not all(hasattr(data, name) for name in ("shape", "dtype", "__getitem__")) or _is_labelled(data):
        data = np.asarray(data)
    try:
        shape = tuple(map(operator.index, data.shape))
    except TypeError:
        raise BadArgument(f"the data has the shape {data.shape}; compute its unknown lengths first") from None
    # As in NumPy, the axes of a subarray dtype follow the others. Such data is indexed by its own axes only.
    dtype, own_ndim = numpy_dtype(data.dtype), len(shape)
    dtype, shape = dtype.base, shape + dtype.shape
    chunk, count = _chunk_shape(data, shape), block_count(dtype)
    if chunk is not None:
        count = min(count, _CHUNKS_MAX * math.prod(max(1, min(pair)) for pair in zip(chunk, shape, strict=True)))
    lengths = block_shape(shape, count, chunk)
    first = [_read(data, index, own_ndim) for index in islice(block_indices(shape, lengths), 1)]
    # A packed netCDF variable has the dtype of its stored integers, and its slices are floats.
    if first and not np.can_cast(first[0].dtype, dtype):
        dtype = first[0].dtype

    def blocks() -> Iterator[Block]:
        for index in block_indices(shape, lengths):
            block = first.pop() if first else _read(data, index, own_ndim)
            if target is None and not np.can_cast(block.dtype, dtype):
                raise BadArgument(f"the data has slices of {dtype} and of {block.dtype}; pass a dtype that holds both")
            yield index, _unmasked(block, dtype if target is None else target)

    return BlockSource(shape, dtype, blocks)


def _read(data: Any, index: Index, own_ndim: int) -> NDArray[Any]:
    found = data[index[:own_ndim]]
    # Dask's conversion to an `ndarray` drops masks.
    found = numpy_value(found.compute() if hasattr(type(found), "__dask_graph__") else found)
    block = np.asanyarray(found, None if hasattr(found, "dtype") else numpy_dtype(data.dtype))
    if own_ndim < len(index):
        within_elements: Any = (..., *index[own_ndim:])
        block = block[within_elements]
    if block.shape != shape_of(index):
        raise BadArgument(f"a slice of the data has the shape {block.shape}, not {shape_of(index)}")
    return block


def _unmasked(block: NDArray[Any], dtype: np.dtype[Any]) -> NDArray[Any]:
    """Masked elements become NaN or NaT, as in xarray."""
    if not isinstance(block, np.ma.MaskedArray) or not bytes_of(np.ascontiguousarray(block.mask)).any():
        return np.asarray(block)
    if dtype.kind not in "fcmM":
        raise BadArgument(
            f"the data has masked elements, which {dtype} cannot mark; pass a floating-point dtype to get NaN for "
            "them, or replace them with numpy.ma.filled"
        )
    filled = np.full(block.shape, "NaT" if dtype.kind in "mM" else np.nan, dtype)
    np.copyto(filled, block.data, casting="unsafe", where=~block.mask)
    return filled


def _is_labelled(data: Any) -> bool:
    """Series are in local memory, have dtypes of their own, and do not take a tuple of slices."""
    return type(data).__module__.partition(".")[0] in ("pandas", "polars")


def _chunk_shape(data: Any, shape: Shape) -> Shape | None:
    """Blocks consist of whole chunks, so that none is decoded or computed twice. Dask lists every chunk's length."""
    try:
        chunks = getattr(data, "chunks", None)
    except NotImplementedError:  # A zarr array with chunks of several sizes.
        chunks = getattr(data, "read_chunk_sizes", None)
    if not isinstance(chunks, tuple) or len(chunks) != len(shape):
        return None
    return tuple(max(length) if isinstance(length, tuple) else length for length in chunks)
