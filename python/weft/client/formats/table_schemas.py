"""The one schema of a table whose parts or chunks differ."""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final
from urllib.parse import unquote

import pyarrow as pa

from weft.model.decoding import check_nesting

_NULL_KEY: Final = "__HIVE_DEFAULT_PARTITION__"
_CALENDAR_KEY: Final = re.compile(r"(.*_)?(month|week|day|hour|minute|second|mm?|dd?|hh?)", re.IGNORECASE)
"""Its values are numbers, which are padded only so that the folders sort."""


def partition_columns(paths: Iterable[str]) -> dict[str, Any]:
    """For each key of the folders named `key=value`, an array of strings with its value for each path."""
    pairs = ((folder.partition("=") for folder in path.split("/")[:-1]) for path in paths)
    keys = [{unquote(key): unquote(text, errors="strict") for key, sign, text in one if sign} for one in pairs]
    return {
        name: pa.array([None if one.get(name) == _NULL_KEY else one.get(name) for one in keys], pa.string())
        for name in dict.fromkeys(name for one in keys for name in one)
    }


def typed_keys(name: str, texts: Any) -> Any:
    """A partition column as pyarrow infers it, except that a code such as `zip=00501` stays a string."""
    try:
        numbers = texts.cast(pa.int32())
    except pa.ArrowInvalid:
        return texts.dictionary_encode()
    is_padded_number = _CALENDAR_KEY.fullmatch(name) and len(numbers.unique()) == len(texts.unique())
    return (numbers if is_padded_number or numbers.cast(pa.string()).equals(texts) else texts).dictionary_encode()


def common_schema(schemas: Sequence[Any]) -> Any:
    """A schema that holds the values of all. Raises ValueError if there is none."""
    if all(one.equals(schemas[0]) for one in schemas):
        return schemas[0]
    is_encoded, is_null = pa.types.is_dictionary, pa.types.is_null
    plain = {field.name for one in schemas for field in one if not (is_encoded(field.type) or is_null(field.type))}
    everywhere = set.intersection(*(set(one.names) for one in schemas))

    def relaxed(field: Any) -> Any:
        kind = field.type.value_type if field.name in plain and is_encoded(field.type) else field.type
        return field.with_type(kind).with_nullable(field.nullable or field.name not in everywhere)

    try:
        each = [pa.schema(map(relaxed, one), one.metadata) for one in schemas]
        common = pa.unify_schemas(each, promote_options="permissive")
    except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
        raise ValueError(f"its parts have no common schema ({error}); load them separately") from None
    # pyarrow refuses other casts that lose digits, but not this one.
    floats = {path for path, kind in _leaves(pa.struct(common)) if pa.types.is_floating(kind)}
    for one in schemas:
        for path, kind in _leaves(pa.struct(one)):
            if path in floats and pa.types.is_decimal(kind):
                raise ValueError(
                    f"its parts have no common schema (column {path[0]!r} has decimals in one and floats in another); "
                    "load them separately"
                )
    return common


def _leaves(kind: Any, path: tuple[str, ...] = ()) -> Iterator[tuple[tuple[str, ...], Any]]:
    """The types of the values in a nested type, with the names of the struct fields that lead to them."""
    if pa.types.is_dictionary(kind):
        yield from _leaves(kind.value_type, path)
    elif not kind.num_fields:
        yield path, kind
    else:
        for field in map(kind.field, range(kind.num_fields)):
            yield from _leaves(field.type, (*path, field.name) if pa.types.is_struct(kind) else path)


def with_pandas_types(schema: Any, parts: Sequence[Any]) -> Any:
    """Correct the dtypes in the first part's metadata, to which `to_pandas` would narrow the columns."""
    if schema.equals(parts[0]) or (metadata := _pandas_metadata(schema)) is None:
        return schema
    types = dict(zip(schema.names, schema.types, strict=True))
    valid: dict[str, Any] = {}
    for part in reversed(parts):
        unchanged = {field.name for field in part if field.type == types[field.name]}
        described = (_pandas_metadata(part) or {}).get("columns", [])
        valid |= {_field_name(column): column for column in described if _field_name(column) in unchanged}
    inferred = {"pandas_type": "object", "numpy_type": "object", "metadata": None}
    columns = {_field_name(column): column | inferred for column in metadata.get("columns", [])} | valid
    return schema.with_metadata(schema.metadata | {b"pandas": json.dumps(metadata | {"columns": [*columns.values()]})})


def lost_index(parts: Sequence[Any]) -> str | None:
    """The name of an index of evenly spaced integers. pandas has it only in the metadata, which describes one part."""
    for part in parts if len(parts) > 1 else ():
        for index in (_pandas_metadata(part) or {}).get("index_columns", []):
            if isinstance(index, dict) and index.get("name") is not None:
                return str(index["name"])
    return None


def with_wide_indices(table: Any) -> Any:
    """The table with dictionary indices that can count the values of all chunks, which a file merges."""

    def widen(kind: Any) -> Any:
        return pa.dictionary(pa.int32(), kind.value_type, kind.ordered) if kind.index_type.bit_width < 32 else kind

    for number, (field, column) in enumerate(zip(table.schema, table.columns, strict=True)):
        if (wide := _map_dictionaries(widen, field)) != field:
            try:
                pa.chunked_array([chunk[:0] for chunk in column.chunks], field.type).unify_dictionaries()
            except pa.ArrowInvalid:
                table = table.set_column(number, wide, column.cast(wide.type))
    return table


def parquet_schema(schema: Any) -> Any:
    """pyarrow cannot write dictionaries of string views, as Polars has them, to Parquet."""

    def convert(kind: Any) -> Any:
        is_view = str(kind.value_type) == "string_view"
        return pa.dictionary(kind.index_type, pa.string(), kind.ordered) if is_view else kind

    return pa.schema([_map_dictionaries(convert, field) for field in schema], schema.metadata)


def _map_dictionaries(change: Callable[[Any], Any], field: Any) -> Any:
    kind, inner = field.type, partial(_map_dictionaries, change)
    if pa.types.is_dictionary(kind):
        return field.with_type(change(kind))
    if pa.types.is_struct(kind):
        return field.with_type(pa.struct(map(inner, kind)))
    if pa.types.is_map(kind):
        return field.with_type(pa.map_(inner(kind.key_field), inner(kind.item_field), kind.keys_sorted))
    if pa.types.is_large_list(kind):
        return field.with_type(pa.large_list(inner(kind.value_field)))
    if pa.types.is_list(kind) or pa.types.is_fixed_size_list(kind):
        return field.with_type(pa.list_(inner(kind.value_field), getattr(kind, "list_size", -1)))
    return field


def _pandas_metadata(schema: Any) -> dict[str, Any] | None:
    """Raises ValueError unless the fields that are used here have the form that pandas gives them."""
    if (text := (schema.metadata or {}).get(b"pandas")) is None:
        return None
    with suppress(ValueError):
        check_nesting(text)
        if (
            isinstance(metadata := schema.pandas_metadata, dict)
            and isinstance(metadata.get("index_columns", []), list)
            and isinstance(columns := metadata.get("columns", []), list)
            and all(isinstance(column, dict) and "name" in column for column in columns)
        ):
            return metadata
    raise ValueError("the pandas metadata of a part is invalid; write that part again")


def _field_name(column: dict[str, Any]) -> str:
    return str(column.get("field_name", column["name"]))
