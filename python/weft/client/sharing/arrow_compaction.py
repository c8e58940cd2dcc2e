"""Removes from an Arrow array the data that none of its rows refers to. No I/O.

A slice or a selection of rows keeps its parent's buffers. The IPC writer trims those that are addressed by ascending
offsets. It writes all of the others: string views, list views, dense unions and dictionaries.
"""

from itertools import pairwise
from typing import Any, Final

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

_VIEWS: Final = frozenset({"string_view", "binary_view"})
_INLINE_BYTES_MAX: Final = 12
"""A view holds a value of up to this size itself."""
_COPIED_BYTES_MAX: Final = 64 << 20
"""A larger array of a plain type is not copied. The writer then pads its buffers with a few bytes of the next rows."""
_KEPT_DICTIONARY_BYTES_MAX: Final = 64 << 10
"""Pruning renumbers the indices, so a dictionary of a few categories is left as it is."""


def compact(array: Any, *, prunes: bool) -> Any:
    """An array of the same type and values. With `prunes`, a large unordered dictionary loses its unused values."""
    kind = array.type
    if isinstance(kind, pa.BaseExtensionType):
        return kind.wrap_array(compact(array.storage, prunes=prunes))
    if pa.types.is_dictionary(kind):
        return _compact_dictionary(array, prunes=prunes)
    if str(kind) in _VIEWS:
        return _compact_views(array)
    if _is_list_view(kind):
        return _compact_list_views(array, prunes=prunes)
    if is_plain(kind):
        return array if array.nbytes > _COPIED_BYTES_MAX else pa.concat_arrays([array])
    # This sets the offset to 0, and trims the children of all but dense unions.
    array = pa.concat_arrays([array])
    buffers = array.buffers()[: kind.num_buffers]
    if pa.types.is_struct(kind) or pa.types.is_union(kind):
        children = [array.field(number) for number in range(kind.num_fields)]
    else:
        children = [array.run_ends, array.values] if pa.types.is_run_end_encoded(kind) else [array.values]
    if _is_dense_union(kind) and len(array):
        codes, offsets = array.type_codes.to_numpy(), array.offsets.to_numpy().copy()
        for number, code in enumerate(kind.type_codes):
            used, offsets[codes == code] = np.unique(offsets[codes == code], return_inverse=True)
            children[number] = _take(children[number], used)
        buffers[-1] = pa.py_buffer(offsets)
    return pa.Array.from_buffers(kind, len(array), buffers, children=[compact(one, prunes=prunes) for one in children])


def _is_list_view(kind: Any) -> bool:
    return type(kind).__name__ in ("ListViewType", "LargeListViewType")


def _is_dense_union(kind: Any) -> bool:
    return isinstance(kind, pa.DenseUnionType)


def is_plain(kind: Any) -> bool:
    """Whether the IPC writer trims every buffer of this type."""
    if isinstance(kind, pa.BaseExtensionType):
        return is_plain(kind.storage_type)
    if pa.types.is_dictionary(kind) or _is_list_view(kind) or _is_dense_union(kind):
        return False
    return all(is_plain(kind.field(number).type) for number in range(kind.num_fields)) and str(kind) not in _VIEWS


def _compact_dictionary(array: Any, *, prunes: bool) -> Any:
    indices, dictionary = array.indices, array.dictionary
    is_oversized = len(dictionary) > len(array) and dictionary.get_total_buffer_size() > _KEPT_DICTIONARY_BYTES_MAX
    if prunes and is_oversized and not array.type.ordered:
        used = np.unique(indices.drop_null().to_numpy())
        renumbered = np.searchsorted(used, indices.fill_null(0).to_numpy())
        indices, dictionary = pa.array(renumbered, indices.type, mask=_nulls(indices)), _take(dictionary, used)
    parts = (compact(one, prunes=prunes) for one in (indices, dictionary))
    return pa.DictionaryArray.from_arrays(*parts, ordered=array.type.ordered, safe=False)


