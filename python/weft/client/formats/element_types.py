"""How dtypes are named in `.npy` headers and in the descriptions of arrays."""

import ast
from typing import Any

import numpy as np
from numpy.lib.format import descr_to_dtype, dtype_to_descr

from weft.model.array import DESCR_LENGTH_MAX
from weft.model.errors import BadArgument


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
        descr = ascii(dtype_to_descr(_without_metadata(dtype)))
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
    try:
        dtype: np.dtype[Any] = descr_to_dtype(ast.literal_eval(descr))
    except (ValueError, TypeError, SyntaxError, IndexError) as error:
        raise BadArgument(f"{descr} is not a dtype of this version of NumPy: {error}") from None
    if dtype.hasobject:
        raise BadArgument(f"dtype {descr} holds references to Python objects, and is not read from the pool")
    return dtype
