"""pandas values. NumPy columns are stored as they are: through Arrow, NaN would become null and come back by a copy."""

from contextlib import suppress
from functools import cache, wraps
from typing import Any, Final

import numpy as np
import pandas as pd

from weft.client.sharing.pandas_extensions import extension_array, extension_parts
from weft.client.sharing.stored_form import Node, Packer, Unpacker, UnsupportedValueError

_MASKED: Final = {
    "b": pd.arrays.BooleanArray,
    "f": pd.arrays.FloatingArray,
    "i": pd.arrays.IntegerArray,
    "u": pd.arrays.IntegerArray,
}


def pack(value: Any, packer: Packer) -> Node:
    """The node of a DataFrame, a Series, an Index, or a scalar that labels them."""
    if type(value) is pd.DataFrame:
        columns = [_pack_column(column, packer) for _, column in value.items()]
        node = ["pandas.DataFrame", columns, *map(packer.node, (value.index, value.columns, dict(value.attrs)))]
        return packer.with_state("pandas", node, has_unique_labels=not value.flags.allows_duplicate_labels)
    if type(value) is pd.Series:
        column = _pack_column(value, packer)
        node = ["pandas.Series", column, *map(packer.node, (value.index, value.name, dict(value.attrs)))]
        return packer.with_state("pandas", node, has_unique_labels=not value.flags.allows_duplicate_labels)
    if type(value) is pd.RangeIndex:
        return ["pandas.RangeIndex", value.start, value.stop, value.step, packer.node(value.name)]
    if type(value) is pd.MultiIndex:
        return _pack_levels(value, packer)
    if isinstance(value, pd.Index):
        frequency = getattr(value, "freqstr", None) if isinstance(value, pd.DatetimeIndex | pd.TimedeltaIndex) else None
        if frequency is not None and _offset_of(frequency) != value.freq:
            raise UnsupportedValueError(f"an index with the custom frequency {value.freq!r}")
        return ["pandas.Index", _pack_column(value, packer), packer.node(value.name), frequency]
    if value is pd.NA or value is pd.NaT:
        return ["pandas.NA" if value is pd.NA else "pandas.NaT"]
    if type(value) in (pd.Timestamp, pd.Timedelta):
        # pandas 2 would convert it to nanoseconds, which span only 584 years.
        column = pd.Series(
            [value], dtype=pd.DatetimeTZDtype(value.unit, value.tz) if getattr(value, "tz", None) else value.asm8.dtype
        )
        return ["pandas.scalar", _pack_column(column, packer)]
    raise UnsupportedValueError(f"a value of type {type(value).__qualname__}")


def unpack(node: Node, unpacker: Unpacker) -> Any:
    """The value of such a node. Columns are not copied, except those of Python objects and of some extension types."""
    value = unpacker.value
    match node:
        case "pandas.DataFrame", columns, index, names, attrs:
            labels = value(index)
            series = {number: _series(column, unpacker) for number, column in enumerate(columns)}
            if any(len(column) != len(labels) for column in series.values()):
                raise ValueError("a column and the index differ in length")  # pandas would pad or cut the column.
            frame = pd.DataFrame(series, index=pd.RangeIndex(len(labels)), copy=False)
            frame.index, frame.columns, frame.attrs = labels, value(names), value(attrs)
            return frame
        case "pandas.Series", column, index, name, attrs:
            found = _series(column, unpacker)
            found.index, found.name, found.attrs = value(index), value(name), value(attrs)
            return found
        case "pandas.RangeIndex", start, stop, step, name:
            return pd.RangeIndex(start, stop, step, name=value(name))
        case "pandas.MultiIndex", levels, codes, names:
            return pd.MultiIndex(value(levels), value(codes), names=value(names), verify_integrity=False)
        case "pandas.Index", column, name, frequency:
            found = _series(column, unpacker)
            labels = pd.Index(found, dtype=found.dtype, copy=False, tupleize_cols=False).rename(value(name))
            return labels if frequency is None else type(labels)(labels, freq=frequency)
        case "pandas.scalar", column:
            return _series(column, unpacker).iloc[0]
    return {"pandas.NA": pd.NA, "pandas.NaT": pd.NaT}[node[0]]


