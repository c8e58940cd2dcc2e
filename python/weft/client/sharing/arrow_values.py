"""Arrow and Polars values. Each column is an Arrow IPC stream of its own, so that reading one touches no other."""

from contextlib import suppress
from functools import partial
from typing import Any, Final

import numpy as np
import pyarrow as pa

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
        if (name := _unsafe_extension(pa.ipc.read_message(stream).serialize())) is not None:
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
            return column.chunk(0) if column.num_chunks == 1 else column.combine_chunks()
    import polars as pl

    frame: Any = pl.from_arrow(unpacker.value(node[1]), rechunk=False)
    return frame if node[0] == "polars.DataFrame" else frame.to_series().alias(node[2])


def _pack_table(table: Any, packer: Packer) -> Node:
    if not table.num_columns:
        return ["pyarrow.Table", _stream(table, packer), []]
    columns = [_stream(pa.table({"": column}), packer) for column in table.columns]
    return ["pyarrow.Table", _stream(pa.Table.from_batches([], table.schema), packer), columns]


def _pack_polars(value: Any, packer: Packer) -> Node:
    import polars as pl

    if type(value) not in (pl.DataFrame, pl.Series):
        raise UnsupportedValueError(f"a value of type {type(value).__qualname__}")
    frame = value.to_frame("values") if type(value) is pl.Series else value
    # Arrow would get the objects' addresses.
    if pl.Object in frame.dtypes:
        raise UnsupportedValueError("a Polars column of Python objects")
    table = _pack_table(frame.to_arrow(compat_level=pl.CompatLevel.newest()), packer)
    return ["polars.Series", table, value.name] if type(value) is pl.Series else ["polars.DataFrame", table]


def _stream(table: Any, packer: Packer) -> list[int]:
    if (name := _unsafe_extension(table.schema.serialize())) is not None:
        raise UnsupportedValueError(f"a column of the Arrow extension type {name!r}")
    counter = pa.MockOutputStream()
    _write_stream(table, counter)
    return packer.part(counter.size(), partial(_produce, table))


def _unsafe_extension(schema_message: Any) -> str | None:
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


def _write_stream(table: Any, sink: Any) -> None:
    # A reader touches the start of every chunk. They are combined twice, rather than held until the part is written.
    with suppress(pa.ArrowInvalid, pa.ArrowNotImplementedError):  # Such as lists that overflow 32-bit offsets.
        table = table.combine_chunks()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table)


def _produce(table: Any, write: Write) -> None:
    class Sink:
        closed = False

        def write(self, data: Any) -> None:
            write(np.frombuffer(data, np.uint8))

    _write_stream(table, pa.PythonFile(Sink(), mode="w"))
