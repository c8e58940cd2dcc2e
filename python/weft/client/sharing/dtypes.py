"""What the `.npy` description of a dtype leaves out, and the bytes of records that belong to no field."""

from typing import Any

import numpy as np

from weft.client.formats.element_types import with_field_types
from weft.client.sharing.stored_form import Bytes


def extras_of(dtype: np.dtype[Any]) -> dict[str, Any]:
    """The metadata and flags of a dtype and of its fields. Most have none."""
    dtype = dtype.base
    extras = {
        "metadata": dict(dtype.metadata or {}),
        "is_aligned": dtype.isalignedstruct,
        "is_record": dtype.type is np.record,
        "fields": {name: found for name in dtype.names or () if (found := extras_of(dtype[name]))},
    }
    return {name: item for name, item in extras.items() if item}


def with_extras(dtype: np.dtype[Any], extras: dict[str, Any]) -> np.dtype[Any]:
    """The dtype that `extras_of` described. It has the same layout."""
    if not extras:
        return dtype
    if dtype.subdtype is not None:
        return np.dtype((with_extras(dtype.base, extras), dtype.shape))
    if dtype.names is not None:
        formats = [with_extras(dtype[name], extras.get("fields", {}).get(name, {})) for name in dtype.names]
        dtype = with_field_types(dtype, formats, align="is_aligned" in extras)
    if "is_record" in extras:
        dtype = np.dtype((np.record, dtype))
    return np.dtype(dtype, metadata=extras["metadata"]) if "metadata" in extras else dtype


def without_gaps(elements: Bytes, dtype: np.dtype[Any]) -> Bytes:
    """The elements with zeros between their fields. In a view such as `records[["a"]]`, the other fields are there."""
    if dtype.names is None or (is_used := _used_bytes(dtype)).all():
        return elements
    cleared: Bytes = (elements.reshape(-1, dtype.itemsize) * is_used).reshape(-1)
    return cleared


def _used_bytes(dtype: np.dtype[Any]) -> Bytes:
    if dtype.subdtype is not None and dtype.itemsize:
        return np.resize(_used_bytes(dtype.base), dtype.itemsize)
    is_used = np.full(dtype.itemsize, dtype.fields is None, np.uint8)
    for field, offset, *_ in (dtype.fields or {}).values():
        is_used[offset : offset + field.itemsize] |= _used_bytes(field)
    return is_used
