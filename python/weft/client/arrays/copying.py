"""Copies selected bytes between a region and local memory, in parts: between them, Ctrl-C works and progress shows."""

import math
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, nullcontext
from typing import Final

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.indexing import Selection, Strided
from weft.client.regions.array_link import ArrayLink
from weft.client.regions.worker_exit import is_multiprocessing_child

_PART_BYTES_MAX: Final = 64 << 20
_PART_RUNS_MAX: Final = 1 << 20
"""Each run has a fixed cost, so this bounds the time of a part whose runs are small."""
_RUN_BYTES_MAX: Final = 256
_GAP_BYTES_MAX: Final = 64
"""Runs of up to `_RUN_BYTES_MAX` that are no further apart are read as one span. That is faster than naming each."""
_SPANNED_BYTES_MAX: Final = 4 << 20
"""Such spans are read into a buffer of this size, which stays in the CPU's cache."""
_SHOWN_BYTES_MIN: Final = 4 * _PART_BYTES_MAX

Advance = Callable[[int], object]


def part_bytes_of(selection: Selection) -> int:
    """How many bytes of a selection are transferred in one operation."""
    return min(_PART_BYTES_MAX, _PART_RUNS_MAX * selection.run_bytes)


def read_selection(link: ArrayLink, selection: Selection, into: NDArray[np.uint8]) -> None:
    """Fill `into` with the selected bytes."""
    last = selection.axes[-1] if selection.axes else None
    with progress(f"reading {link.key.name}", len(into)) as advance:
        if isinstance(last, Strided) and abs(last.stride) <= min(selection.run_bytes, _RUN_BYTES_MAX) + _GAP_BYTES_MAX:
            _read_spans(link, selection, last, into, advance)
        else:
            _read_runs(link, selection, into, advance)


def write_parts(link: ArrayLink, selection: Selection, parts: Iterable[NDArray[np.uint8]], size_bytes: int) -> None:
    """Write the selected bytes, which `parts` has in order."""
    ranges, start = selection.ranges, 0
    with progress(f"writing {link.key.name}", size_bytes) as advance:
        for part in parts:
            link.write(ranges, start, part.data)
            start += len(part)
            advance(start)


def progress(label: str, size_bytes: int) -> AbstractContextManager[Advance]:
    """A progress bar for a long copy. Only the main thread of a main process shows one: workers share its terminal."""
    is_worker = threading.current_thread() is not threading.main_thread() or is_multiprocessing_child()
    if size_bytes < _SHOWN_BYTES_MIN or is_worker:
        return nullcontext(lambda _: None)
    from weft.runtime.progress import progress_bar

    return progress_bar(label, size_bytes)


def _read_runs(link: ArrayLink, selection: Selection, into: NDArray[np.uint8], advance: Advance) -> None:
    """A large read has two threads, each for half of the extents, so that fewer lenders wait for their turn."""
    ranges, step = selection.ranges, part_bytes_of(selection)
    failures: list[BaseException] = []

    def read(parity: int | None, report: Advance) -> None:
        try:
            for start in range(0, len(into), step):
                if not failures:
                    link.read(ranges, start, into[start : start + step].data, parity)
                    report(min(len(into), start + step))
        except BaseException as failure:
            failures.append(failure)
            raise

    # No thread can be started while the interpreter exits.
    if len(into) < _PART_BYTES_MAX or not threading.main_thread().is_alive():
        read(None, advance)
        return
    with ThreadPoolExecutor(1, "weft-read") as helper:
        odd = helper.submit(read, 1, lambda _: None)
        read(0, advance)
        odd.result()


def _read_spans(
    link: ArrayLink, selection: Selection, last: Strided, into: NDArray[np.uint8], advance: Advance
) -> None:
    """Read a selection whose last axis has small gaps, or is reversed: whole spans of it, then the runs in them."""
    run_bytes, distance, outer = selection.run_bytes, abs(last.stride), selection.axes[:-1]
    rows = into.view(f"V{run_bytes}").reshape(-1, last.length)
    width = min(last.length, max(1, _SPANNED_BYTES_MAX // distance))
    height = min(len(rows), max(1, _SPANNED_BYTES_MAX // (width * distance)))
    buffer = np.empty(height * width * distance, np.uint8)
    for top in range(0, len(rows), height):
        for left in range(0, last.length, width):
            target = rows[top : top + height, left : left + width]
            span_bytes = (target.shape[1] - 1) * distance + run_bytes
            first = span_bytes - run_bytes if last.stride < 0 else 0
            base = selection.base + left * last.stride - first
            link.read((base, list(outer), span_bytes), top * span_bytes, buffer[: len(target) * span_bytes].data)
            target[...] = np.ndarray(target.shape, target.dtype, buffer, first, (span_bytes, last.stride))
            advance((top * last.length + left + math.prod(target.shape)) * run_bytes)
