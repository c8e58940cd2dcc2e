"""How xarray stores dimension names and the mark of missing values in zarr's two formats.

| | Weft's attributes | Format 2 | Format 3 |
|---|---|---|---|
| Dimension names | `_ARRAY_DIMENSIONS` | that attribute | `dimension_names` |
| Missing values | `_FillValue`, a plain value | `fill_value` | that attribute, with floats in base64 |

A complex `_FillValue` is a list of its two parts.
"""

import base64
import struct
import sys
import warnings
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

import numpy as np

from weft.model.errors import BadArgument

DIMENSIONS: Final = "_ARRAY_DIMENSIONS"
_FILL_VALUE: Final = "_FillValue"
_MADE_UP: Final = "weft_dim_"
_DOUBLE: Final = struct.Struct("<d")
_PACKAGE: Final = f"{Path(__file__).parents[2]}/"
_REFERENCES: Final = ("coordinates", "bounds", "grid_mapping")
"""The attributes in which the CF conventions name variables that only describe others."""


def attributes_from_zarr(array: Any) -> dict[str, Any]:
    """The attributes of a zarr array, as Weft keeps them. Dimension names that Weft has made up are left out."""
    attributes = dict(array.attrs)
    metadata = getattr(array, "metadata", None)
    if getattr(metadata, "zarr_format", 2) == 2:
        # Without dimension names, it is not xarray's, and the fill value marks nothing.
        if DIMENSIONS in attributes and array.fill_value is not None and array.dtype.kind in "biufcSU":
            value = array.fill_value
            attributes[_FILL_VALUE] = [value.real, value.imag] if array.dtype.kind == "c" else value
    else:
        if (names := array.metadata.dimension_names) and None not in names:
            attributes[DIMENSIONS] = list(names)
        with suppress(ValueError, struct.error):
            match array.dtype.kind, attributes.get(_FILL_VALUE):
                case "f", str(text):
                    attributes[_FILL_VALUE] = _decoded(text)
                case "c", [str(real), str(imaginary)]:
                    attributes[_FILL_VALUE] = [_decoded(real), _decoded(imaginary)]
    if _are_made_up(attributes.get(DIMENSIONS)):
        del attributes[DIMENSIONS]
    return attributes


def zarr_arguments(
    attributes: Mapping[str, Any], dtype: np.dtype[Any], axes: int, zarr_format: int, member: str | None
) -> dict[str, Any]:
    """The arguments of `zarr.create_array` for these attributes. A `member` of a group always has dimension names."""
    stored = dict(attributes)
    names = stored.pop(DIMENSIONS, None if member is None else _default_dimensions(member, axes))
    if names is not None and not (_are_names(names) and len(names) == axes):
        raise BadArgument(f"the attribute {DIMENSIONS} must be a list of {axes} strings; correct it, or delete it")
    missing = _as_scalar(stored.get(_FILL_VALUE), dtype)
    if zarr_format == 3:
        if (mark := _in_format_3(missing, dtype)) is not None:
            stored[_FILL_VALUE] = mark
        elif names is not None and stored.get(_FILL_VALUE) is not None:
            # xarray would open no member of the group.
            message = f"attribute {_FILL_VALUE!r} is left out: {stored.pop(_FILL_VALUE)!r:.80} is no value of {dtype}"
            warnings.warn(f"{message}; correct it, or delete it", skip_file_prefixes=(_PACKAGE,))
        return {"attributes": stored, "dimension_names": names}
    # xarray would read every element that equals zarr's default of zero as NaN.
    fill_value = None
    if names is not None:
        stored[DIMENSIONS] = names
        if _is_element(missing, dtype):
            fill_value = np.array(missing, dtype)[()]
            del stored[_FILL_VALUE]
    return {"attributes": stored, "fill_value": fill_value}


def data_variables(group: Any, arrays: Mapping[str, Any]) -> list[str]:
    """The paths of those arrays of a group that are not coordinates of others."""
    describing = set(str(group.attrs.get("coordinates", "")).split())
    for array in arrays.values():
        attributes = attributes_from_zarr(array)
        if _are_names(names := attributes.get(DIMENSIONS, [])):
            describing.update(names)
        for reference in _REFERENCES:
            describing.update(str(attributes.get(reference, "")).split())
    return [path for path, array in arrays.items() if array.basename not in describing]


def _default_dimensions(member: str, axes: int) -> list[str]:
    """They differ between the members of a group, because xarray needs one length for each name."""
    return [f"{_MADE_UP}{member}_{axis}" for axis in range(axes)]


def _are_made_up(names: Any) -> bool:
    return _are_names(names) and all(name.startswith(_MADE_UP) for name in names)


def _are_names(names: object) -> bool:
    return isinstance(names, list) and all(isinstance(name, str) for name in names)


def _as_scalar(value: object, dtype: np.dtype[Any]) -> object:
    """The value that a `_FillValue` stands for, or None if no number is that large."""
    match value:
        case [only]:  # h5py reads the attributes of a netCDF file as arrays.
            return _as_scalar(only, dtype)
        case int() if abs(value) > sys.float_info.max:
            return None
        case "NaN" | "Infinity" | "-Infinity" if dtype.kind in "fc":
            return _as_scalar(float(value), dtype)
        case int() | float() if dtype.kind == "c":
            return complex(value)
        case [int() | float() as real, int() | float() as imaginary] if dtype.kind == "c":
            with suppress(OverflowError):
                return complex(real, imaginary)
    return value


def _in_format_3(value: object, dtype: np.dtype[Any]) -> object:
    """A scalar as xarray decodes it for this dtype, or None if it cannot."""
    match dtype.kind, value:
        case "f", int(number) | float(number):
            return _encoded(number)
        case "c", complex() as pair:
            return [_encoded(pair.real), _encoded(pair.imag)]
        case "b" | "i" | "u", int(number) | float(number) if number % 1 == 0:
            return number
        case "S" | "U", str():
            return value
    return None


def _encoded(number: float) -> str:
    return base64.b64encode(_DOUBLE.pack(number)).decode()


def _decoded(text: str) -> float:
    return float(_DOUBLE.unpack(base64.b64decode(text, validate=True))[0])


def _is_element(value: object, dtype: np.dtype[Any]) -> bool:
    if isinstance(value, complex):
        return True
    if isinstance(value, str):
        return dtype.kind in "SU" and value.isascii() and np.can_cast(np.array(value, dtype.kind).dtype, dtype)
    if not isinstance(value, int | float):
        return False
    if dtype.kind in "iu":
        return value % 1 == 0 and np.iinfo(dtype).min <= value <= np.iinfo(dtype).max
    return dtype.kind == "f" or (dtype.kind == "b" and isinstance(value, bool))
