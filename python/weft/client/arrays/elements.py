"""Reads and assigns an array's elements by index, under the length that it has at that time."""

import math
from collections.abc import Callable
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from weft.client.arrays.assigned_value import broadcast_value
from weft.client.arrays.copying import read_masked, read_selection, write_selection
from weft.client.arrays.indexing import LengthUse, Selection, leading_mask, select
from weft.client.arrays.local_memory import local_array
from weft.client.arrays.lost_rows import refuse_lost, report_rewritten
from weft.client.arrays.pinned_link import Reshaped
from weft.client.arrays.rows import Rows, RowTracker
from weft.client.arrays.spans import is_dense_mask
from weft.client.formats.blocks import bytes_of
from weft.client.regions.array_link import ArrayLink, WriteTrace
from weft.model.array import ArrayDescription
from weft.model.errors import BadArgument, RegionNotReady

ATTEMPTS_MAX: Final = 64
"""How many resizes of others can interrupt an operation."""
_TRACED_BYTES_MAX: Final = 1 << 20
"""A larger write hardly notices another round trip. One that uses threads cannot tell that nothing was stored."""


class Elements:
    """An index that lies within the known length needs no check of it: lenders refuse it if those rows are gone."""

    def __init__(self, link: ArrayLink, description: ArrayDescription, dtype: np.dtype[Any]) -> None:
        self.link = link
        self.dtype = dtype
        self.tracker = RowTracker(link, description)
        self.header_bytes = len(description.header())
        self.row_bytes = dtype.itemsize * math.prod(description.shape[1:])

    def read(self, index: Any, out: NDArray[Any] | None) -> Any:
        """See `Array.read`."""
        return self._repeated(lambda rows, is_current: self._read(rows, is_current, index, out))

    def write(self, index: Any, value: Any) -> None:
        """See `Array.__setitem__`."""
        self._repeated(lambda rows, is_current: self._write(rows, is_current, index, value))

    def select(self, rows: Rows, index: Any) -> Selection:
        """What an index selects at that length."""
        return select(index, rows.shape, self.dtype.itemsize, self.header_bytes)

    def store(self, rows: Rows, selection: Selection, value: NDArray[Any], trace: WriteTrace | None = None) -> None:
        """Write a value of the selection's shape, which is not empty. Raises Reshaped."""
        link = rows.link if trace is None else rows.link._replace(trace=trace)
        if not rows.history.lost:
            write_selection(link, selection, value, self.dtype)
        elif selection.run_bytes % self.row_bytes:
            refuse_lost(self.tracker, rows, selection.rows, "a part of them cannot be assigned")
            write_selection(link, selection, value, self.dtype)
        else:
            write_selection(link, selection, value, self.dtype)
            report_rewritten(self.tracker, rows, selection.rows)

    def kept_changing(self) -> RegionNotReady:
        """The error after too many attempts."""
        name = self.link.key.name
        return RegionNotReady(f"other programs keep resizing {name!r}; try again", region=name, state="cut")

    def _repeated[T](self, operation: Callable[[Rows, bool], T]) -> T:
        """Run an operation with the known length, and again with the current one if that matters."""
        rows, is_current = self.tracker.known, False
        for _ in range(ATTEMPTS_MAX):
            try:
                return operation(rows, is_current)
            except _LengthNeeded:
                rows = self.tracker.current()
            except Reshaped:
                rows = self.tracker.known
                if rows.may_grow_unnoticed:
                    rows = self.tracker.current()
            except IndexError, ValueError:
                before = rows.shape
                if is_current or (rows := self.tracker.latest()).shape == before:
                    raise
            is_current = True
        raise self.kept_changing()

    def _read(self, rows: Rows, is_current: bool, index: Any, out: NDArray[Any] | None) -> Any:
        if (mask := leading_mask(index, rows.shape)) is not None and not rows.history.lost:
            count, row_shape = int(np.count_nonzero(mask)), rows.shape[mask.ndim :]
            run_bytes = math.prod(row_shape) * self.dtype.itemsize
            if is_dense_mask(rows.link, count, mask.size, run_bytes):
                if rows.may_grow_unnoticed and not is_current:
                    raise _LengthNeeded
                result = self._result(out, (count, *row_shape))
                read_masked(rows.link, self.header_bytes, mask, run_bytes, bytes_of(result))
                return result
        selection = self.select(rows, index)
        if not is_current and _needs_length(rows, selection):
            raise _LengthNeeded
        result = self._result(out, selection.shape)
        if result.size:
            refuse_lost(self.tracker, rows, selection.rows, "they cannot be read")
            read_selection(rows.link, selection, bytes_of(result))
        return result[()] if selection.is_scalar and out is None else result

    def _write(self, rows: Rows, is_current: bool, index: Any, value: Any) -> None:
        selection = self.select(rows, index)
        if not is_current and _needs_length(rows, selection):
            raise _LengthNeeded
        value = broadcast_value(value, self.dtype, selection)
        if not value.size:
            return
        if selection.length_use is LengthUse.FROM_END:
            self._store_from_end(rows, is_current, selection, value)
        else:
            self.store(rows, selection, value)

    def _store_from_end(self, rows: Rows, is_current: bool, selection: Selection, value: NDArray[Any]) -> None:
        """With another length, this reaches other rows. So it may be repeated only if it has stored nothing."""
        if not is_current and not (self.link.is_warm and value.size * self.dtype.itemsize <= _TRACED_BYTES_MAX):
            raise _LengthNeeded
        trace = WriteTrace()
        try:
            self.store(rows, selection, value, trace)
        except Reshaped:
            if not trace.may_have_stored:
                raise
            name = self.link.key.name
            message = f"{name!r} was resized during an assignment that counts from its end, which may be stored in part"
            raise RegionNotReady(f"{message}; count from its start", region=name, state="cut") from None

    def _result(self, out: NDArray[Any] | None, shape: tuple[int, ...]) -> NDArray[Any]:
        if out is None:
            return local_array(shape, self.dtype, self.link.key.name)
        if not isinstance(out, np.ndarray):
            raise TypeError(f"out must be a numpy.ndarray, not {type(out).__name__}")
        if (out.shape, out.dtype) != (shape, self.dtype):
            raise BadArgument(f"out must have shape {shape} and dtype {self.dtype}, not {out.shape} and {out.dtype}")
        if not (out.flags.c_contiguous and out.flags.writeable):
            raise BadArgument("out must be C-contiguous and writable; pass numpy.empty(shape, dtype)")
        return out


class _LengthNeeded(Exception):  # noqa: N818 - it is no error.
    """What an index selects depends on a length that may be out of date."""


def _needs_length(rows: Rows, selection: Selection) -> bool:
    """An empty selection reaches no lender that could refuse it."""
    return selection.length_use is not LengthUse.NONE and (rows.may_grow_unnoticed or 0 in selection.shape)
