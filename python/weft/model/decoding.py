"""Decodes JSON and numbers that come from outside the process, so that bad input fails in one way."""

from itertools import accumulate
from typing import Final

import msgspec

from weft.model.constants import COUNT_MAX

UNDECODABLE: Final = (msgspec.DecodeError, UnicodeError, RecursionError)
"""What msgspec raises for bad JSON or MessagePack. It recurses into unknown fields too."""
NESTING_MAX: Final = 200
"""Weft's own documents have about ten levels."""
_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NO_BRACKETS: Final = bytes(set(range(256)) - set(b"[{]}"))
_DIGITS_MAX: Final = 64
"""Space for leading zeros. `int` raises for thousands of digits."""


def decode_json[T](content: bytes | str, kind: type[T]) -> T:
    """Raises `msgspec.DecodeError`, which is a `ValueError`, for all bad input."""
    try:
        check_nesting(content.encode() if isinstance(content, str) else content)
        return msgspec.json.decode(content, type=kind)
    except UnicodeError:
        raise msgspec.DecodeError("JSON is not valid UTF-8") from None


def check_nesting(content: bytes, levels_max: int = NESTING_MAX) -> None:
    """Raise `msgspec.DecodeError` for JSON that is nested too deeply.

    Python's own limit depends on the thread's stack, so a value that one thread accepts could fail in another.
    """
    if content.count(b"[") + content.count(b"{") <= levels_max:
        return
    # Without the escapes, every second part between quotes is a string.
    outside = b"".join(content.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])
    steps = memoryview(outside.translate(_STEPS, _NO_BRACKETS)).cast("b")
    if max(accumulate(steps), default=0) > levels_max:
        raise msgspec.DecodeError("JSON is nested too deeply")


def decode_count(text: str, highest: int = COUNT_MAX) -> int | None:
    """The number that ASCII digits spell; None for other text, and above `highest`."""
    is_number = len(text) <= _DIGITS_MAX and text.isascii() and text.isdigit()
    return int(text) if is_number and int(text) <= highest else None
