"""Parquet and Arrow IPC files, which pyarrow reads and writes in batches of rows."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.parquet as pq

from weft.client.formats import blocks
from weft.client.formats.doubts import Doubt
from weft.client.formats.int96 import Unit, int96_columns, int96_unit
from weft.client.formats.location import Location, WriteOnlyFile
from weft.client.formats.recognition import UnsupportedFormatError, format_of
from weft.client.formats.table_schemas import (
    common_schema,
    lost_index,
    parquet_schema,
    partition_columns,
    typed_keys,
    with_pandas_types,
    with_wide_indices,
)
from weft.client.objects.file_target import Write
from weft.model.errors import BadArgument

_BATCHES_PER_CHUNK: Final = 4
_BLOCKS_PER_ROW_GROUP: Final = 8
"""The writer holds only pages of one column. In smaller row groups it would try a dictionary for every value."""
_SAMPLED_ROWS: Final = 256
_TEXT_ROWS_MAX: Final = 4_096
"""No estimate is safe for strings: a few bits may stand for a long one."""
_BUFFER_BYTES: Final = 64 << 10
"""Each column of a Parquet file is read through a buffer of this size. Without one, whole row groups would be."""
_FILE_MAGIC: Final = b"ARROW1"


class TableSource(NamedTuple):
    """A table that can be read repeatedly, in chunks of about the size of a block."""

    schema: Any
    chunks: Callable[[], Iterator[Any]]


def read_parquet(parts: Mapping[str, Location], doubt: Doubt) -> TableSource:
    """The rows of all parts. Folders named `key=value` in their relative paths add columns; missing ones are null."""
    schemas, with_int96 = [], []
    for name, part in parts.items():
        footer = _footer(name, part, "ns")
        schemas.append(footer.schema_arrow)
        if int96_columns(footer):
            with_int96.append(part)
    if (unit := int96_unit(with_int96, doubt)) != "ns":
        schemas = [_footer(name, part, unit).schema_arrow for name, part in parts.items()]
    schema, keys = common_schema(schemas), partition_columns(parts)
    for name in [name for name in keys if name not in schema.names]:
        keys[name] = typed_keys(name, keys[name])
        schema = schema.append(pa.field(name, keys[name].type))
    schema = with_pandas_types(schema, schemas)
    if (index := lost_index(schemas)) is not None:
        doubt(f"the pandas index {index!r} is not a column, and would be lost; write the parts with index=True")

    def batches() -> Iterator[Any]:
        for number, part in enumerate(parts.values()):
            constants = {name: column.slice(number, 1) for name, column in keys.items()}
            for batch in _parquet_batches(part, schemas[number], unit):
                yield _conformed(batch, schema, constants)

    return TableSource(schema, lambda: _chunks(batches(), schema))


def read_declared(parts: Mapping[str, Location], schema: Any, keys: Mapping[str, Any]) -> TableSource:
    """The rows of a table whose log declares its schema, in microseconds, and each part's partition `keys`."""
    schemas = [_footer(name, part, "us").schema_arrow for name, part in parts.items()]

    def batches() -> Iterator[Any]:
        for number, part in enumerate(parts.values()):
            constants = {name: column.slice(number, 1) for name, column in keys.items()}
            for batch in _parquet_batches(part, schemas[number], "us"):
                yield _conformed(
                    batch.select([one for one in batch.schema.names if one not in keys]), schema, constants
                )

    return TableSource(schema, lambda: _chunks(batches(), schema))


def listed_parts(summary: Location) -> set[str]:
    """The relative paths in a `_metadata` file, which Dask and Spark can write."""
    metadata = _footer(summary.name, summary, "ns").metadata
    groups = map(metadata.row_group, range(metadata.num_row_groups))
    return {group.column(0).file_path for group in groups if group.num_columns} - {""}


