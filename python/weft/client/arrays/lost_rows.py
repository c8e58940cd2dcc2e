"""Keeps the lost rows of a repaired array from being read, and reports those that are rewritten."""

import math
from itertools import batched

import numpy as np
from msgspec import structs

from weft.api.array_rows import REWRITTEN_RANGES_MAX, RewrittenBody
from weft.client.arrays.indexing import Positions
from weft.client.arrays.pinned_link import Reshaped
from weft.client.arrays.rows import Rows, RowTracker
from weft.model.array_rows import RowRanges, common, joined, rows_in, without
from weft.model.errors import PageUnavailable, RegionNotReady


def all_lost(rows: Rows, itemsize: int) -> RowRanges:
    """The rows that have no memory, and those that were not rewritten since they got some."""
    assert rows.granted is not None, "the coordinator was asked"
    region, array = rows.granted.region, rows.granted.region.array
    assert array is not None, "it is an array"
    row_bytes = itemsize * math.prod(rows.shape[1:])
    gone = rows_in(region.layout.bands, frozenset(region.lost_extents), len(array.header()), row_bytes, array.rows)
    return joined((*rows.history.lost, *gone))


def lost_among(lost: RowRanges, positions: Positions) -> RowRanges:
    """The selected rows that are lost."""
    if isinstance(positions, range):
        ascending = positions if positions.step > 0 else positions[::-1]
        if ascending.step == 1:
            return common(lost, ((ascending.start, ascending.stop),))
        positions = np.arange(ascending.start, ascending.stop, ascending.step)
    distinct = np.unique(positions)
    bounds = np.array(common(lost, ((int(distinct[0]), int(distinct[-1]) + 1),))).reshape(-1)
    # A row is lost if an odd number of starts and ends are not above it.
    found = distinct[np.searchsorted(bounds, distinct, side="right") % 2 == 1]
    starts, ends = found[np.diff(found, prepend=-2) > 1], found[np.diff(found, append=-1) != 1] + 1
    return tuple(zip(starts.tolist(), ends.tolist(), strict=True))


def refuse_lost(tracker: RowTracker, rows: Rows, positions: Positions, consequence: str) -> None:
    """Raise PageUnavailable if a selected row is lost. Another process may have rewritten it, so this asks first."""
    if not (rows.history.lost and lost_among(rows.history.lost, positions)):
        return
    history, name = tracker.refreshed().history, rows.link.key.name
    if history.cut_count != rows.history.cut_count:
        raise Reshaped
    if found := lost_among(history.lost, positions):
        start, end = found[0]
        raise PageUnavailable(
            f"rows {start}:{end} of {name!r} were lost, so {consequence}; assign to whole rows, as in "
            f"x[{start}:{end}] = rows, for each slice in x.lost_rows",
            region=name,
            reason="the rows were not rewritten since the repair",
        )


def report_rewritten(tracker: RowTracker, rows: Rows, positions: Positions) -> None:
    """Call it after these rows were written whole."""
    link, history = rows.link.link, rows.history
    rewritten = lost_among(history.lost, positions)
    for part in batched(rewritten, REWRITTEN_RANGES_MAX, strict=False):
        body = RewrittenBody(region_id=link.key.region_id, cut_count=history.cut_count, rows=list(part))
        try:
            link.session.ask(link.session.coordinator.report_rewritten_rows(link.key.name, body))
        except RegionNotReady as error:
            if error.facts.get("state") != "cut":
                raise
            tracker.refreshed()
            raise Reshaped from None
    tracker.update(rows, structs.replace(history, lost=without(history.lost, rewritten)))
