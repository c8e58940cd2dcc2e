"""Parsing and formatting of sizes."""

from fractions import Fraction
from typing import Any

import numpy
import pytest

from weft.model.errors import BadArgument
from weft.model.sizes import format_size, parse_size


@pytest.mark.parametrize(
    ("text", "size_bytes"),
    [
        ("64GiB", 64 << 30),
        ("1.5 GiB", 3 << 29),
        ("500MB", 500_000_000),
        ("4096", 4096),
        (4096, 4096),
        ("2 kib", 2048),
        ("1TiB", 1 << 40),
        ("7 b", 7),
        ("64G", 64 << 30),
        ("64Gi", 64 << 30),
        ("1_000", 1000),
        ("1e9", 10**9),
        (1e9, 10**9),
        (numpy.int64(4096), 4096),
        (numpy.float32(4096), 4096),
        (Fraction(8192, 2), 4096),
    ],
)
def test_parse_size(text: str | int, size_bytes: int) -> None:
    assert parse_size(text) == size_bytes


@pytest.mark.parametrize("text", ["", "GiB", "4 GiG", "-4GiB", "4,5GiB", "0x10", "4GiB2"])
def test_invalid_text_is_rejected_with_example(text: str) -> None:
    with pytest.raises(BadArgument, match="64GiB"):
        parse_size(text)


@pytest.mark.parametrize("size", [1.5, True, None, float("nan"), float("inf"), b"4GiB"])
def test_invalid_value_is_rejected(size: Any) -> None:
    with pytest.raises(BadArgument, match="not a size"):
        parse_size(size)


@pytest.mark.parametrize(
    "size", ["1e400", "1e999990", "1e1000000GiB", "1e99999999999999999999999", 1 << 63, 1e300, "9000PiB"]
)
def test_impossible_size_is_rejected(size: Any) -> None:
    with pytest.raises(BadArgument, match="is too large"):
        parse_size(size)


def test_negative_size_is_rejected() -> None:
    with pytest.raises(ValueError, match="negative"):
        parse_size(-1)


@pytest.mark.parametrize(
    ("size_bytes", "text"), [(0, "0 bytes"), (4096, "4.0 KiB"), (3 << 29, "1.5 GiB"), (1 << 50, "1.0 PiB")]
)
def test_format_size(size_bytes: int, text: str) -> None:
    assert format_size(size_bytes) == text


def test_long_space_is_refused_in_linear_time():
    """A quadratic search would take hours."""
    with pytest.raises(BadArgument):
        parse_size(f"1{' ' * 3_000_000}5GiB")
