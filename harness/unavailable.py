"""The error for what this machine does not allow."""

from collections.abc import Iterator
from contextlib import contextmanager


class Unavailable(Exception):  # noqa: N818
    """This machine lacks a program or a privilege; the message says which. A test that raises it is skipped."""


@contextmanager
def if_available(what: str) -> Iterator[None]:
    """Ends the block, and says so, if this machine cannot measure `what`."""
    try:
        yield
    except Unavailable as why:
        print(f"{what} is left out: {why}")