def read_ipc(location: Location) -> TableSource:
    """A table in Arrow's file or stream format. Each record batch is read whole."""

    def batches() -> Iterator[Any]:
        with location.open() as file:
            reader = _ipc_reader(file)
            is_file = isinstance(reader, pa.ipc.RecordBatchFileReader)
            for batch in map(reader.get_batch, range(reader.num_record_batches)) if is_file else reader:
                # Invalid offsets would crash the readers of the shared value.
                batch.validate(full=True)
                yield from _slices(batch, blocks.BLOCK_BYTES // _BATCHES_PER_CHUNK)

    with location.open() as file:
        schema = _ipc_reader(file).schema
    return TableSource(schema, lambda: _chunks(batches(), schema))


def save_table(value: Any, target: Location, suffix: str, advance: Callable[[float], object]) -> None:
    """Write a table or a DataFrame in the format of a suffix, and report the part that is done."""
    try:
        table = value.to_arrow() if hasattr(type(value), "to_arrow") else pa.table(value)
        target.write(partial(_write_table, table, suffix, advance))
    except (pa.ArrowInvalid, pa.ArrowTypeError, pa.ArrowNotImplementedError) as error:
        raise BadArgument(f"this table cannot be saved as {suffix}: {error}") from error


def _write_table(table: Any, suffix: str, advance: Callable[[float], object], write: Write) -> None:
    table = with_wide_indices(table)
    if suffix not in (".parquet", ".arrows"):
        table = table.unify_dictionaries()  # The file format allows only one for each column.
    open_writer = {".parquet": pq.ParquetWriter, ".arrows": pa.ipc.new_stream}.get(suffix, pa.ipc.new_file)
    done, schema = 0, parquet_schema(table.schema) if suffix == ".parquet" else table.schema
    with open_writer(pa.PythonFile(WriteOnlyFile(partial(_write_copy, write)), mode="w"), schema) as writer:
        for rows in _slices(table, blocks.BLOCK_BYTES * (_BLOCKS_PER_ROW_GROUP if suffix == ".parquet" else 1)):
            writer.write_table(rows if rows.schema == schema else rows.cast(schema))
            advance((done := done + len(rows)) / len(table))


def _write_copy(write: Write, data: Any) -> None:
    """The table may be paged, and without privileges a system call cannot wait for its pages."""
    view = memoryview(data).cast("B") if len(data) else memoryview(b"")
    for start in range(0, len(view), blocks.BLOCK_BYTES):
        write(bytes(view[start : start + blocks.BLOCK_BYTES]))


def _ipc_reader(file: Any) -> Any:
    is_file = file.read(len(_FILE_MAGIC)) == _FILE_MAGIC
    file.seek(0)
    try:
        return pa.ipc.open_file(file) if is_file else pa.ipc.open_stream(file)
    except pa.ArrowInvalid as error:
        raise ValueError(f"the Arrow file is truncated or damaged: {error}") from None


def _footer(name: str, part: Location, unit: Unit) -> Any:
    with part.open() as file:
        try:
            return pq.ParquetFile(file, coerce_int96_timestamp_unit=unit)
        except pa.ArrowInvalid as error:
            damage = f"it is truncated or damaged ({error}); copy it again"
    try:
        cause = damage if format_of(part) == "parquet" else "it is not a Parquet file; load it separately"
    except UnsupportedFormatError as error:
        cause = str(error)
    raise ValueError(f"{name}: {cause}")


def _parquet_batches(part: Location, schema: Any, unit: Unit) -> Iterator[Any]:
    with part.open() as file:
        reader = pq.ParquetFile(
            file,
            buffer_size=_BUFFER_BYTES,
            pre_buffer=False,
            page_checksum_verification=True,
            coerce_int96_timestamp_unit=unit,
        )
        if not reader.schema_arrow.equals(schema):
            raise ValueError(f"{part.name} has changed while it was read; load it again")
        # Encoded sizes miss the expansion of dictionaries, and a sample misses later rows.
        groups = map(reader.metadata.row_group, range(reader.num_row_groups))
        row_bytes = max((group.total_byte_size // group.num_rows for group in groups if group.num_rows), default=0)
        if (sample := next(reader.iter_batches(_SAMPLED_ROWS), None)) is not None:
            row_bytes = max(row_bytes, _size_bytes(sample) // max(1, len(sample)))
        rows = max(1, blocks.BLOCK_BYTES // _BATCHES_PER_CHUNK // max(8, row_bytes))
        has_texts = any(reader.schema.column(at).physical_type == "BYTE_ARRAY" for at in range(len(reader.schema)))
        yield from reader.iter_batches(min(rows, _TEXT_ROWS_MAX) if has_texts else rows)


def _conformed(batch: Any, schema: Any, constants: dict[str, Any]) -> Any:
    if batch.schema.equals(schema):
        return batch

    def column(field: Any) -> Any:
        if field.name in batch.schema.names:
            return batch.column(field.name).cast(field.type)
        if (constant := constants.get(field.name)) is not None:
            return constant.cast(field.type).take(pa.repeat(0, len(batch)))
        return pa.nulls(len(batch), field.type)

    return pa.RecordBatch.from_arrays(list(map(column, schema)), schema=schema)


def _chunks(batches: Iterable[Any], schema: Any) -> Iterator[Any]:
    gathered, size_bytes = [], 0
    for batch in batches:
        gathered.append(batch)
        if (size_bytes := size_bytes + _size_bytes(batch)) >= blocks.BLOCK_BYTES:
            yield pa.Table.from_batches(gathered, schema)
            gathered, size_bytes = [], 0
    if gathered:
        yield pa.Table.from_batches(gathered, schema)


def _slices(rows: Any, size_bytes: int) -> Iterator[Any]:
    count = max(1, len(rows) * size_bytes // max(1, rows.get_total_buffer_size()))
    return (rows.slice(first, count) for first in range(0, len(rows), count))


def _size_bytes(batch: Any) -> int:
    try:
        return int(batch.nbytes)
    except pa.ArrowTypeError, pa.ArrowNotImplementedError:  # For views, in earlier versions.
        return int(batch.get_total_buffer_size())
