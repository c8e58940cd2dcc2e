"""Timeouts and TTLs of the public API: `timeout=` and `ttl=`, in seconds.

Released versions spell them `timeout_ms`, `timeout_s`, `patience_s`, `patience_ms`, `lasts_s` and `lasts_ms`. These
keep working, and keep their positions, so the new spellings are keyword-only.
"""

import math
from numbers import Real
from typing import Final

from weft.model.errors import BadArgument

_SECONDS_MAX: Final = 2**40
"""Thousands of years, and still far from overflowing a deadline in milliseconds."""


def milliseconds_of[Default](
    seconds: float | None, older_ms: int | None, default_ms: Default, name: str
) -> int | Default:
    """Argument `name` in milliseconds, rounded up, from either spelling. Raises BadArgument."""
    if seconds is None:
        return default_ms if older_ms is None else older_ms
    # Rounded to microseconds first, since 2.007 * 1000 is slightly more than 2007.
    microseconds = round(_checked(seconds, older_ms, name) * 1_000_000)
    return max(math.ceil(microseconds / 1_000), 1 if seconds else 0)


def seconds_of[Default](seconds: float | None, older_s: float | None, default_s: Default, name: str) -> float | Default:
    """Argument `name` in seconds, from either spelling. Raises BadArgument."""
    if seconds is None:
        return default_s if older_s is None else older_s
    return _checked(seconds, older_s, name)


def timeout_in_ms(timeout: float | None, timeout_ms: int | None) -> int | None:
    """An optional `timeout` in milliseconds. Raises BadArgument."""
    return milliseconds_of(timeout, timeout_ms, None, "timeout")


def required_timeout_in_ms(timeout: float | None, timeout_ms: int | None) -> int:
    """A `timeout` without a default, in milliseconds. Raises BadArgument."""
    if (given_ms := timeout_in_ms(timeout, timeout_ms)) is None:
        raise BadArgument("a timeout is required; pass timeout= in seconds")
    return given_ms


def _checked(seconds: object, older: float | None, name: str) -> float:
    if older is not None:
        raise BadArgument(f"{name} was also given under its older name or by position; pass only {name}=")
    if not isinstance(seconds, Real) or not 0 <= float(seconds) < _SECONDS_MAX:
        raise BadArgument(f"{name} must be a finite, non-negative number of seconds, not {seconds!r}")
    return float(seconds)
