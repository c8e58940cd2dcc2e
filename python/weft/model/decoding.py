"""Decodes JSON and numbers that come from outside the process, so that bad input fails in one way."""

from typing import Final

import msgspec

from weft.model.constants import COUNT_MAX

UNDECODABLE: Final = (msgspec.DecodeError, UnicodeError, RecursionError)
"""What msgspec raises for bad JSON or MessagePack. It recurses into unknown fields too."""
_DIGITS_MAX: Final = 64
"""Room for leading zeros. `int` raises for thousands of digits."""


def decode_json[T](content: bytes | str, kind: type[T]) -> T:
    """Raises `msgspec.DecodeError`, which is a `ValueError`, for all bad input."""
    try:
        return msgspec.json.decode(content, type=kind)
    except RecursionError:
        raise msgspec.DecodeError("JSON is nested too deeply") from None
    except UnicodeError:
        raise msgspec.DecodeError("JSON is not valid UTF-8") from None


def decode_count(text: str, highest: int = COUNT_MAX) -> int | None:
    """The number that ASCII digits spell; None for other text, and above `highest`."""
    is_number = len(text) <= _DIGITS_MAX and text.isascii() and text.isdigit()
    return int(text) if is_number and int(text) <= highest else None
