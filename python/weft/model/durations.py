"""Timeouts and TTLs of the public API: `timeout=` and `ttl=`, in seconds and always keyword-only."""

import math
from numbers import Real
from typing import Final

from weft.model.errors import BadArgument

_SECONDS_MAX: Final = 2**40
"""Thousands of years, and still far from overflowing a deadline in milliseconds."""


def milliseconds_of[Default](seconds: float | None, default_ms: Default, name: str) -> int | Default:
    """Argument `name` in milliseconds, rounded up. Raises BadArgument."""
    return default_ms if seconds is None else _in_ms(seconds, name)


def seconds_of[Default](seconds: float | None, default_s: Default, name: str) -> float | Default:
    """Argument `name` in seconds. Raises BadArgument."""
    return default_s if seconds is None else _checked(seconds, name)


def timeout_in_ms(timeout: float | None) -> int | None:
    """An optional `timeout` in milliseconds. Raises BadArgument."""
    return milliseconds_of(timeout, None, "timeout")


def required_timeout_in_ms(timeout: float) -> int:
    """A `timeout` without a default, in milliseconds. Raises BadArgument."""
    return _in_ms(timeout, "timeout")


def _in_ms(seconds: float, name: str) -> int:
    # Rounded to microseconds first, since 2.007 * 1000 is slightly more than 2007.
    microseconds = round(_checked(seconds, name) * 1_000_000)
    return max(math.ceil(microseconds / 1_000), 1 if seconds else 0)


def _checked(seconds: object, name: str) -> float:
    if not isinstance(seconds, Real) or not 0 <= float(seconds) < _SECONDS_MAX:
        raise BadArgument(f"{name} must be a finite, non-negative number of seconds, not {seconds!r}")
    return float(seconds)
