"""What the log keeps about the rows of an array that was resized or repaired, and arithmetic on ranges of rows."""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Sequence
from typing import Final, Protocol

import msgspec

from weft.model.stripes import STRIPE_BYTES

RowRanges = tuple[tuple[int, int], ...]
"""The start and the end of each range, ascending. No two touch."""

CUTS_MAX: Final = 32
"""How many cuts an append can outlast."""
LOST_RANGES_MAX: Final = 65_536
"""Each grant lists them all, in about 1 MB."""


class RowHistory(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A *cut* fences all clients, and ends their operations. Between two cuts, an array only grows.

    `cuts` are the lengths after the last ones. Up to `uncleared_rows`, the memory beyond the length may still have rows
    that were removed. `lost` rows have new memory, and were not rewritten since.
    """

    cut_count: int = 0
    cuts: tuple[int, ...] = ()
    uncleared_rows: int = 0
    lost: RowRanges = ()

    def cut(self, rows: int) -> "RowHistory":
        """After a cut to this length."""
        lost = common(self.lost, ((0, rows),))
        return msgspec.structs.replace(
            self, cut_count=self.cut_count + 1, cuts=(*self.cuts, rows)[-CUTS_MAX:], lost=lost
        )

    def kept_since(self, cut_count: int, rows: int) -> int | None:
        """How many of the first `rows` no cut after that one has removed; None if it is too long ago."""
        later = self.cut_count - cut_count
        return None if later > len(self.cuts) else min((rows, *self.cuts[len(self.cuts) - later :]))


NO_HISTORY: Final = RowHistory()


class _Extent(Protocol):
    @property
    def index(self) -> int: ...


class _Band(Protocol):
    @property
    def first_stripe(self) -> int: ...

    @property
    def stripes(self) -> int: ...

    @property
    def extents(self) -> Sequence[_Extent]: ...


def rows_in(
    bands: Iterable[_Band], indices: Collection[int], header_bytes: int, row_bytes: int, rows: int
) -> RowRanges:
    """The rows that have a byte in one of these extents."""
    starts = (
        stripe * STRIPE_BYTES - header_bytes
        for band in bands
        for lane, extent in enumerate(band.extents)
        if extent.index in indices and row_bytes
        for stripe in range(band.first_stripe + lane, band.first_stripe + band.stripes, len(band.extents))
    )
    return joined((max(0, at // row_bytes), min(rows, -(-(at + STRIPE_BYTES) // row_bytes))) for at in starts)


def joined(ranges: Iterable[tuple[int, int]]) -> RowRanges:
    """The union of any ranges."""
    result: list[tuple[int, int]] = []
    for start, end in sorted(ranges):
        if result and start <= result[-1][1]:
            result[-1] = (result[-1][0], max(result[-1][1], end))
        elif start < end:
            result.append((start, end))
    return tuple(result)


def common(ranges: RowRanges, others: RowRanges) -> RowRanges:
    """The rows that are in both. Its time grows with the `others`."""
    return tuple(
        (max(start, first), min(end, last))
        for start, end in others
        if start < end
        for first, last in ranges[_overlapping(ranges, start, end)]
    )


def without(ranges: RowRanges, removed: RowRanges) -> RowRanges:
    """The rows that are only in the first."""
    if not (ranges and removed):
        return ranges
    window = _overlapping(ranges, removed[0][0], removed[-1][1])
    gaps = zip((0, *(end for _, end in removed)), (*(start for start, _ in removed), ranges[-1][1]), strict=True)
    return ranges[: window.start] + common(ranges[window], tuple(gaps)) + ranges[window.stop :]


def _overlapping(ranges: RowRanges, start: int, end: int) -> slice:
    first = bisect_right(ranges, start, key=lambda one: one[1])
    return slice(first, bisect_left(ranges, end, lo=first, key=lambda one: one[0]))
