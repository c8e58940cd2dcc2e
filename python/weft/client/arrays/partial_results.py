"""Reduces an array block by block: what is kept of each block, and how that is merged. No I/O.

Floating-point sums are accumulated in float64 or wider. Variances are merged by the formula of Chan, Golub and LeVeque.
"""

import functools
import math
from collections.abc import Callable, Iterable
from itertools import groupby
from typing import Any, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from weft.client.formats.blocks import Block, Index, Shape
from weft.client.formats.element_types import is_ml_float

_UFUNCS: Final = {"min": np.minimum, "max": np.maximum, "any": np.logical_or, "all": np.logical_and}


class Request(NamedTuple):
    """The method `name` of an array, over `axes`."""

    name: str
    shape: Shape
    dtype: np.dtype[Any]
    axes: tuple[int, ...]
    result_dtype: np.dtype[Any]
    ddof: float

    @property
    def element_count(self) -> int:
        """The number of elements that give one of the result."""
        return math.prod(self.shape[axis] for axis in self.axes)


class _Steps(NamedTuple):
    of_block: Callable[[Index, NDArray[Any]], Any]
    merge: Callable[[Any, Any], Any]
    finish: Callable[[Any], Any] = lambda state: state


def is_supported(name: str, dtype: np.dtype[Any], given_dtype: np.dtype[Any] | None) -> bool:
    """Whether a method can be computed in blocks, for elements of `dtype` and with this `dtype` argument."""
    if dtype.kind in "mM":
        return name in ("min", "max", "argmin", "argmax")
    is_exact = name == "sum" and given_dtype is not None and given_dtype.kind in "biu"
    is_wide = given_dtype is None or given_dtype.kind == "c" or (_is_float(given_dtype) and dtype.kind != "c")
    return (dtype.kind in "biufc" or is_ml_float(dtype)) and (is_exact or is_wide)


def reduce_blocks(request: Request, blocks: Iterable[Block], into: NDArray[Any]) -> None:
    """Fill a result that keeps the reduced axes. The blocks of each part of it must be consecutive, and in C order."""
    steps = _steps(request)

    def part_of_result(block: Block) -> Index:
        return tuple(slice(None) if axis in request.axes else part for axis, part in enumerate(block[0]))

    for part, group in groupby(blocks, part_of_result):
        # float32 holds every value of these types, and has all operations.
        widened = ((index, block.astype(np.float32) if is_ml_float(block.dtype) else block) for index, block in group)
        into[part] = steps.finish(functools.reduce(steps.merge, (steps.of_block(*block) for block in widened)))


def _steps(request: Request) -> _Steps:
    name, axes = request.name, request.axes
    if name in _UFUNCS:
        return _Steps(lambda _, block: getattr(block, name)(axes, keepdims=True), _UFUNCS[name])
    if name in ("argmin", "argmax"):
        return _positions(request)
    wide = _accumulator(request)
    if name in ("var", "std"):
        return _deviations(request, wide)
    total = _Steps(lambda _, block: block.sum(axes, wide, keepdims=True), np.add)
    return total if name == "sum" else total._replace(finish=lambda state: state / request.element_count)


def _is_float(dtype: np.dtype[Any]) -> bool:
    return dtype.kind == "f" or is_ml_float(dtype)


def _accumulator(request: Request) -> np.dtype[Any]:
    if request.result_dtype.kind in "biu":
        return request.result_dtype
    return np.result_type(np.float64, *(one for one in (request.dtype, request.result_dtype) if not is_ml_float(one)))


def _deviations(request: Request, wide: np.dtype[Any]) -> _Steps:
    """The state is a count, the mean's distance from an origin, that origin, and the sum of squared deviations.

    The origin is an element. Means that are large compared with their differences would lose those to rounding.
    """
    axes = request.axes

    def squared(values: NDArray[Any]) -> Any:
        return values.real**2 + values.imag**2 if values.dtype.kind == "c" else np.square(values, out=values)

    def of_block(_: Index, block: NDArray[Any]) -> Any:
        origin = block[(*(slice(1 if axis in axes else None) for axis in range(block.ndim)), ...)].astype(wide)
        deviations = np.subtract(block, origin, out=np.empty(block.shape, wide))
        deviations -= (mean := deviations.mean(axes, keepdims=True))
        return block.size // origin.size, mean, origin, squared(deviations).sum(axes, keepdims=True)

    def merge(first: Any, second: Any) -> Any:
        (count, mean, origin, squares), (more, other_mean, other_origin, other_squares) = first, second
        step, total = (other_origin - origin) + (other_mean - mean), count + more
        mean = mean + step * (more / total)
        return total, mean, origin, squares + other_squares + squared(step) * (count * more / total)

    def finish(state: Any) -> Any:
        variance = np.divide(state[3], max(state[0] - request.ddof, 0))
        return np.sqrt(variance) if request.name == "std" else variance

    return _Steps(of_block, merge, finish)


def _positions(request: Request) -> _Steps:
    """The state is the best value so far, and its position. NumPy's own method decides about ties and NaN."""
    find = getattr(np, request.name)

    def of_block(index: Index, block: NDArray[Any]) -> Any:
        if len(request.axes) == 1:
            found = find(block, axis := request.axes[0], keepdims=True)
            return np.take_along_axis(block, found, axis), found + index[axis].start
        # The block is a contiguous part of the flattened array.
        first = sum(part.start * math.prod(request.shape[axis + 1 :]) for axis, part in enumerate(index))
        return block.flat[found := find(block)], first + found

    def merge(first: Any, second: Any) -> Any:
        is_better = find(np.stack([first[0], second[0]]), 0) == 1
        return np.where(is_better, second[0], first[0]), np.where(is_better, second[1], first[1])

    return _Steps(of_block, merge, lambda state: state[1])
