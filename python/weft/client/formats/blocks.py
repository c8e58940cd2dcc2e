"""Divides an array into blocks that fit into local memory, and reads the next one while the caller uses the last."""

import math
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import cycle
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.runtime.call_threads import CallThreads

Shape = tuple[int, ...]
Index = tuple[slice, ...]
Block = tuple[Index, NDArray[Any]]
ReadInto = Callable[[Index, NDArray[Any]], object]

BLOCK_BYTES: Final = 32 << 20
"""Enough for several transfer threads and for a request to every lender. Two blocks are in memory at a time."""
_ITEM_BYTES_MIN: Final = 8
"""Computations make copies in float64, so their blocks have no more elements than one of that type."""


@dataclass(frozen=True, eq=False)
class BlockSource:
    """An array that is read block by block. A block is valid until the second next one is requested.

    With `torch_dtype`, it is a tensor of that type, and `dtype` is only as many raw bytes.
    """

    shape: Shape
    dtype: np.dtype[Any]
    blocks: Callable[[], Iterator[Block]]
    torch_dtype: str | None = None

    @property
    def nbytes(self) -> int:
        """The size of the elements in bytes."""
        return math.prod(self.shape) * self.dtype.itemsize


def block_count(dtype: np.dtype[Any], *, computes: bool = False) -> int:
    """The number of elements in a block."""
    return max(1, BLOCK_BYTES // max(dtype.itemsize, _ITEM_BYTES_MIN if computes else 1))


def block_shape(shape: Shape, count: int, unit: Shape | None = None) -> Shape:
    """The largest multiple of `unit` with at most `count` elements, and at least one unit. Later axes grow first."""
    lengths = [max(1, min(length, step)) for length, step in zip(shape, unit or [1] * len(shape), strict=True)]
    for axis in reversed(range(len(shape))):
        others = math.prod(lengths) // lengths[axis]
        if others * shape[axis] > count:
            lengths[axis] *= max(1, count // (others * lengths[axis]))
            break
        lengths[axis] = max(1, shape[axis])
    return tuple(lengths)


def block_indices(shape: Shape, block: Shape, inner_axes: Sequence[int] = ()) -> Iterator[Index]:
    """The index of each block, in C order, except that `inner_axes` vary fastest."""
    if 0 in shape:
        return
    # `itertools.product` would first list all starts on each axis, and a sparse source can have any length.
    fastest_first = sorted(range(len(shape)), key=lambda axis: axis in inner_axes)[::-1]
    starts = [0] * len(shape)
    while True:
        yield tuple(slice(start, min(start + step, end)) for start, step, end in zip(starts, block, shape, strict=True))
        for axis in fastest_first:
            starts[axis] += block[axis]
            if starts[axis] < shape[axis]:
                break
            starts[axis] = 0
        else:
            return


def shape_of(index: Index) -> Shape:
    """The shape of a block."""
    return tuple(part.stop - part.start for part in index)


def read_blocks(
    shape: Shape, dtype: np.dtype[Any], read: ReadInto, block: Shape | None = None, inner_axes: Sequence[int] = ()
) -> Iterator[Block]:
    """Read each block into one of two buffers. By default, the blocks together are the elements in C order."""
    if block is None and 0 < math.prod(shape) <= block_count(dtype):
        index, into = tuple(slice(0, length) for length in shape), np.empty(shape, dtype)
        read(index, into)
        yield index, into
        return
    block = block_shape(shape, block_count(dtype)) if block is None else block
    buffers = cycle(np.empty(math.prod(block), dtype) for _ in range(2))
    for index in block_indices(shape, block, inner_axes):
        into = next(buffers)[: math.prod(shape_of(index))].reshape(shape_of(index))
        read(index, into)
        yield index, into


def prefetched[T](items: Iterable[T]) -> Generator[T]:
    """The same items. A thread produces each while the caller uses the one before. Close it after an error."""
    wrapped = ((item,) for item in items)
    with CallThreads(1, "weft-prefetch") as thread:
        pending = thread.submit(next, wrapped, None)
        while (found := pending.result()) is not None:
            pending = thread.submit(next, wrapped, None)
            yield found[0]


def bytes_of(array: NDArray[Any]) -> NDArray[np.uint8]:
    """The bytes of a C-contiguous array, without a copy. Unlike `memoryview`, this works for every dtype."""
    return np.asarray(array).reshape(-1).view(np.uint8)
