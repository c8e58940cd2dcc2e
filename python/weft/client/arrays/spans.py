"""Reads selections of many small runs by reading the spans that cover them, where that is faster than naming each run.

A named run costs `_RUN_S`, and a span its size at the bandwidth that the array's link has measured.
"""

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.indexing import Axis, Selection, Strided
from weft.client.arrays.pinned_link import Link

_RUN_S: Final = 200e-9
"""The CPU time of one named run, in the client and the lender together."""
_RUN_WIRE_BYTES: Final = 16
_RUNS_MIN: Final = 64
"""Fewer runs are named without a look at their distances, which would take as long."""
_SPANNED_RUN_BYTES_MAX: Final = 2048
_ASSUMED_BYTES_PER_S: Final = 1e9
"""Until the link is measured. Too high a guess is corrected by the first span, and too low a one never would be."""
_WINDOW_BYTES: Final = 32 << 20
"""Spans are read into a buffer of this size: enough for many lenders and several threads at once."""
_TAKEN_MAX: Final = 1 << 17
"""Positions of a mask that are listed at once, so that the list stays in the CPU's cache."""

ReadRuns = Callable[[int, Sequence[Axis], int, NDArray[np.uint8]], None]
"""Fills a buffer with the runs of this base, these axes and this size, by naming each."""


