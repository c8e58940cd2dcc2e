"""Arrow and Polars values. Each column is an Arrow IPC stream of its own, so that reading one touches no other."""

from collections.abc import Container
from contextlib import suppress
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

from weft.client.sharing.arrow_compaction import compact, is_plain
from weft.client.sharing.stored_form import Node, Packer, Unpacker, UnsupportedValueError, Write
from weft.model.errors import BadArgument

# Versions before 14.0.1 unpickle the extension types that a stream names (CVE-2023-47248).
if tuple(map(int, pa.__version__.split(".")[:2])) < (15, 0):
    raise ImportError(f"shared tables need pyarrow 15 or later, and this is {pa.__version__}; upgrade it")

_EXTENSION_KEY: Final = b"ARROW:extension:name"
_SAFE_EXTENSIONS: Final = frozenset(
    b"arrow.bool8 arrow.fixed_shape_tensor arrow.json arrow.opaque arrow.uuid pandas.interval pandas.period".split()
)


def pack(value: Any, packer: Packer) -> Node:
    """The node of a table, a record batch, a column or a series."""
    if type(value) is pa.Table:
        return _pack_table(value, packer)
    if type(value) is pa.RecordBatch:
        return ["pyarrow.RecordBatch", _stream(pa.Table.from_batches([value]), packer)]
    if type(value) is pa.ChunkedArray:
        return ["pyarrow.ChunkedArray", _stream(pa.table({"": value}), packer)]
    if isinstance(value, pa.Array):
        return ["pyarrow.Array", _stream(pa.table({"": value}), packer)]
    if type(value).__module__.startswith("polars."):
        return _pack_polars(value, packer)
    raise UnsupportedValueError(f"a value of type {type(value).__qualname__}")


def unpack(node: Node, unpacker: Unpacker) -> Any:
    """The value of such a node, without a copy."""

    def table(part: list[int]) -> Any:
        stream = pa.py_buffer(unpacker.part(part))
        if (name := unsafe_extension(pa.ipc.read_message(stream).serialize())) is not None:
            raise BadArgument(f"this value has the Arrow extension type {name!r}, which may run code; share it again")
        return pa.ipc.open_stream(stream).read_all()

    match node:
        case "pyarrow.Table", whole, []:
            return table(whole)
        case "pyarrow.Table", empty, columns:
            return pa.Table.from_arrays([table(part).column(0) for part in columns], schema=table(empty).schema)
        case "pyarrow.RecordBatch", part:
            found = table(part)
            return next(iter(found.to_batches()), None) or pa.RecordBatch.from_pylist([], schema=found.schema)
        case "pyarrow.ChunkedArray", part:
            return table(part).column(0)
        case "pyarrow.Array", part:
            column = table(part).column(0)
            return (
                column.chunk(0)
                if column.num_chunks == 1
                else column.combine_chunks()
                if len(column)
                else pa.nulls(0, column.type)
            )
    import polars as pl

    frame: Any = pl.from_arrow(_checked(unpacker.value(node[1])), rechunk=False)
    return frame if node[0] == "polars.DataFrame" else frame.to_series().alias(node[2])


def _checked(table: Any) -> Any:
    """Polars follows lengths and dictionaries while it imports, without checks. Other data stays unread."""
    table.validate()
    for column in table.columns:
        if pa.types.is_dictionary(column.type):
            column.validate(full=True)
    return table


def restore(value: Any, state: dict[str, Any]) -> Any:
    """A Polars frame or series with its enums, and the flags that say which columns are sorted."""
    import polars as pl

    frame = value.to_frame("values") if isinstance(value, pl.Series) else value
    for name, categories in state.get("categories", {}).items():
        frame = frame.with_columns(frame[name].cast(pl.String).cast(pl.Enum(categories)))
    for name, descending in state.get("descending", {}).items():
        frame = frame.with_columns(frame[name].set_sorted(descending=descending))
    return frame.to_series().alias(value.name) if isinstance(value, pl.Series) else frame


def _pack_table(table: Any, packer: Packer, enums: Container[str] = ()) -> Node:
    """The dictionaries of `enums` are their types, so they keep their unused values."""
    if not table.num_columns:
        return ["pyarrow.Table", _stream(table, packer), []]
    columns = [
        _stream(pa.table({"": column}), packer, prunes=name not in enums)
        for name, column in zip(table.column_names, table.columns, strict=True)
    ]
    return ["pyarrow.Table", _stream(pa.Table.from_batches([], table.schema), packer), columns]


