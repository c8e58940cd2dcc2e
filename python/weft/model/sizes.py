"""Sizes as people write and read them, such as `64GiB`. Internally a size is a whole number of bytes."""

import re
from decimal import Decimal
from typing import Final, SupportsIndex

from weft.model.errors import BadArgument

# Accepts binary and decimal units. A single letter is binary, as in `free` and in container limits; Kubernetes writes
# `64Gi`; a bare number is bytes.
_UNIT_BYTES: dict[str, int] = {
    "": 1,
    "b": 1,
    **{letter: 1024**power for power, letter in enumerate("kmgtp", start=1)},
    **{f"{letter}i": 1024**power for power, letter in enumerate("kmgtp", start=1)},
    **{f"{letter}ib": 1024**power for power, letter in enumerate("kmgtp", start=1)},
    **{f"{letter}b": 1000**power for power, letter in enumerate("kmgtp", start=1)},
}
_SIZE_BYTES_MAX: Final = 2**63 - 1
_SIZE = re.compile(r"\s*([0-9][0-9_]*(?:\.[0-9]*)?(?:[eE]\+?[0-9]+)?)\s*+([A-Za-z]*)\s*")


def parse_size(size: "SupportsIndex | float | str") -> int:
    """The size in bytes: `parse_size("1.5GiB") == 1610612736`. Raises BadArgument for an invalid or negative size.

    Accepts whole numbers of any numeric type: `1e9`, numpy's, a Fraction.
    """
    if not isinstance(size, str):
        try:
            count = int(size)
        except (TypeError, ValueError, OverflowError) as error:
            raise _no_size(size) from error
        if isinstance(size, bool) or count != size:
            raise _no_size(size)
        if count < 0:
            raise BadArgument(f"a size of {count} bytes is negative; pass bytes or a string such as 64GiB")
        if count > _SIZE_BYTES_MAX:
            raise _too_large(size)
        return count
    match = _SIZE.fullmatch(size)
    unit_bytes = _UNIT_BYTES.get(match[2].lower()) if match is not None else None
    if match is None or unit_bytes is None:
        raise _no_size(size)
    try:
        amount = Decimal(match[1].replace("_", "")) * unit_bytes
    except ArithmeticError as error:
        raise _too_large(size) from error
    # Checked before it is a whole number, because one of a million digits takes minutes to make.
    if amount > _SIZE_BYTES_MAX:
        raise _too_large(size)
    return round(amount)


def _too_large(size: object) -> BadArgument:
    return BadArgument(f"{size!r} is too large; use a number and a unit, such as 64GiB or 1.5TiB")


def _no_size(size: object) -> BadArgument:
    return BadArgument(f"{size!r} is not a size; use a number and a unit, such as 64GiB, 1.5TiB or 500MB")


def format_size(size_bytes: int) -> str:
    """The size for display: `format_size(1610612736) == "1.5 GiB"`."""
    size = float(size_bytes)
    for unit in ("bytes", "KiB", "MiB", "GiB", "TiB"):
        if size < 1024:
            return f"{size_bytes} bytes" if unit == "bytes" else f"{size:.1f} {unit}"
        size /= 1024
    return f"{size:.1f} PiB"


def format_sizes(*sizes_bytes: int) -> list[str]:
    """The same for sizes that a sentence compares: exact where they would look alike."""
    shown = [format_size(size_bytes) for size_bytes in sizes_bytes]
    return (
        shown if len(set(shown)) == len(set(sizes_bytes)) else [f"{size_bytes:,} bytes" for size_bytes in sizes_bytes]
    )