class SpanReader:
    """One read. `advance` is told how many bytes of the result are complete."""

    def __init__(self, link: Link, read_runs: ReadRuns, run_bytes: int, advance: Callable[[int], object]) -> None:
        self._link, self._read_runs, self._run_bytes, self._advance = link, read_runs, run_bytes, advance
        self._run = np.dtype(f"u{run_bytes}" if run_bytes in (1, 2, 4, 8) else f"V{run_bytes}")
        self._buffer = np.empty(0, np.uint8)
        self._done_bytes = 0

    def read(self, selection: Selection, into: NDArray[np.uint8]) -> None:
        """Fill `into` with a selection whose runs have this reader's size."""
        self._read(
            selection.base, selection.axes, into.view(self._run).reshape([_length(one) for one in selection.axes])
        )

    def read_masked(self, base: int, mask: NDArray[np.bool_], into: NDArray[np.uint8]) -> None:
        """Fill `into` with those of the consecutive runs from `base` on that a flat mask selects."""
        target, done, step = into.view(self._run), 0, _WINDOW_BYTES // self._run_bytes
        for first in range(0, len(mask), step):
            if not (window := mask[first : first + step]).any():
                continue
            runs = self._spans(base + first * self._run_bytes, [], len(window) * self._run_bytes).view(self._run)
            for start in range(0, len(window), _TAKEN_MAX):
                positions = np.flatnonzero(window[start : start + _TAKEN_MAX])
                # In its default mode, `take` copies its result once more.
                np.take(runs[start:], positions, out=target[done : done + len(positions)], mode="clip")
                done += len(positions)
            self._advance(done * self._run_bytes)

    def _read(self, base: int, axes: list[Axis], target: NDArray[Any]) -> None:
        bounds = [_bounds(axis) for axis in axes]
        named = _named_axes(axes, bounds, self._run_bytes, _run_cost_bytes(self._link))
        widths = [high - low for low, high in bounds]
        count, span_bytes = math.prod(target.shape[:named]), sum(widths[named:]) + self._run_bytes
        if count * span_bytes <= _WINDOW_BYTES:
            lowest = sum(low for low, _ in bounds[named:])
            spans = self._spans(base + lowest, axes[:named], span_bytes)
            target[...] = self._runs_in(spans, axes[named:], bounds[named:]).reshape(target.shape)
            self._done_bytes += target.nbytes
            self._advance(self._done_bytes)
        elif count > 1:
            number = next(number for number, length in enumerate(target.shape) if length > 1)
            self._read_parts(
                base, axes, target, number, max(1, _WINDOW_BYTES * target.shape[number] // (count * span_bytes))
            )
        else:
            number = max(range(named, len(axes)), key=widths.__getitem__)
            width = max(_WINDOW_BYTES - span_bytes + widths[number], min(widths[number], _WINDOW_BYTES) // 2)
            if isinstance(axis := axes[number], Strided):
                self._read_parts(base, axes, target, number, width // abs(axis.stride) + 1)
                return
            for positions in _neighbours(axis, *bounds[number], width):
                part = np.empty((*target.shape[:number], len(positions), *target.shape[number + 1 :]), self._run)
                self._read(base, [*axes[:number], axis[positions], *axes[number + 1 :]], part)
                target.swapaxes(0, number)[positions] = part.swapaxes(0, number)

    def _read_parts(self, base: int, axes: list[Axis], target: NDArray[Any], number: int, step: int) -> None:
        """Read `step` positions of one axis at a time."""
        axis = axes[number]
        for first in range(0, target.shape[number], step):
            part = target[(*[slice(None)] * number, slice(first, first + step))]
            if isinstance(axis, Strided):
                short = Strided(part.shape[number], axis.stride)
                self._read(base + first * axis.stride, [*axes[:number], short, *axes[number + 1 :]], part)
            else:
                self._read(base, [*axes[:number], axis[first : first + step], *axes[number + 1 :]], part)

    def _spans(self, base: int, axes: list[Axis], span_bytes: int) -> NDArray[np.uint8]:
        """A row for each span, valid until the next call. Without axes, the one span."""
        size_bytes = math.prod(map(_length, axes)) * span_bytes
        if len(self._buffer) < size_bytes:
            self._buffer = np.empty(size_bytes, np.uint8)
        self._read_runs(base, axes, span_bytes, spans := self._buffer[:size_bytes])
        return spans.reshape(-1, span_bytes) if axes else spans

    def _runs_in(self, spans: NDArray[np.uint8], axes: list[Axis], bounds: list[tuple[int, int]]) -> NDArray[Any]:
        """The runs that these axes select of each span. At most one of the axes is listed."""
        first, shape, strides = 0, [spans.size // spans.shape[-1]], [spans.shape[-1]]
        index: list[Any] = [slice(None)]
        for axis, (low, high) in zip(axes, bounds, strict=True):
            if isinstance(axis, Strided):
                first -= low
                length, stride = axis.length, axis.stride
                index.append(slice(None))
            else:
                offsets = axis - low
                # The largest power of two that divides all of them, so that NumPy finds the runs aligned.
                stride = (bits := int(np.bitwise_or.reduce(offsets)) or 1) & -bits
                length = (high - low) // stride + 1
                index.append(offsets >> (stride.bit_length() - 1))
            shape.append(length)
            strides.append(stride)
        runs: NDArray[Any] = np.ndarray(shape, self._run, spans, first, strides)[tuple(index)]
        return runs


def has_dense_runs(link: Link, selection: Selection) -> bool:
    """Whether it is faster to read a selection by spans."""
    axes, run_bytes = selection.axes, selection.run_bytes
    if not axes or run_bytes > _SPANNED_RUN_BYTES_MAX or math.prod(map(_length, axes)) < _RUNS_MIN:
        return False
    cost_bytes = _run_cost_bytes(link)
    return run_bytes < cost_bytes and _named_axes(axes, list(map(_bounds, axes)), run_bytes, cost_bytes) < len(axes)


def is_dense_mask(link: Link, selected: int, runs: int, run_bytes: int) -> bool:
    """Whether it is faster to read all of some consecutive runs than to name so many of them."""
    is_small = 0 < run_bytes <= _SPANNED_RUN_BYTES_MAX
    return is_small and selected >= _RUNS_MIN and selected * (run_bytes + _run_cost_bytes(link)) > runs * run_bytes


def _run_cost_bytes(link: Link) -> float:
    """The bytes that can be read in the time that it takes to name a run."""
    return _RUN_WIRE_BYTES + _RUN_S * (link.bytes_per_s or _ASSUMED_BYTES_PER_S)


def _named_axes(axes: list[Axis], bounds: list[tuple[int, int]], run_bytes: int, run_cost_bytes: float) -> int:
    """How many of the first axes should have their positions named. The others are covered by one span each time."""

    def cost(named: int) -> float:
        span_bytes = run_bytes + sum(high - low for low, high in bounds[named:])
        return math.prod(map(_length, axes[:named])) * (run_cost_bytes + span_bytes)

    return min(reversed(range(len(axes) + 1)), key=cost)


def _neighbours(offsets: NDArray[np.int64], low: int, high: int, width: int) -> Iterator[NDArray[np.intp]]:
    """The positions of `offsets`, in groups whose offsets are at most `width` apart."""
    groups = ((offsets - low) // (width + 1)).astype(np.min_scalar_type((high - low) // (width + 1)))
    # NumPy sorts small integers in linear time.
    order = np.argsort(groups, kind="stable")
    return (positions for positions in np.split(order, np.cumsum(np.bincount(groups))) if len(positions))


def _length(axis: Axis) -> int:
    return axis.length if isinstance(axis, Strided) else len(axis)


def _bounds(axis: Axis) -> tuple[int, int]:
    """The lowest and the highest offset that an axis adds."""
    if isinstance(axis, Strided):
        last = (axis.length - 1) * axis.stride
        return min(0, last), max(0, last)
    return int(axis.min()), int(axis.max())
