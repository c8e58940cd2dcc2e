"""Translates a NumPy index into the shape of its result and the bytes that it selects. No I/O.

The rules are NumPy's. Index arrays are broadcast together, and integers count among them if there are any. Their
common shape takes their place in the result if they are adjacent, and comes first otherwise.
"""

import math
import operator
from collections.abc import Iterator
from enum import Enum, auto
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.protocols import ArrayProtocols
from weft.client.regions.array_link import Ranges

_INVALID: Final = (
    "only integers, slices (`:`), ellipsis (`...`), numpy.newaxis (`None`) and integer or boolean arrays are valid "
    "indices"
)


class Strided(NamedTuple):
    """An axis of the result: its length, and the bytes between its positions in the region."""

    length: int
    stride: int


Axis = Strided | NDArray[np.int64]
Positions = range | NDArray[np.integer[Any]]


class LengthUse(Enum):
    """How an index depends on the length of the first axis, as long as it is valid."""

    NONE = auto()
    TO_END = auto()
    FROM_END = auto()


class Selection(NamedTuple):
    """What an index selects. Each of the `axes` is strided, or lists the offsets of the index arrays' positions.

    `rows` are its positions on the first axis.
    """

    shape: tuple[int, ...]
    is_scalar: bool
    has_index_arrays: bool
    base: int
    axes: list[Axis]
    run_bytes: int
    rows: Positions
    length_use: LengthUse

    @property
    def ranges(self) -> Ranges:
        """The selected bytes, as the native core takes them."""
        return self.base, list(self.axes), self.run_bytes


def select(index: object, shape: tuple[int, ...], itemsize: int, base: int) -> Selection:
    """What `index` selects of a C-ordered array that begins at byte `base`. Raises IndexError as NumPy does."""
    if type(index) is int and shape:
        row_bytes = itemsize * math.prod(shape[1:])
        row, use = _position(index, 0, shape[0]), LengthUse.FROM_END if index < 0 else LengthUse.NONE
        first = base + row * row_bytes
        return Selection(shape[1:], len(shape) == 1, False, first, [], row_bytes, range(row, row + 1), use)
    if type(index) is slice and index.step is None and shape:
        row_bytes, rows = itemsize * math.prod(shape[1:]), range(*index.indices(shape[0]))
        first, use = base + rows.start * row_bytes if rows else base, _slice_use(index, shape[0])
        return Selection((len(rows), *shape[1:]), False, False, first, [], len(rows) * row_bytes, rows, use)
    if type(index) is np.ndarray and index.dtype == np.int64 and index.size and index.ndim and shape:
        return _listed_rows(index, shape, itemsize, base)
    items = [_item(item) for item in (index if isinstance(index, tuple) else (index,))]
    is_scalar = len(items) == len(shape) and all(isinstance(item, int) for item in items)
    has_arrays = any(isinstance(item, np.ndarray) for item in items)
    strides = [itemsize * math.prod(shape[axis + 1 :]) for axis in range(len(shape))]
    strided: list[Strided] = []
    listed: list[tuple[NDArray[Any], int | None]] = []
    advanced_axes: list[tuple[int, int]] = []
    first_item = None
    for number, item, axis in _with_axes(items, len(shape)):
        if axis == 0 and _axes_of(item):
            first_item = item
        if item is None:
            strided.append(Strided(1, 0))
        elif isinstance(item, slice):
            positions = range(*item.indices(shape[axis]))
            base += positions.start * strides[axis] if positions else 0
            strided.append(Strided(len(positions), positions.step * strides[axis]))
        else:
            if isinstance(item, int):
                base += _position(item, axis, shape[axis]) * strides[axis]
            else:
                listed += _integer_arrays(item, axis, shape)
            advanced_axes.append((number, len(strided)))
    axes: list[Axis] = list(strided)
    result = [axis.length for axis in strided]
    if has_arrays:
        offsets = _offsets(listed, shape, strides)
        result_axis = advanced_axes[0][1] if advanced_axes[-1][0] - advanced_axes[0][0] == len(advanced_axes) - 1 else 0
        axes.insert(result_axis, offsets.reshape(-1))
        result[result_axis:result_axis] = offsets.shape
    return Selection(tuple(result), is_scalar, has_arrays, base, *_merged(axes, itemsize), *_rows(first_item, shape))


def leading_mask(index: object, shape: tuple[int, ...]) -> NDArray[np.bool_] | None:
    """The index, if it is only a boolean array over the first axes."""
    item = index[0] if isinstance(index, tuple) and len(index) == 1 else index
    if not isinstance(item, np.ndarray) or item.dtype.kind != "b" or not item.ndim:
        return None
    return np.asarray(item) if item.shape == shape[: item.ndim] else None


def _listed_rows(index: NDArray[np.int64], shape: tuple[int, ...], itemsize: int, base: int) -> Selection:
    """A batch of whole rows is the most common index array, and needs none of the general rules."""
    row_bytes, lowest = itemsize * math.prod(shape[1:]), int(index.min())
    for extreme in (lowest, int(index.max())):
        _position(extreme, 0, shape[0])
    rows, use = (index % shape[0], LengthUse.FROM_END) if lowest < 0 else (index, LengthUse.NONE)
    return Selection(index.shape + shape[1:], False, True, base, [rows.reshape(-1) * row_bytes], row_bytes, rows, use)


