"""How xarray stores dimension names and the mark of missing values in zarr's two formats.

| | Weft's attributes | Format 2 | Format 3 |
|---|---|---|---|
| Dimension names | `_ARRAY_DIMENSIONS` | that attribute | `dimension_names` |
| Missing values | `_FillValue`, a plain value | `fill_value` | that attribute, with floats in base64 |
"""

import base64
import struct
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import numpy as np

from weft.model.errors import BadArgument

DIMENSIONS: Final = "_ARRAY_DIMENSIONS"
_FILL_VALUE: Final = "_FillValue"
_MADE_UP: Final = "weft_dim_"
_DOUBLE: Final = struct.Struct("<d")
_REFERENCES: Final = ("coordinates", "bounds", "grid_mapping")
"""The attributes in which the CF conventions name variables that only describe others."""


def attributes_from_zarr(array: Any) -> dict[str, Any]:
    """The attributes of a zarr array, as Weft keeps them. Dimension names that Weft has made up are left out."""
    attributes = dict(array.attrs)
    metadata = getattr(array, "metadata", None)
    if getattr(metadata, "zarr_format", 2) == 2:
        # Without dimension names, it is not xarray's, and the fill value marks nothing.
        if DIMENSIONS in attributes and array.fill_value is not None and array.dtype.kind in "biufSU":
            attributes[_FILL_VALUE] = array.fill_value
    else:
        if (names := array.metadata.dimension_names) and None not in names:
            attributes[DIMENSIONS] = list(names)
        if array.dtype.kind == "f" and isinstance(text := attributes.get(_FILL_VALUE), str):
            with suppress(ValueError, struct.error):
                (attributes[_FILL_VALUE],) = _DOUBLE.unpack(base64.b64decode(text, validate=True))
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
    missing = stored.get(_FILL_VALUE)
    if zarr_format == 3:
        if dtype.kind == "f" and isinstance(missing, int | float):
            stored[_FILL_VALUE] = base64.b64encode(_DOUBLE.pack(missing)).decode()
        return {"attributes": stored, "dimension_names": names}
    # xarray would read every element that equals zarr's default of zero as NaN.
    fill_value = None
    if names is not None:
        stored[DIMENSIONS] = names
        if _is_element(missing, dtype):
            fill_value = np.array(stored.pop(_FILL_VALUE), dtype)[()]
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


def _is_element(value: object, dtype: np.dtype[Any]) -> bool:
    if isinstance(value, str):
        return dtype.kind in "SU" and value.isascii() and np.can_cast(np.array(value, dtype.kind).dtype, dtype)
    if not isinstance(value, int | float):
        return False
    if dtype.kind in "iu":
        return value % 1 == 0 and np.iinfo(dtype).min <= value <= np.iinfo(dtype).max
    return dtype.kind == "f" or (dtype.kind == "b" and isinstance(value, bool))
