"""How dtypes are named in `.npy` headers and in the descriptions of arrays, and how PyTorch's map to NumPy's.

NumPy describes the types of `ml_dtypes`, such as bfloat16, as raw bytes. Here they are described by their names, which
NumPy understands once that package is imported.
"""

import ast
import re
import sys
from functools import lru_cache
from importlib import import_module
from tokenize import TokenError
from typing import Any, Final

import numpy as np
from numpy.lib.format import descr_to_dtype, dtype_to_descr

from weft.model.array import DESCR_LENGTH_MAX
from weft.model.errors import BadArgument

BAD_LITERAL: Final = (
    ValueError,
    TypeError,
    SyntaxError,
    LookupError,
    OverflowError,
    RecursionError,
    MemoryError,
    TokenError,
)
"""What NumPy and `ast` raise for a bad header. Python's parser reports deep nesting as a MemoryError."""
_ML_NAME: Final = r"bfloat16|float[468]_e\w+|u?int[124]"
_literal: Final = lru_cache(32)(ast.literal_eval)
"""The arrays of a value have few dtypes. Those are not cached themselves, because a program can rename their fields."""


def descr_of(dtype: np.dtype[Any]) -> str:
    """A dtype as a Python literal. Raises TypeError unless its elements are plain bytes that `.npy` can describe."""
    if dtype.hasobject:
        raise TypeError(
            f"dtype {dtype} holds references to Python objects, which are invalid in other processes; use a "
            "fixed-size dtype such as 'U32'"
        )
    if not dtype.itemsize:
        raise TypeError(f"dtype {dtype} has no size; give it one, as in 'U32' or 'S16'")
    try:
        descr = ascii(dtype.name if is_ml_type(dtype) else dtype_to_descr(_without_metadata(dtype)))
        if len(descr) > DESCR_LENGTH_MAX:
            raise TypeError(
                f"a dtype's description can have at most {DESCR_LENGTH_MAX} characters, and this one has {len(descr)}; "
                "use fewer fields or shorter names"
            )
        if dtype_of(descr) == dtype:
            return descr
    except ValueError:
        pass
    raise TypeError(f"dtype {dtype} cannot be described in a .npy header; view the data as a built-in dtype")


def with_field_types(dtype: np.dtype[Any], formats: list[np.dtype[Any]], *, align: bool = False) -> np.dtype[Any]:
    """A structured dtype of the same layout, whose fields have these dtypes."""
    assert dtype.names is not None and dtype.fields is not None, "it is structured"  # noqa: PT018
    fields = [dtype.fields[name] for name in dtype.names]
    layout: Any = {
        "names": dtype.names,
        "formats": formats,
        "offsets": [field[1] for field in fields],
        "titles": [next(iter(field[2:]), None) for field in fields],
        "itemsize": dtype.itemsize,
    }
    made: np.dtype[Any] = np.dtype(layout, align=align)
    return made


def _without_metadata(dtype: np.dtype[Any]) -> np.dtype[Any]:
    if dtype.subdtype is not None:
        return np.dtype((_without_metadata(dtype.base), dtype.shape))
    if dtype.names is not None:
        return with_field_types(dtype, [_without_metadata(dtype[name]) for name in dtype.names])
    return dtype if dtype.metadata is None else np.dtype(dtype.str)


def dtype_of(descr: str) -> np.dtype[Any]:
    """The dtype of a stored literal. Raises BadArgument if there is none, or if its elements would be addresses."""
    import_types_in(f"'descr': {descr}")
    try:
        dtype: np.dtype[Any] = descr_to_dtype(_literal(descr))
    except BAD_LITERAL as error:
        raise BadArgument(f"{descr} is not a dtype of this version of NumPy: {error}") from None
    if dtype.hasobject:
        raise BadArgument(f"dtype {descr} holds references to Python objects, and is not read from the pool")
    return dtype


def is_ml_type(dtype: np.dtype[Any]) -> bool:
    """Whether it is one of `ml_dtypes`."""
    return dtype.type.__module__ == "ml_dtypes"


def is_ml_float(dtype: np.dtype[Any]) -> bool:
    """Whether it is bfloat16, or a floating-point type of 8 bits or fewer."""
    return is_ml_type(dtype) and "float" in dtype.name


def import_types_in(header: str) -> None:
    """Make NumPy know the type that a `.npy` header names. Raises BadArgument if `ml_dtypes` is needed and missing."""
    if (found := re.search(rf"'descr': '({_ML_NAME})'", header)) is not None:
        numpy_dtype(found[1])


def numpy_dtype(dtype: Any) -> np.dtype[Any]:
    """As `numpy.dtype`, also for a dtype of PyTorch, and for a name such as "bfloat16"."""
    if type(dtype).__module__ == "torch":
        dtype = str(dtype).removeprefix("torch.")
    elif type(dtype).__module__ == "tensorstore":
        dtype = dtype.numpy_dtype
    if isinstance(dtype, str) and re.fullmatch(_ML_NAME, dtype):
        try:
            import_module("ml_dtypes")
        except ModuleNotFoundError:
            raise BadArgument(f"NumPy needs the package ml_dtypes for {dtype}; install it") from None
    found: np.dtype[Any] = np.dtype(dtype)
    return found


def numpy_value(value: Any) -> Any:
    """A tensor as an `ndarray` of the same type and bits. Any other value is returned as it is."""
    if (torch := sys.modules.get("torch")) is None or not isinstance(value, torch.Tensor):
        return value
    if not re.fullmatch(_ML_NAME, str(value.dtype).removeprefix("torch.")):
        return value.numpy(force=True)
    bits = value.detach().resolve_neg().view(torch.int16 if value.element_size() == 2 else torch.uint8)
    return bits.numpy(force=True).view(numpy_dtype(value.dtype))


def as_tensor(array: Any) -> Any:
    """A tensor of the same type and bits as an `ndarray`, in the same memory."""
    torch = import_module("torch")
    if not is_ml_type(array.dtype):
        return torch.from_numpy(array.astype(array.dtype.newbyteorder("="), copy=False))
    if not isinstance(dtype := vars(torch).get(array.dtype.name), torch.dtype):
        raise TypeError(f"this version of PyTorch has no dtype {array.dtype}; convert the elements with astype()")
    return torch.from_numpy(array.view(f"i{array.itemsize}")).view(dtype)