def restore(value: Any, state: dict[str, Any]) -> Any:
    """A value with the state that `pack` stored next to it."""
    if "extension" in state:
        return extension_array(value, state["extension"])
    if "sortorder" in state:
        value.sortorder = state["sortorder"][0]
    else:
        value.flags.allows_duplicate_labels = False
    return value


def _pack_levels(index: Any, packer: Packer) -> Node:
    """A slice of a MultiIndex has the labels of all rows. Unlike `remove_unused_levels`, this keeps their order."""
    levels, codes = list(index.levels), list(map(np.asarray, index.codes))
    for number, (level, found) in enumerate(zip(levels, codes, strict=True)):
        is_used = np.zeros(len(level) + 1, bool)
        is_used[found] = True  # A missing label has the code -1.
        if not (is_used := is_used[:-1]).all():
            levels[number] = level[is_used]
            codes[number] = np.append(np.cumsum(is_used) - 1, -1).astype(found.dtype)[found]
    node = ["pandas.MultiIndex", *map(packer.node, (levels, codes, list(index.names)))]
    return packer.with_state("pandas", node, sortorder=index.sortorder is not None and [int(index.sortorder)])


def _pack_column(column: Any, packer: Packer) -> Node:
    """The values of a Series or an Index, without labels."""
    dtype, array = column.dtype, column.array
    if isinstance(dtype, np.dtype) and not dtype.hasobject:
        return ["numpy", packer.node(column.to_numpy())]
    if isinstance(dtype, np.dtype):
        return ["objects", packer.node(column.to_numpy().tolist())]
    if isinstance(dtype, pd.CategoricalDtype):
        return ["categorical", packer.node(array.codes), packer.node(dtype.categories), bool(dtype.ordered)]
    if type(array) in _MASKED.values():
        values = array.to_numpy(dtype.numpy_dtype, na_value=dtype.numpy_dtype.type(0))
        return ["masked", packer.node(values), packer.node(array.isna())]
    if isinstance(dtype, pd.ArrowDtype):
        return ["arrow", packer.node(array.__arrow_array__())]
    if (table := _as_table(array)) is not None:
        return ["extension", packer.node(table)]
    values, description = extension_parts(array)
    return ["numpy", packer.with_state("pandas", packer.node(values), extension=description)]


def _series(node: Node, unpacker: Unpacker) -> Any:
    kind, values = node[0], unpacker.value(node[1])
    if kind == "objects":
        values = np.fromiter(values, object, len(values))
    elif kind == "categorical":
        values = pd.Categorical.from_codes(values, unpacker.value(node[2]), node[3], validate=False)
    elif kind == "masked":
        _let_read_only_columns_accumulate(_MASKED[values.dtype.kind])
        values = _MASKED[values.dtype.kind](values, unpacker.value(node[2]))
    elif kind == "arrow":
        values = pd.arrays.ArrowExtensionArray(values)
    elif kind == "extension":
        values = values.to_pandas()["values"].array
    return pd.Series(values, dtype=values.dtype, copy=False)


@cache
def _let_read_only_columns_accumulate(kind: Any) -> None:
    """`cumsum` and the like overwrite the missing values of a nullable column, so give them a copy of a read-only one.

    A copy of every such column would load it eagerly, and a private mapping would not survive a fork.
    """
    original = kind._accumulate  # noqa: SLF001

    @wraps(original)
    def accumulate(array: Any, *arguments: Any, **options: Any) -> Any:
        return original(array if array._data.flags.writeable else array.copy(), *arguments, **options)  # noqa: SLF001

    kind._accumulate = accumulate  # noqa: SLF001


def _as_table(array: Any) -> Any:
    """A column of an extension type as an Arrow table whose metadata brings that type back, if there is one."""
    try:
        import pyarrow as pa
    except ImportError:
        return None
    with suppress(TypeError, ValueError, pa.ArrowException):
        table = pa.Table.from_pandas(pd.DataFrame({"values": array}, copy=False), preserve_index=False)
        found = table.slice(0, 1).to_pandas()["values"].dtype
        # Time zones of different libraries are equal if their names are.
        if found == array.dtype and repr(getattr(found, "tz", None)) == repr(getattr(array.dtype, "tz", None)):
            return table
    return None


def _offset_of(frequency: str) -> Any:
    """The offset that a frequency's name stands for. A custom one has no name that says everything."""
    try:
        return pd.tseries.frequencies.to_offset(frequency)
    except ValueError:
        return None
