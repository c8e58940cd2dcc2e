"""Reads anything with a shape, a dtype and slicing in blocks: arrays of NumPy, zarr, h5py, Dask, xarray and PyTorch."""

import operator
from collections.abc import Iterator
from typing import Any

import numpy as np

from weft.client.formats.blocks import Block, BlockSource, Shape, block_count, block_indices, block_shape, shape_of
from weft.client.formats.element_types import numpy_dtype, numpy_value
from weft.model.errors import BadArgument


def sliceable_source(data: Any) -> BlockSource:
    """The blocks of `data`. A value without those attributes, such as a list, is converted by NumPy first."""
    if not all(hasattr(data, name) for name in ("shape", "dtype", "__getitem__")) or _is_labelled(data):
        data = np.asarray(data)
    try:
        shape = tuple(map(operator.index, data.shape))
    except TypeError:
        raise BadArgument(f"the data has the shape {data.shape}; compute its unknown lengths first") from None
    dtype = numpy_dtype(data.dtype)

    def blocks() -> Iterator[Block]:
        for index in block_indices(shape, block_shape(shape, block_count(dtype), _chunk_shape(data, shape))):
            block = np.asarray(numpy_value(data[index]))
            if block.shape != shape_of(index):
                raise BadArgument(f"a slice of the data has the shape {block.shape}, not {shape_of(index)}")
            yield index, block

    return BlockSource(shape, dtype, blocks)


def _is_labelled(data: Any) -> bool:
    """Series are in local memory, have dtypes of their own, and do not take a tuple of slices."""
    return type(data).__module__.partition(".")[0] in ("pandas", "polars")


def _chunk_shape(data: Any, shape: Shape) -> Shape | None:
    """Blocks consist of whole chunks, so that none is decoded or computed twice. Dask lists every chunk's length."""
    chunks = getattr(data, "chunks", None)
    if not isinstance(chunks, tuple) or len(chunks) != len(shape):
        return None
    return tuple(max(length) if isinstance(length, tuple) else length for length in chunks)
