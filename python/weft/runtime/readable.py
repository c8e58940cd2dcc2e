"""Waits for input on descriptors of any number. `select.select` refuses those above 1,023."""

import select
from collections.abc import Sequence
from typing import Protocol


class _File(Protocol):
    def fileno(self) -> int: ...


type Source = int | _File


def await_readable(sources: Sequence[Source], timeout_s: float | None = None) -> list[Source]:
    """Those that have input, an end or an error, as soon as one has. Empty after the timeout, which may be negative."""
    by_descriptor = {source if isinstance(source, int) else source.fileno(): source for source in sources}
    poller = select.poll()
    for descriptor in by_descriptor:
        poller.register(descriptor, select.POLLIN)
    timeout_ms = None if timeout_s is None else 1_000 * max(0.0, timeout_s)
    return [by_descriptor[descriptor] for descriptor, _ in poller.poll(timeout_ms)]


def is_readable(source: Source, timeout_s: float = 0.0) -> bool:
    """Whether it is readable, or becomes so within this time."""
    return bool(await_readable([source], timeout_s))