def _item(item: Any) -> Any:
    """An item of an index as None, an ellipsis, a slice, an int, or an array of integers or booleans."""
    if item is None or item is Ellipsis or isinstance(item, slice):
        return item
    if not isinstance(item, bool | np.bool_) and not getattr(item, "ndim", 0):
        try:
            return operator.index(item)
        except TypeError:
            pass
    array = np.asarray(item)
    if array.size == 0 and not isinstance(item, np.ndarray | ArrayProtocols):
        return array.astype(np.intp)
    if array.dtype.kind not in "biu":
        is_array = isinstance(item, np.ndarray)
        raise IndexError("arrays used as indices must be of integer (or boolean) type" if is_array else _INVALID)
    return int(array) if array.ndim == 0 and array.dtype.kind != "b" else array


def _with_axes(items: list[Any], ndim: int) -> Iterator[tuple[int, Any, int]]:
    """Each item with its number in the index and its first axis. Axes that the index leaves out get whole slices."""
    ellipses, indexed = sum(item is Ellipsis for item in items), sum(map(_axes_of, items))
    if ellipses > 1:
        raise IndexError("an index can only have a single ellipsis ('...')")
    if indexed > ndim:
        raise IndexError(f"too many indices for array: array is {ndim}-dimensional, but {indexed} were indexed")
    axis = 0
    for number, item in enumerate(items if ellipses else [*items, Ellipsis]):
        for one in [slice(None)] * (ndim - indexed) if item is Ellipsis else [item]:
            yield number, one, axis
            axis += _axes_of(one)


def _axes_of(item: Any) -> int:
    if item is None or item is Ellipsis:
        return 0
    return item.ndim if isinstance(item, np.ndarray) and item.dtype.kind == "b" else 1


def _rows(item: Any, shape: tuple[int, ...]) -> tuple[Positions, LengthUse]:
    """What the valid item for the first axis selects. An array without axes has none, and counts as one row."""
    if item is None:
        return range(1), LengthUse.NONE
    length = shape[0]
    if isinstance(item, int):
        return range(item % length, item % length + 1), LengthUse.FROM_END if item < 0 else LengthUse.NONE
    if isinstance(item, slice):
        return range(*item.indices(length)), _slice_use(item, length)
    if item.dtype.kind == "b":
        return item.nonzero()[0], LengthUse.TO_END
    if item.size and item.min() < 0:
        return item.astype(np.int64) % max(1, length), LengthUse.FROM_END
    return item, LengthUse.NONE


def _slice_use(item: slice, length: int) -> LengthUse:
    start = None if item.start is None else operator.index(item.start)
    stop = None if item.stop is None else operator.index(item.stop)
    if (start or 0) < 0 or (stop or 0) < 0:
        return LengthUse.FROM_END
    if item.step is not None and operator.index(item.step) < 0:
        return LengthUse.FROM_END if start is None or start >= length else LengthUse.NONE
    return LengthUse.TO_END if stop is None or stop > length else LengthUse.NONE


def _position(position: int, axis: int, length: int) -> int:
    if not -length <= position < length:
        raise IndexError(f"index {position} is out of bounds for axis {axis} with size {length}")
    return position % length


def _integer_arrays(item: NDArray[Any], axis: int, shape: tuple[int, ...]) -> list[tuple[NDArray[Any], int | None]]:
    """The arrays of positions that an index array stands for, each with its axis. A boolean scalar has no axis."""
    if item.dtype.kind != "b":
        return [(item, axis)]
    if item.ndim == 0:
        return [(np.zeros(int(item), np.intp), None)]
    for number, length in enumerate(item.shape, axis):
        if length not in (0, shape[number]):
            raise IndexError(
                f"boolean index did not match indexed array along axis {number}; size of axis is {shape[number]} but "
                f"size of corresponding boolean axis is {length}"
            )
    return [(positions, number) for number, positions in enumerate(item.nonzero(), axis)]


def _offsets(
    listed: list[tuple[NDArray[Any], int | None]], shape: tuple[int, ...], strides: list[int]
) -> NDArray[np.int64]:
    """The byte offset of each position of the index arrays' common shape."""
    try:
        offsets = np.zeros(np.broadcast_shapes(*(positions.shape for positions, _ in listed)), np.int64)
    except ValueError:
        shapes = " ".join(str(positions.shape) for positions, _ in listed)
        message = f"shape mismatch: indexing arrays could not be broadcast together with shapes {shapes}"
        raise IndexError(message) from None
    for positions, axis in listed if offsets.size else ():
        if axis is not None:
            lowest = int(positions.min())
            for extreme in (lowest, int(positions.max())):
                _position(extreme, axis, shape[axis])
            wide = positions.astype(np.int64, copy=False)
            offsets += (wide % shape[axis] if lowest < 0 else wide) * strides[axis]
    return offsets


def _merged(axes: list[Axis], run_bytes: int) -> tuple[list[Axis], int]:
    """The axes without those whose elements are contiguous, and the bytes of each run."""
    axes = [axis for axis in axes if not isinstance(axis, Strided) or axis.length != 1]
    while axes and isinstance(last := axes[-1], Strided) and last.stride == run_bytes:
        run_bytes *= last.length
        axes.pop()
    return axes, run_bytes
