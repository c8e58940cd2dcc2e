"""Casts and broadcasts the value of an assignment as NumPy does, in parts of bounded size. No I/O."""

import math
from collections.abc import Iterator
from typing import Any

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.indexing import Selection
from weft.client.formats.blocks import bytes_of
from weft.client.formats.element_types import numpy_value


def broadcast_value(value: Any, dtype: np.dtype[Any], selection: Selection) -> NDArray[Any]:
    """A view of `value` in the selection's shape, whose cast to `dtype` cannot fail. Raises what NumPy would."""
    value = numpy_value(value)
    if selection.is_scalar:
        element = np.zeros(1, dtype)
        element[0] = value
        return element.reshape(())
    if isinstance(value, np.generic):
        array = np.zeros((), dtype)
        array[...] = value
    elif isinstance(value, np.ndarray) and (value.dtype == dtype or _is_safe_to_defer(value.dtype, dtype)):
        array = np.asarray(value)
    else:
        array = np.asarray(value, dtype)
    if (shape := array.shape) == selection.shape:
        return array
    if isinstance(value, list | tuple) and not selection.has_index_arrays and array.ndim > len(selection.shape):
        raise ValueError(f"a sequence of shape {shape} has more dimensions than the selection, {selection.shape}")
    while array.ndim > len(selection.shape) and array.shape[0] == 1:
        array = array.reshape(array.shape[1:])
    try:
        return np.broadcast_to(array, selection.shape)
    except ValueError:
        raise ValueError(f"could not broadcast input array from shape {shape} into shape {selection.shape}") from None


def contiguous_parts(value: NDArray[Any], dtype: np.dtype[Any], part_bytes: int) -> Iterator[NDArray[np.uint8]]:
    """The bytes of `value` as `dtype`, in C order. A part is only valid until the next. It is a copy only if needed."""
    scratch: NDArray[Any] | None = None
    count = max(1, part_bytes // dtype.itemsize)
    for part in _blocks(value, count):
        if part.dtype != dtype or not part.flags.c_contiguous:
            # Zeros, because assigning to a structured array leaves its padding as it is.
            scratch = np.zeros(min(count, value.size), dtype) if scratch is None else scratch
            copy = scratch[: part.size].reshape(part.shape)
            copy[...] = part
            part = copy
        yield bytes_of(part)


def repeated_bytes(value: NDArray[Any], dtype: np.dtype[Any]) -> bytes | None:
    """If `value` is one broadcast element: eight bytes whose repetition gives that element at every aligned offset."""
    if any(stride and length > 1 for stride, length in zip(value.strides, value.shape, strict=True)):
        return None
    element = np.zeros(1, dtype)
    element[...] = value.flat[:1]
    stored = element.tobytes()
    period = stored[: math.gcd(len(stored), 8)]
    return period * (8 // len(period)) if period * (len(stored) // len(period)) == stored else None


def _is_safe_to_defer(source: np.dtype[Any], target: np.dtype[Any]) -> bool:
    """Whether a cast raises for no element. A warning can be an error, so lossy casts of floats do not count."""
    is_numeric = source.kind in "biufc" and target.kind in "biufc"
    return is_numeric and (np.can_cast(source, target) or (target.kind in "biu" and source.kind in "biu"))


def _blocks(array: NDArray[Any], count: int) -> Iterator[NDArray[Any]]:
    """Views of at most `count` elements that together are the array, in C order."""
    if array.size <= count:
        yield array
    elif (rows := count // math.prod(array.shape[1:])) > 0:
        yield from (array[first : first + rows] for first in range(0, len(array), rows))
    else:
        for row in array:
            yield from _blocks(row, count)