def _compact_views(array: Any) -> Any:
    if not len(array):
        return pa.array([], array.type)
    _, view_buffer, *data = array.buffers()
    # Each view is a length, a prefix, the number of a data buffer, and an offset in it.
    views = np.frombuffer(view_buffer, np.int32, 4 * len(array), 16 * array.offset).reshape(-1, 4)
    nulls = _nulls(array)
    rows = np.flatnonzero((views[:, 0] > _INLINE_BYTES_MAX) & ~nulls)
    addresses = (views[rows, 2].astype(np.int64) << 32) + views[rows, 3]
    starts, ends = _merged(addresses, views[rows, 0])
    data_bytes = sum(one.size for one in data)
    if views.nbytes + data_bytes > _COPIED_BYTES_MAX and (ends - starts).sum() == data_bytes:
        return array
    kept: list[Any] = []
    moved_to = np.empty_like(starts)
    for first, last in pairwise([*np.unique(starts >> 32, return_index=True)[1], len(starts)]):
        # As binary values, the used ranges alternate with the gaps between them.
        bounds = np.stack([starts[first:last], ends[first:last]], axis=1).reshape(-1) & 0xFFFF_FFFF
        pieces = [None, pa.py_buffer(bounds), data[starts[first] >> 32]]
        used = pa.Array.from_buffers(pa.large_binary(), len(bounds) - 1, pieces).take(np.arange(0, len(bounds), 2))
        moved_to[first:last] = (len(kept) << 32) + np.frombuffer(used.buffers()[1], np.int64, last - first)
        kept.append(used.buffers()[2])
    views, ranges = views.copy(), np.searchsorted(starts, addresses, side="right") - 1
    views[nulls] = 0
    views[rows, 2], views[rows, 3] = np.divmod(addresses - starts[ranges] + moved_to[ranges], 1 << 32)
    validity = pa.array(~nulls).buffers()[1] if array.null_count else None
    try:
        return pa.Array.from_buffers(array.type, len(array), [validity, pa.py_buffer(views), *kept])
    except ValueError:  # Earlier versions of pyarrow take no data buffers here.
        return pa.array(array.to_pylist(), array.type)


def _compact_list_views(array: Any, *, prunes: bool) -> Any:
    nulls = _nulls(array)
    if len(array):
        offsets, sizes = array.offsets.to_numpy(), np.where(nulls, 0, array.sizes.to_numpy())
    else:
        offsets = sizes = np.zeros(0, np.int64)
    starts, ends = _merged(offsets[sizes > 0].astype(np.int64), sizes[sizes > 0])
    moved_by = starts - (np.cumsum(ends - starts) - (ends - starts))
    used = np.arange((ends - starts).sum()) + np.repeat(moved_by, ends - starts)
    moved = np.where(sizes > 0, np.searchsorted(used, offsets), 0).astype(offsets.dtype)
    buffers = [pa.array(~nulls).buffers()[1], pa.py_buffer(moved), pa.py_buffer(sizes)]
    values = compact(_take(array.values, used), prunes=prunes)
    return pa.Array.from_buffers(array.type, len(array), buffers, children=[values])


def _merged(starts: NDArray[np.int64], lengths: NDArray[Any]) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """The starts and ends of the union of ranges, in order. Rows that share their data keep sharing it."""
    if not len(starts):
        return starts, starts
    order = np.argsort(starts, kind="stable")
    starts, ends = starts[order], np.maximum.accumulate((starts + lengths)[order])
    has_gap = starts[1:] > ends[:-1]
    return starts[np.append(True, has_gap)], ends[np.append(has_gap, True)]


def _take(array: Any, positions: NDArray[Any]) -> Any:
    """The rows at ascending, distinct positions."""
    if len(positions) in (0, len(array)):
        return array[: len(positions)]
    try:
        return array.take(positions)
    except pa.ArrowNotImplementedError:
        runs = zip(*_merged(positions.astype(np.int64), np.ones_like(positions, np.int64)), strict=True)
        return pa.concat_arrays([array[start:end] for start, end in runs])


def _nulls(array: Any) -> NDArray[np.bool_]:
    nulls: NDArray[np.bool_] = array.is_null().to_numpy(zero_copy_only=False)
    return nulls
