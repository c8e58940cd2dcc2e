"""The attributes of an array: JSON values under names, which the log stores as text.

The text is that of Python's `json`, so it may have `NaN`, `Infinity` and `-Infinity`, as zarr's attributes do.
"""

import json
from collections.abc import Iterable
from typing import Final

from weft.model.decoding import check_nesting

AttributeTexts = tuple[tuple[str, str], ...]
"""Names and the JSON texts of their values, in the order in which they were first set."""

ATTRIBUTES_BYTES_MAX: Final = 64 << 10
"""The names and texts of one array together, in UTF-8. Every coordinator keeps them in memory."""
CLUSTER_ATTRIBUTES_BYTES_MAX: Final = 256 << 20
"""The `attributes_footprint` of all arrays together."""
ATTRIBUTE_OVERHEAD_BYTES: Final = 160
"""About what a pair of strings takes in memory besides its text."""
ATTRIBUTE_NESTING_MAX: Final = 32
TOO_LARGE: Final = "the attributes of an array can have at most 64 KiB in all; store large values in an array"
TOO_DEEP: Final = f"an attribute can be nested at most {ATTRIBUTE_NESTING_MAX} levels deep; flatten it"
_DIGITS_MAX: Final = 640
"""Every Python converts integers of this length, whatever its `int_max_str_digits`."""


def attributes_bytes(attributes: Iterable[tuple[str, str]]) -> int:
    """The size that counts towards `ATTRIBUTES_BYTES_MAX`."""
    return sum(len(name.encode()) + len(text.encode()) for name, text in attributes)


def attributes_footprint(attributes: AttributeTexts) -> int:
    """The size that counts towards `CLUSTER_ATTRIBUTES_BYTES_MAX`."""
    return attributes_bytes(attributes) + len(attributes) * ATTRIBUTE_OVERHEAD_BYTES


def decode_attribute(text: str) -> object:
    """The value of a text. Raises ValueError, in every process for the same texts."""
    content = text.encode()
    try:
        check_nesting(content, ATTRIBUTE_NESTING_MAX)
    except ValueError:
        raise ValueError(TOO_DEEP) from None
    return _decoder.decode(text)


def _integer(digits: str) -> int:
    if len(digits) > _DIGITS_MAX:
        raise ValueError(f"an integer can have at most {_DIGITS_MAX} digits; store it as a string")
    return int(digits)


_decoder: Final = json.JSONDecoder(parse_int=_integer)
