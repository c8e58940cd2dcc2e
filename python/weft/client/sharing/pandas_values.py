"""pandas values. NumPy columns are stored as they are: through Arrow, NaN would become null and come back by a copy."""

from typing import Any, Final

import numpy as np
import pandas as pd

from weft.client.sharing.stored_form import Node, Packer, Unpacker, UnsupportedValueError, is_utf8

_MASKED: Final = {
    "b": pd.arrays.BooleanArray,
    "f": pd.arrays.FloatingArray,
    "i": pd.arrays.IntegerArray,
    "u": pd.arrays.IntegerArray,
}
_PLAIN: Final = frozenset({str, float, bool, type(None)})
"""The types of objects that a manifest holds as they are."""


def pack(value: Any, packer: Packer) -> Node:
    """The node of a DataFrame, a Series, an Index, or a scalar that labels them."""
    if type(value) is pd.DataFrame:
        columns = [_pack_column(column, packer) for _, column in value.items()]
        return ["pandas.DataFrame", columns, *map(packer.node, (value.index, value.columns, dict(value.attrs)))]
    if type(value) is pd.Series:
        column = _pack_column(value, packer)
        return ["pandas.Series", column, *map(packer.node, (value.index, value.name, dict(value.attrs)))]
    if type(value) is pd.RangeIndex:
        return ["pandas.RangeIndex", value.start, value.stop, value.step, packer.node(value.name)]
    if type(value) is pd.MultiIndex:
        return [
            "pandas.MultiIndex",
            *(packer.node(list(one)) for one in (value.levels, map(np.asarray, value.codes), value.names)),
        ]
    if isinstance(value, pd.Index):
        frequency = getattr(value, "freqstr", None) if isinstance(value, pd.DatetimeIndex | pd.TimedeltaIndex) else None
        if frequency is not None and _offset_of(frequency) != value.freq:
            raise UnsupportedValueError(f"an index with the custom frequency {value.freq!r}")
        return ["pandas.Index", _pack_column(value, packer), packer.node(value.name), frequency]
    if value is pd.NA or value is pd.NaT:
        return ["pandas.NA" if value is pd.NA else "pandas.NaT"]
    if type(value) in (pd.Timestamp, pd.Timedelta):
        return ["pandas.scalar", _pack_column(pd.Series([value]), packer)]
    raise UnsupportedValueError(f"a value of type {type(value).__qualname__}")


def unpack(node: Node, unpacker: Unpacker) -> Any:
    """The value of such a node. Columns are not copied, except those of Python objects and of some extension types."""
    value = unpacker.value
    match node:
        case "pandas.DataFrame", columns, index, names, attrs:
            labels = value(index)
            series = {number: _series(column, unpacker) for number, column in enumerate(columns)}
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


def _pack_column(column: Any, packer: Packer) -> Node:
    """The values of a Series or an Index, without labels."""
    dtype, array = column.dtype, column.array
    if isinstance(dtype, np.dtype) and not dtype.hasobject:
        return ["numpy", packer.node(column.to_numpy())]
    if isinstance(dtype, np.dtype):
        items = column.to_numpy().tolist()
        is_plain = set(map(type, items)) <= _PLAIN and all(is_utf8(item) for item in items if type(item) is str)
        return ["objects", ["plain", items] if is_plain else packer.node(items)]
    if isinstance(dtype, pd.CategoricalDtype):
        return ["categorical", packer.node(array.codes), packer.node(dtype.categories), bool(dtype.ordered)]
    if type(array) in _MASKED.values():
        values = array.to_numpy(dtype.numpy_dtype, na_value=dtype.numpy_dtype.type(0))
        return ["masked", packer.node(values), packer.node(array.isna())]
    if isinstance(dtype, pd.ArrowDtype):
        return ["arrow", packer.node(array.__arrow_array__())]
    return ["extension", packer.node(_as_table(array))]


def _series(node: Node, unpacker: Unpacker) -> Any:
    kind, values = node[0], unpacker.value(node[1])
    if kind == "objects":
        values = np.fromiter(values, object, len(values))
    elif kind == "categorical":
        values = pd.Categorical.from_codes(values, unpacker.value(node[2]), node[3], validate=False)
    elif kind == "masked":
        values = _MASKED[values.dtype.kind](values, unpacker.value(node[2]))
    elif kind == "arrow":
        values = pd.arrays.ArrowExtensionArray(values)
    elif kind == "extension":
        values = values.to_pandas()["values"].array
    return pd.Series(values, dtype=values.dtype, copy=False)


def _as_table(array: Any) -> Any:
    """A column of an extension type as an Arrow table, whose metadata brings that type back."""
    import pyarrow as pa

    try:
        table = pa.Table.from_pandas(pd.DataFrame({"values": array}, copy=False), preserve_index=False)
        if table.slice(0, 1).to_pandas()["values"].dtype == array.dtype:
            return table
    except (TypeError, pa.ArrowException):
        pass
    raise UnsupportedValueError(f"a pandas column of dtype {array.dtype!r}")


def _offset_of(frequency: str) -> Any:
    """The offset that a frequency's name stands for. A custom one has no name that says everything."""
    try:
        return pd.tseries.frequencies.to_offset(frequency)
    except ValueError:
        return None