def _pack_polars(value: Any, packer: Packer) -> Node:
    import polars as pl

    if type(value) not in (pl.DataFrame, pl.Series):
        raise UnsupportedValueError(f"a value of type {type(value).__qualname__}")
    frame = value.to_frame("values") if type(value) is pl.Series else value
    # Arrow would get the objects' addresses.
    if pl.Object in frame.dtypes:
        raise UnsupportedValueError("a Polars column of Python objects")
    enums = {name for name, dtype in frame.schema.items() if "Enum(" in repr(dtype)}
    try:
        # pyarrow 15 has no string views.
        has_views = hasattr(pa, "string_view")
        exported = frame.to_arrow(compat_level=pl.CompatLevel.newest() if has_views else pl.CompatLevel.oldest())
    except pa.ArrowInvalid:
        raise UnsupportedValueError("a Polars column of a type that Arrow lacks, such as Int128,") from None
    table = _pack_table(exported, packer, enums)
    node = ["polars.Series", table, value.name] if type(value) is pl.Series else ["polars.DataFrame", table]
    descending = {
        name: flags["SORTED_DESC"]
        for name, flags in (frame.flags.items() if len(frame) > 1 else ())
        if (flags["SORTED_ASC"] or flags["SORTED_DESC"]) and not frame.schema[name].is_nested()
    }
    # Early versions of Polars import an Enum as a Categorical.
    imported: Any = pl.from_arrow(exported.slice(0, 0)) if enums else None
    categories = {
        name: dtype.categories.to_list()
        for name in enums
        if isinstance(dtype := frame.schema[name], pl.Enum) and imported.schema[name] != dtype
    }
    return packer.with_state("polars", node, descending=descending, categories=categories)


def _stream(table: Any, packer: Packer, *, prunes: bool = True) -> list[int]:
    if (name := unsafe_extension(table.schema.serialize())) is not None:
        raise UnsupportedValueError(f"a column of the Arrow extension type {name!r}")
    counter = pa.MockOutputStream()
    _write_stream(table, counter, prunes)
    return packer.part(counter.size(), partial(_produce, table, prunes))


def unsafe_extension(schema_message: Any) -> str | None:
    """The name of an extension type of a schema that may unpickle what it reads, as some of Ray Data's do.

    Decoding a schema calls the types that it names. So this decodes a copy in which their key has another name.
    """
    disarmed = schema_message.to_pybytes().replace(_EXTENSION_KEY, _EXTENSION_KEY.lower())
    fields = list(pa.ipc.read_schema(pa.py_buffer(disarmed)))
    while fields:
        field = fields.pop()
        name = (field.metadata or {}).get(_EXTENSION_KEY.lower())
        if name is not None and name not in _SAFE_EXTENSIONS:
            return str(name, errors="replace")
        kind = field.type.value_type if pa.types.is_dictionary(field.type) else field.type
        fields += map(kind.field, range(kind.num_fields))
    return None


def compacted(table: Any, *, prunes: bool) -> Any:
    """The table without unused data, and in one chunk if possible: a reader touches the start of every chunk."""
    combined = table
    with suppress(pa.ArrowInvalid, pa.ArrowNotImplementedError):  # Such as lists that overflow 32-bit offsets.
        combined = table.combine_chunks()
    if table.num_columns:
        columns = [
            # Combining has copied it, which is all that a plain type needs.
            column
            if before.num_chunks > column.num_chunks == 1 and is_plain(column.type)
            else pa.chunked_array([compact(one, prunes=prunes) for one in column.chunks], column.type)
            for before, column in zip(table.columns, combined.columns, strict=True)
        ]
        combined = pa.Table.from_arrays(columns, schema=table.schema)
    return combined


def _write_stream(table: Any, sink: Any, prunes: bool) -> None:
    # It is compacted twice, rather than held until the part is written.
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(compacted(table, prunes=prunes))


def _produce(table: Any, prunes: bool, write: Write) -> None:
    class Sink:
        closed = False

        def write(self, data: Any) -> None:
            write(np.frombuffer(data, np.uint8))

    _write_stream(table, pa.PythonFile(Sink(), mode="w"), prunes)
