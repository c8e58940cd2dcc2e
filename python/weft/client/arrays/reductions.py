"""`sum`, `mean` and the other reductions of an `Array`. NumPy's functions of the same names call them."""

import math
import operator
from contextlib import closing
from typing import Any

import numpy as np
from numpy.typing import DTypeLike

from weft.client.arrays.local_memory import local_array
from weft.client.arrays.partial_results import Request, is_supported, reduce_blocks
from weft.client.arrays.protocols import ArrayProtocols
from weft.client.formats.blocks import block_count, block_shape, prefetched, read_blocks
from weft.client.formats.element_types import is_ml_float

Axes = int | tuple[int, ...] | None


class ArrayReductions(ArrayProtocols):
    """Each takes the arguments of `ndarray`'s method, and returns a NumPy value."""

    def sum(
        self, axis: Axes = None, dtype: DTypeLike | None = None, out: Any = None, keepdims: bool = False, **options: Any
    ) -> Any:
        """The sum of the elements, computed in blocks.

        Args:
            axis: The axis or axes to reduce. Default: all.
            dtype: The type to accumulate in.
            out: An array for the result. With it, the whole array is read at once.
            keepdims: Keep the reduced axes, with length 1.
            options: NumPy's other keywords, such as `where`. With any, the whole array is read at once.

        Raises:
            numpy.exceptions.AxisError: There is no such axis.
            PageUnavailable: A lender's part is lost or cannot be reached.

        >>> cluster.array("counts", data=[[1, 2], [3, 4]]).sum(axis=0)
        array([4, 6])
        """
        return self._reduce("sum", axis, out, keepdims, options, dtype=dtype)

    def mean(
        self, axis: Axes = None, dtype: DTypeLike | None = None, out: Any = None, keepdims: bool = False, **options: Any
    ) -> Any:
        """The arithmetic mean, computed in blocks.

        Args:
            axis: The axis or axes to reduce. Default: all.
            dtype: The type to accumulate in.
            out: An array for the result. With it, the whole array is read at once.
            keepdims: Keep the reduced axes, with length 1.
            options: NumPy's other keywords, such as `where`. With any, the whole array is read at once.

        Raises:
            numpy.exceptions.AxisError: There is no such axis.
            PageUnavailable: A lender's part is lost or cannot be reached.

        >>> cluster.array("counts", data=[[1, 2], [3, 4]]).mean(axis=1)
        array([1.5, 3.5])
        """
        return self._reduce("mean", axis, out, keepdims, options, dtype=dtype)

    def var(
        self,
        axis: Axes = None,
        dtype: DTypeLike | None = None,
        out: Any = None,
        ddof: float = 0,
        keepdims: bool = False,
        **options: Any,
    ) -> Any:
        """The variance, computed in one pass over the blocks."""
        return self._reduce("var", axis, out, keepdims, options, dtype=dtype, ddof=ddof)

    def std(
        self,
        axis: Axes = None,
        dtype: DTypeLike | None = None,
        out: Any = None,
        ddof: float = 0,
        keepdims: bool = False,
        **options: Any,
    ) -> Any:
        """The standard deviation, computed in one pass over the blocks."""
        return self._reduce("std", axis, out, keepdims, options, dtype=dtype, ddof=ddof)

    def min(self, axis: Axes = None, out: Any = None, keepdims: bool = False, **options: Any) -> Any:
        """The smallest element, computed in blocks."""
        return self._reduce("min", axis, out, keepdims, options)

    def max(self, axis: Axes = None, out: Any = None, keepdims: bool = False, **options: Any) -> Any:
        """The largest element, computed in blocks."""
        return self._reduce("max", axis, out, keepdims, options)

    def any(self, axis: Axes = None, out: Any = None, keepdims: bool = False, **options: Any) -> Any:
        """Whether any element is true, computed in blocks."""
        return self._reduce("any", axis, out, keepdims, options)

    def all(self, axis: Axes = None, out: Any = None, keepdims: bool = False, **options: Any) -> Any:
        """Whether all elements are true, computed in blocks.

        Args:
            axis: The axis or axes to reduce. Default: all.
            out: An array for the result. With it, the whole array is read at once.
            keepdims: Keep the reduced axes, with length 1.
            options: NumPy's other keywords, such as `where`. With any, the whole array is read at once.

        Raises:
            numpy.exceptions.AxisError: There is no such axis.
            PageUnavailable: A lender's part is lost or cannot be reached.

        >>> cluster.array("counts", data=[[1, 0], [3, 4]]).all(axis=1)
        array([False,  True])
        """
        return self._reduce("all", axis, out, keepdims, options)

    def argmin(self, axis: int | None = None, out: Any = None, *, keepdims: bool = False) -> Any:
        """The position of the first smallest element, computed in blocks."""
        return self._reduce("argmin", axis, out, keepdims, {})

    def argmax(self, axis: int | None = None, out: Any = None, *, keepdims: bool = False) -> Any:
        """The position of the first largest element, computed in blocks."""
        return self._reduce("argmax", axis, out, keepdims, {})

    def _reduce(self, name: str, axis: Axes, out: Any, keepdims: bool, options: dict[str, Any], **known: Any) -> Any:
        count, given_dtype = block_count(self.dtype, computes=True), known.get("dtype")
        given_dtype = None if given_dtype is None else np.dtype(given_dtype)
        shape = self._confirmed_shape()
        # NumPy would accumulate bfloat16 in its own 8 bits of precision.
        is_small = math.prod(shape) <= (1 if is_ml_float(self.dtype) else count)
        if is_small or options or out is not None or not is_supported(name, self.dtype, given_dtype):
            return getattr(self[...], name)(axis, out=out, keepdims=keepdims, **known, **options)
        ddof = known.pop("ddof", 0)
        # NumPy checks the arguments, and chooses the result's dtype.
        sample = getattr(np.zeros([1] * len(shape), self.dtype), name)(axis, keepdims=True, **known)
        listed = range(len(shape)) if axis is None else axis if isinstance(axis, tuple) else (axis,)
        axes = tuple(operator.index(one) % len(shape) for one in listed)
        kept = tuple(1 if number in axes else length for number, length in enumerate(shape))
        result = local_array(kept, sample.dtype, self.name)
        read = read_blocks(shape, self.dtype, self._read_into, block_shape(shape, count), axes)
        with closing(prefetched(read)) as blocks:
            reduce_blocks(Request(name, shape, self.dtype, axes, sample.dtype, ddof), blocks, result)
        return result if keepdims else result.squeeze(axes)[()]
