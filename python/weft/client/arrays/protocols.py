"""Python's and NumPy's protocols for an `Array`. Each behaves as for an `ndarray`, or raises and names `x[:]`.

Python's defaults are wrong for an array, without an error: with them, `x != 0` is True, and `x[True]` is all of `x`.
"""

import inspect
import math
import operator
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator
from typing import TYPE_CHECKING, Any, Final, NoReturn

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.comparisons import PREDICATES, compare_in_blocks
from weft.client.formats.blocks import Index

_ITERATED_BYTES: Final = 4 << 20
"""How much iteration reads at a time."""
_ASSIGNABLE: Final = frozenset({"dtype", "flat", "imag", "real", "shape", "strides"})
"""The attributes of an `ndarray` that can be assigned to."""


def _local(value: Any) -> Any:
    return value[...] if isinstance(value, ArrayProtocols) else value


def _locals(operands: tuple[Any, ...]) -> list[Any]:
    """A handle that occurs twice is read once, so that a concurrent write cannot make it differ from itself."""
    distinct = {id(one): one for one in operands}
    read = {key: _local(one) for key, one in distinct.items()}
    return [read[id(one)] for one in operands]


def _forward(function: Callable[..., Any]) -> Callable[..., Any]:
    return lambda *operands: function(*_locals(operands))


def _comparison(function: Callable[..., Any]) -> Callable[..., Any]:
    def compare(*operands: Any) -> Any:
        result = compare_in_blocks(function, operands, ArrayProtocols)
        return function(*_locals(operands)) if result is None else result

    return compare


