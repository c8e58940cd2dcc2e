"""Signs that a load would not give exactly the rows and values that were stored."""

from collections.abc import Callable
from typing import NoReturn

Doubt = Callable[[str], None]
"""Is called with such a sign and its remedy. If it returns, the load continues."""


def refuse(message: str) -> NoReturn:
    """The default `Doubt`. Raises ValueError."""
    raise ValueError(f"{message}, or pass as_is=True to load it as it is")


def accept(_: str) -> None:
    """The `Doubt` of `as_is=True`."""
