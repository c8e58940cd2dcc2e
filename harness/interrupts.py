"""Handles Ctrl-C and similar signals so that swap areas, cgroups and namespaces are always removed."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager

ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
"""Signals that end the benchmark: Ctrl-C, a supervisor, a closed terminal."""


@contextmanager
def uninterrupted() -> Iterator[None]:
    """Delays Ctrl-C and its like to the end of the block, so that what is set up in it is also removed."""
    arrived: list[int] = []
    before = {number: signal.signal(number, lambda number, _: arrived.append(number)) for number in ENDING}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
        if arrived:
            signal.raise_signal(arrived[0])


@contextmanager
def ended_by_signals() -> Iterator[None]:
    """SIGTERM and a closed terminal end the suite as Ctrl-C does, so that swap areas and groups are removed."""
    before = {number: signal.signal(number, signal.default_int_handler) for number in ENDING}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