def _reflected(function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    return lambda self, other: function(other, self[...])


def _in_place(function: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    def update(self: Any, other: Any) -> Any:
        result = function(*_locals((self, other)))
        # Not the rows that others have appended meanwhile.
        self[(slice(len(result)),) if np.ndim(result) else ...] = result
        return self

    return update


def _binary(function: Callable[[Any, Any], Any], in_place: Callable[[Any, Any], Any]) -> tuple[Callable[..., Any], ...]:
    return _forward(function), _reflected(function), _in_place(in_place)


def _conversion(convert: Callable[[Any], Any], error: type[Exception] = TypeError) -> Callable[[Any], Any]:
    """A conversion to one Python value. NumPy tries these on indices, so they must fail before they read."""

    def converted(self: Any) -> Any:
        if self.size != 1:
            raise error(
                f"array {self.name!r} has {self.size} elements, so it is not one value; index it, or reduce it as in "
                "x[:].any()"
            )
        return convert(self[...])

    return converted


class _OnlyOnClass:
    """A method that NumPy finds, and `hasattr` on an instance does not. xarray and Dask would take a handle with
    `__array_function__` for a complete array type, and no longer convert it.
    """

    def __init__(self, method: Callable[..., Any]) -> None:
        self._method = method

    def __get__(self, instance: object, owner: type) -> Callable[..., Any]:
        if instance is not None:
            raise AttributeError(self._method.__name__)
        return self._method


class ArrayProtocols(ABC):
    """The operators and conversions of `Array`. Arithmetic reads all elements, and in place it writes them."""

    @property
    @abstractmethod
    def name(self) -> str:
        """The name of the array."""

    @property
    @abstractmethod
    def dtype(self) -> np.dtype[Any]:
        """The type of the elements."""

    @property
    @abstractmethod
    def size(self) -> int:
        """The number of elements."""

    @property
    @abstractmethod
    def shape(self) -> tuple[int, ...]:
        """The length of each axis."""

    @property
    @abstractmethod
    def nbytes(self) -> int:
        """The size of the elements in bytes."""

    @abstractmethod
    def __getitem__(self, index: Any) -> Any: ...

    def _confirmed_shape(self) -> tuple[int, ...]:
        """As `shape`, but this raises instead of returning one that may lack rows."""
        return self.shape

    @abstractmethod
    def _read_into(self, index: Index, into: NDArray[Any]) -> None: ...

    @abstractmethod
    def _numpy_save(self, file: Any) -> None: ...

    __add__, __radd__, __iadd__ = _binary(operator.add, operator.iadd)
    __sub__, __rsub__, __isub__ = _binary(operator.sub, operator.isub)
    __mul__, __rmul__, __imul__ = _binary(operator.mul, operator.imul)
    __matmul__, __rmatmul__, __imatmul__ = _binary(operator.matmul, operator.imatmul)
    __truediv__, __rtruediv__, __itruediv__ = _binary(operator.truediv, operator.itruediv)
    __floordiv__, __rfloordiv__, __ifloordiv__ = _binary(operator.floordiv, operator.ifloordiv)
    __mod__, __rmod__, __imod__ = _binary(operator.mod, operator.imod)
    __pow__, __rpow__, __ipow__ = _binary(pow, operator.ipow)
    __lshift__, __rlshift__, __ilshift__ = _binary(operator.lshift, operator.ilshift)
    __rshift__, __rrshift__, __irshift__ = _binary(operator.rshift, operator.irshift)
    __and__, __rand__, __iand__ = _binary(operator.and_, operator.iand)
    __or__, __ror__, __ior__ = _binary(operator.or_, operator.ior)
    __xor__, __rxor__, __ixor__ = _binary(operator.xor, operator.ixor)
    __divmod__, __rdivmod__ = _forward(divmod), _reflected(divmod)
    __eq__, __ne__ = _comparison(operator.eq), _comparison(operator.ne)
    __lt__, __le__, __gt__, __ge__ = map(_comparison, (operator.lt, operator.le, operator.gt, operator.ge))
    __neg__, __pos__ = _forward(operator.neg), _forward(operator.pos)
    __abs__, __invert__ = _forward(abs), _forward(operator.invert)
    __int__, __float__, __complex__ = _conversion(int), _conversion(float), _conversion(complex)
    __index__, __bool__ = _conversion(operator.index), _conversion(bool, ValueError)
    # Unlike an ndarray, a handle can be the key of a dict. Engines and caches rely on that.
    __hash__ = object.__hash__

    def __len__(self) -> int:
        if not (shape := self.shape):
            raise TypeError("len() of unsized object")
        return shape[0]

    def __iter__(self) -> Iterator[Any]:
        return (row for block in self._blocks() for row in block)

    def __contains__(self, value: Any) -> bool:
        value = _local(value)
        is_whole = np.ndim(value) >= len(self.shape)
        return any(value in block for block in ([self[...]] if is_whole else self._blocks()))

    def __delitem__(self, index: Any) -> NoReturn:
        raise ValueError("cannot delete array elements; numpy.delete(x[:], index) returns the others")

    def __bytes__(self) -> bytes:
        return bytes(self[...])

    def __format__(self, spec: str) -> str:
        if spec and self.shape:
            raise TypeError(f"format {spec!r} needs one value; index the array, or use numpy.array2string(x[:])")
        return format(self[...], spec) if spec else str(self)

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, *inputs: Any, **options: Any) -> Any:
        # Writing everything back would undo what others write meanwhile to elements that the call leaves out.
        if any(isinstance(one, ArrayProtocols) for one in (inputs[:1] if method == "at" else options.get("out", ()))):
            raise TypeError(
                f"numpy.{ufunc.__name__} cannot write to a weft.Array; compute on a copy, x[:], and assign the result "
                "with x[:] = result"
            )
        if ufunc in PREDICATES and method == "__call__" and not options:
            return _comparison(ufunc)(*inputs)
        return getattr(ufunc, method)(*_locals(inputs), **{name: _local(one) for name, one in options.items()})

    @_OnlyOnClass
    def __array_function__(self, function: Any, types: Collection[type], arguments: Any, options: Any) -> Any:
        """`numpy.save` streams. Other functions run as if handles did not take part in this protocol."""
        if function is np.save:
            return self._numpy_save(inspect.signature(np.save).bind(*arguments, **options).arguments["file"])
        others = tuple(kind for kind in types if not issubclass(kind, ArrayProtocols))
        given = (*arguments, *options.values())
        operands = (item for one in given for item in (one if isinstance(one, list | tuple) else (one,)))
        foreign = {type(one): one for one in operands if type(one) in others and type(one) is not np.ndarray}
        for operand in foreign.values():
            if (result := operand.__array_function__(function, others, arguments, options)) is not NotImplemented:
                return result
        return np.empty(0).__array_function__(function, (np.ndarray,), arguments, options)

    def __dir__(self) -> list[str]:
        return [name for name in super().__dir__() if not name.startswith("_")]

    def __copy__(self) -> NDArray[Any]:
        """The elements, as for an `ndarray`. With another handle, a backup would be overwritten."""
        return np.asarray(self[...])

    def __deepcopy__(self, memo: object) -> NDArray[Any]:
        return self.__copy__()

    def __setattr__(self, name: str, value: object) -> None:
        if name in _ASSIGNABLE:
            raise AttributeError(f"{name!r} of a weft.Array cannot be set; assign elements with x[:] = value")
        super().__setattr__(name, value)

    if not TYPE_CHECKING:  # Type checkers would accept every attribute.

        def __getattr__(self, name: str) -> NoReturn:
            advice = f"; read the elements first, as in x[:].{name}" if hasattr(np.ndarray, name) else ""
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}{advice}")

    def _blocks(self) -> Iterator[NDArray[Any]]:
        if not (shape := self._confirmed_shape()):
            raise TypeError("iteration over a 0-d array")
        length, row_bytes = shape[0], math.prod(shape[1:]) * self.dtype.itemsize
        rows = max(1, _ITERATED_BYTES // max(1, row_bytes))
        return (self[first : min(length, first + rows)] for first in range(0, length, rows))
