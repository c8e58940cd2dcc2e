"""Copies selected bytes between a region and local memory, in parts: a failure repeats only one, and progress shows."""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.assigned_value import contiguous_parts, repeated_bytes
from weft.client.arrays.indexing import Axis, Selection
from weft.client.arrays.pinned_link import Link
from weft.client.arrays.spans import SpanReader, has_dense_runs
from weft.client.formats.blocks import bytes_of
from weft.client.regions.worker_exit import is_multiprocessing_child

_PART_BYTES_MIN: Final = 64 << 20
_PART_BYTES_MAX: Final = 1 << 30
_PART_S: Final = 0.25
"""Between these sizes, a part takes about this long. At its end, some links and threads are idle."""
_PART_RUNS_MAX: Final = 1 << 18
"""Each run has a fixed cost in time and memory."""
_SHOWN_BYTES_MIN: Final = 256 << 20

Advance = Callable[[int], object]


def read_selection(link: Link, selection: Selection, into: NDArray[np.uint8]) -> None:
    """Fill `into` with the selected bytes."""
    if not selection.axes and len(into) < min(_PART_BYTES_MIN, _SHOWN_BYTES_MIN):
        link.read(selection.ranges, 0, into.data)
        return
    with progress(f"reading {link.key.name}", len(into)) as advance:
        if has_dense_runs(link, selection):
            SpanReader(link, partial(_read_runs, link), selection.run_bytes, advance).read(selection, into)
        else:
            _read_runs(link, selection.base, selection.axes, selection.run_bytes, into, advance)


def read_masked(link: Link, base: int, mask: NDArray[np.bool_], run_bytes: int, into: NDArray[np.uint8]) -> None:
    """Fill `into` with those of the consecutive runs from `base` on that a dense mask selects."""
    with progress(f"reading {link.key.name}", len(into)) as advance:
        SpanReader(link, partial(_read_runs, link), run_bytes, advance).read_masked(base, mask.reshape(-1), into)


def write_selection(link: Link, selection: Selection, value: NDArray[Any], dtype: np.dtype[Any]) -> None:
    """Write a value of the selection's shape as `dtype`."""
    ranges, run_bytes, size_bytes = selection.ranges, selection.run_bytes, value.size * dtype.itemsize
    with progress(f"writing {link.key.name}", size_bytes) as advance:
        if value.dtype == dtype and value.flags.c_contiguous:
            data = bytes_of(value)
            for start, end in _parts(link, size_bytes, run_bytes):
                link.write(ranges, start, data[start:end].data)
                advance(end)
        elif (pattern := repeated_bytes(value, dtype)) is not None:
            for start, end in _parts(link, size_bytes, run_bytes):
                link.fill(ranges, start, end - start, pattern)
                advance(end)
        else:
            start = 0
            for part in contiguous_parts(value, dtype, min(_PART_BYTES_MIN, _PART_RUNS_MAX * run_bytes)):
                link.write(ranges, start, part.data)
                advance(start := start + len(part))


def progress(label: str, size_bytes: int) -> AbstractContextManager[Advance]:
    """A progress bar for a long copy. Only the main thread of a main process shows one: workers share its terminal."""
    if (
        size_bytes < _SHOWN_BYTES_MIN
        or threading.current_thread() is not threading.main_thread()
        or is_multiprocessing_child()
    ):
        return nullcontext(lambda _: None)
    from weft.runtime.progress import progress_bar

    return progress_bar(label, size_bytes)


def _read_runs(
    link: Link,
    base: int,
    axes: Sequence[Axis],
    run_bytes: int,
    into: NDArray[np.uint8],
    advance: Advance = lambda _: None,
) -> None:
    for start, end in _parts(link, len(into), run_bytes):
        link.read((base, list(axes), run_bytes), start, into[start:end].data)
        advance(end)


def _parts(link: Link, size_bytes: int, run_bytes: int) -> Iterator[tuple[int, int]]:
    """The start and end of each part of a selection, sized by the bandwidth so far."""
    start = 0
    while start < size_bytes:
        step = min(max(int(_PART_S * link.bytes_per_s), _PART_BYTES_MIN), _PART_BYTES_MAX, _PART_RUNS_MAX * run_bytes)
        yield start, (start := min(size_bytes, start + step))
