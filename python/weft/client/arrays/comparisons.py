"""Compares large arrays block by block, so that only the result has to fit into local memory."""

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.local_memory import local_array
from weft.client.formats.blocks import Index, block_count, block_indices, block_shape, prefetched

PREDICATES: Final = frozenset(
    {np.equal, np.not_equal, np.less, np.less_equal, np.greater, np.greater_equal, np.isnan, np.isinf, np.isfinite}
)
_SCALARS: Final = (bool, int, float, complex, str, bytes, np.generic)


def compare_in_blocks(function: Callable[..., Any], operands: Sequence[Any], handle: type) -> NDArray[np.bool_] | None:
    """Apply a predicate to operands of which some are of type `handle`.

    Returns None where NumPy should get whole arrays: if they are small, broadcast to a larger shape, or have types
    with their own rules.
    """
    handles: list[Any] = [one for one in operands if isinstance(one, handle)]
    largest = max(handles, key=lambda one: one.size, default=None)
    if largest is None or largest.size <= (count := block_count(largest.dtype)):
        return None
    shape = largest._confirmed_shape()  # noqa: SLF001
    if not all(isinstance(one, (handle, *_SCALARS)) or type(one) in (np.ndarray, list, tuple) for one in operands):
        return None

    def sliceable(operand: Any) -> Any:
        # Python's scalars must stay what they are: NumPy gives them the other operand's precision.
        is_ready = isinstance(operand, _SCALARS) or getattr(operand, "shape", None) == shape
        return operand if is_ready else np.broadcast_to(np.asarray(operand), shape)

    try:
        # A handle that occurs twice is read once, so that a concurrent write cannot make it differ from itself.
        distinct = {id(one): sliceable(one) for one in operands}
    except ValueError:
        return None

    def read(index: Index) -> tuple[Index, list[Any]]:
        parts = {key: one if isinstance(one, _SCALARS) else one[index] for key, one in distinct.items()}
        return index, [parts[id(one)] for one in operands]

    result = local_array(shape, np.dtype(bool), largest.name)
    with closing(prefetched(map(read, block_indices(shape, block_shape(shape, count))))) as blocks:
        for index, parts in blocks:
            result[index] = function(*parts)
    return result
