"""Converts Python's and NumPy's values to the JSON texts of attributes."""

import json
from collections.abc import Mapping
from typing import Any, Final

import numpy as np

from weft.client.formats.element_types import is_ml_type
from weft.model.array_attributes import ATTRIBUTES_BYTES_MAX, TOO_DEEP, TOO_LARGE, attributes_bytes, decode_attribute
from weft.model.errors import BadArgument


def encode_attributes(values: Mapping[str, Any]) -> dict[str, str]:
    """Raises TypeError for what JSON cannot hold, and BadArgument beyond the limits."""
    texts, free_bytes = {}, ATTRIBUTES_BYTES_MAX
    for name, value in values.items():
        try:
            texts[name] = encode_attribute(name, value, free_bytes)
        except (TypeError, ValueError) as error:
            kind = TypeError if isinstance(error, TypeError) else BadArgument
            raise kind(f"attribute {name!r:.80} cannot be stored: {error}") from None
        free_bytes -= attributes_bytes([(name, texts[name])])
    return texts


def encode_attribute(name: object, value: Any, free_bytes: int) -> str:
    """The text of one attribute. Raises TypeError, or ValueError as soon as it exceeds `free_bytes` with its name."""
    if not isinstance(name, str):
        raise TypeError(f"its key must be a str, not {type(name).__name__}")
    parts = []
    free_bytes -= len(name.encode())
    try:
        for part in _encoder.iterencode(value):
            free_bytes -= len(part.encode())
            if free_bytes < 0:
                raise ValueError(TOO_LARGE)
            parts.append(part)
    except RecursionError:
        raise ValueError(TOO_DEEP) from None
    text = "".join(parts)
    decode_attribute(text)
    return text


def _plain(value: Any) -> Any:
    """Replaces a value that `json` does not know."""
    if isinstance(value, Mapping):
        return dict(value)
    if not isinstance(value, np.ndarray | np.generic):
        raise TypeError(f"JSON has no {type(value).__name__}; convert it to a string, a number, a list or a dict")
    array = np.asanyarray(value)
    # Empty axes give lists too.
    if np.prod([max(1, length) for length in array.shape], dtype=float) > ATTRIBUTES_BYTES_MAX:
        raise ValueError(TOO_LARGE)
    if array.dtype.kind == "S":  # The fixed-length strings of HDF5 and netCDF.
        return np.strings.decode(array, "utf-8").tolist()
    if array.dtype.kind == "f":
        return array.astype(float).tolist()
    if array.dtype.kind in "biuUTO" or is_ml_type(array.dtype):
        return array.tolist()
    raise TypeError(f"JSON has no {array.dtype}; convert it to a string or a number")


_encoder: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), default=_plain)
