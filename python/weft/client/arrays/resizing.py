"""Appends to an array, resizes it, and repairs it.

The coordinator decides the length. This tells the lenders, and zeroes the rows that a shrink has removed. Another
process finishes that if this one dies. `docs/internals/decisions/0052-arrays-grow-through-the-log.md` has the protocol.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

import numpy as np

from weft.api.array_rows import ClearedBody, RepairBody, ResizeBody, Resized
from weft.api.client.flow import Flow
from weft.api.client.retry import Attempts
from weft.api.regions import RegionInfo
from weft.client.arrays.assigned_value import broadcast_value
from weft.client.arrays.copying import write_selection
from weft.client.arrays.elements import ATTEMPTS_MAX, Elements
from weft.client.arrays.indexing import select
from weft.client.arrays.pinned_link import Reshaped
from weft.client.arrays.rows import Rows
from weft.client.formats.element_types import numpy_value
from weft.client.regions.deletion import fence_bands
from weft.client.regions.temporary_regions import with_space
from weft.model.array_rows import rows_in, without
from weft.model.errors import ArrayTooLarge, CapacityExceeded, RegionNotReady
from weft.model.region import reserve_ms_max
from weft.model.stripes import stripes_for

_PLANS_MAX: Final = 3
"""A lender that fails while it reserves memory fails the plan, although others may have space."""


class Resizer:
    """Changes the length for one handle."""

    def __init__(self, elements: Elements) -> None:
        self._elements, self._link, self._tracker = elements, elements.link, elements.tracker
        self._fenced_cut = 0
        """The last cut that this has shown to all lenders."""

    def append(self, value: Any) -> int:
        """See `Array.append`."""
        elements, shape = self._elements, self._tracker.known.shape
        value = numpy_value(value)
        block = value if isinstance(value, np.ndarray) else np.asarray(value, elements.dtype)
        if not shape or not block.ndim or block.shape[1:] != shape[1:]:
            raise ValueError(
                f"rows of shape {block.shape} cannot be appended to an array of shape {shape}: all axes but the first "
                "must agree; for a single row, pass [row]"
            )
        block = broadcast_value(block, elements.dtype, select(..., block.shape, elements.dtype.itemsize, 0))
        resized = self._resize(len(block), appends=True)

        def write(rows: Rows, end: int) -> None:
            kept = block[: max(0, end - resized.first_row)]
            if kept.size:
                elements.store(rows, elements.select(rows, slice(resized.first_row, end)), kept)

        self._publish(resized, write)
        return resized.first_row

    def resize(self, length: int) -> None:
        """See `Array.resize`."""
        before = self._link.refresh().region
        resized = self._resize(length, appends=False)
        self._publish(resized, lambda _rows, _end: None)
        if resized.first_row == resized.rows:
            self._fence_released(before, length)
        self._clear()

    def repair(self) -> None:
        """Give the lost extents of an unsealed array memory again."""
        key = self._link.key
        body = RepairBody(region_id=key.region_id, row_bytes=self._elements.row_bytes)
        self._ask(partial(self._link.session.coordinator.repair_array, key.name, body), 0)

    def _resize(self, rows: int, *, appends: bool) -> Resized:
        key, row_bytes = self._link.key, self._elements.row_bytes
        body = ResizeBody(region_id=key.region_id, row_bytes=row_bytes, rows=rows, appends=appends)
        coordinator = self._link.session.coordinator
        if not coordinator.seen_position:
            self._link.refresh()  # This tells a log position, and the rows need a grant anyway.
        return self._ask(partial(coordinator.resize_array, key.name, body, Attempts()), rows * row_bytes)

    def _ask[T](self, request: Callable[[], Flow[T]], new_bytes: int) -> T:
        """Repeat a request until the array has the memory for it. A refused one has changed no row."""
        session, name, plans_left = self._link.session, self._link.key.name, _PLANS_MAX
        held_bytes = self._tracker.known.shape[0] * self._elements.row_bytes if self._tracker.known.shape else 0
        deadline_s = time.monotonic() + reserve_ms_max(held_bytes + new_bytes) / 1_000
        while True:
            try:
                return with_space(session, lambda: session.ask(request()))
            except CapacityExceeded as error:
                raise ArrayTooLarge(f"cannot give {name!r} more memory: {error.message}", **error.facts) from None
            except RegionNotReady as error:
                state = error.facts.get("state")
                plans_left -= state == "failed"
                if not plans_left:
                    message = f"cannot give {name!r} more memory in {_PLANS_MAX} attempts: {error.message}"
                    raise ArrayTooLarge(f"{message}; check `weft status`", wanted_bytes=new_bytes) from None
                if state not in ("growing", "failed", "uncleared") or time.monotonic() > deadline_s:
                    raise
            if state == "uncleared":
                self._clear()

    def _publish(self, resized: Resized, write: Callable[[Rows, int], None]) -> None:
        """Write those of the new rows that no shrink has removed since, and show their end to every handle."""
        link, tracker = self._link, self._tracker
        for _ in range(ATTEMPTS_MAX):
            granted = link.granted
            if granted is None or granted.generation < resized.generation:
                granted = link.refresh()
            history = tracker.learn(granted, 0).history
            if (end := history.kept_since(resized.cut_count, resized.rows)) is None:
                break
            rows = tracker.learn(granted, end)
            with suppress(Reshaped):
                write(rows, end)
                if self._fenced_cut != history.cut_count:
                    link.fence(rows.link.check)
                    self._fenced_cut = history.cut_count
                if resized.first_row < end:
                    link.announce_length(end, rows.link.check)
                return
        raise self._elements.kept_changing()

    def _fence_released(self, before: RegionInfo, length: int) -> None:
        """The bands beyond a shrink are in no later grant, so `ArrayLink.fence` does not reach their lenders."""
        stripes = stripes_for(self._elements.header_bytes + length * self._elements.row_bytes)
        if released := [band for band in before.layout.bands if band.first_stripe >= stripes]:
            granted = self._link.granted or self._link.refresh()
            fence_bands(self._link.session, before, released, bytes.fromhex(granted.cluster_id), granted.grant)

    def _clear(self) -> None:
        """Zero the removed rows that still have memory, unless another process has done so."""
        rows, elements, link = self._tracker.refreshed(), self._elements, self._link
        if not rows.history.uncleared_rows or rows.granted is None:
            return
        region = rows.granted.region
        end = min(region.reserved_bytes, elements.header_bytes + rows.history.uncleared_rows * elements.row_bytes)
        lost = rows_in(region.layout.bands, frozenset(region.lost_extents), 0, 1, end)
        with suppress(Reshaped):
            for first, last in without(((region.size_bytes, end),), lost) if region.size_bytes < end else ():
                zeros = np.broadcast_to(np.uint8(0), last - first)
                write_selection(rows.link, select(..., zeros.shape, 1, first), zeros, zeros.dtype)
            body = ClearedBody(region_id=region.region_id, cut_count=rows.history.cut_count)
            link.session.ask(link.session.coordinator.report_cleared_rows(link.key.name, body))
