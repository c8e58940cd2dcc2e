"""Tables of pandas, Dask, Polars and DuckDB, compared with each one's own reader and with pyarrow."""

import datetime as dt
from collections.abc import Callable
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Any, Protocol

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq

from tests.process.arrays.locations import Folder

_CATEGORY = pa.dictionary(pa.int32(), pa.string())
_COLUMNS: dict[str, tuple[Any, Callable[[Random], object]]] = {
    "small": (pa.int8(), lambda random: random.randrange(-128, 128)),
    "large": (pa.uint64(), lambda random: random.getrandbits(64)),
    "real": (pa.float32(), lambda random: random.choice([0.25, -0.0, float("inf"), random.random()])),
    "flag": (pa.bool_(), lambda random: random.random() < 0.5),
    "größe (m)": (pa.string(), lambda random: "é名" * random.randrange(9)),
    "blob": (pa.binary(), lambda random: random.randbytes(random.randrange(20))),
    "kind": (_CATEGORY, lambda random: f"kind {random.randrange(900)}"),
    "day": (pa.date32(), lambda random: random.randrange(-9999, 30000)),
    "at": (pa.timestamp("ns"), lambda random: random.getrandbits(60)),
    "zoned": (pa.timestamp("us", "Europe/Paris"), lambda random: random.getrandbits(50)),
    "time": (pa.time64("us"), lambda random: dt.time(random.randrange(24), 30)),
    "price": (pa.decimal128(12, 2), lambda random: Decimal(random.randrange(10**9)).scaleb(-2)),
    "items": (pa.list_(pa.int64()), lambda random: [random.randrange(9)] * random.randrange(3)),
    "tags": (pa.list_(_CATEGORY), lambda random: [random.choice("abcdef")] * random.randrange(3)),
    "point": (pa.struct({"x": pa.float64(), "y": pa.string()}), lambda random: {"x": random.random(), "y": "y"}),
}
_KEYS = [[2023, 2024, -1], [9, 10], ["a", "b c", "é"], ["a/b", "x=y", "50%"], ["[1]", "_a", ".b"]]


class Library(Protocol):
    keys: list[list[Any]]
    """Sets of partition values that its reader restores."""

    def write(self, random: Random, table: Any, path: Path, keys: list[str]) -> None: ...

    def read(self, path: Path) -> Any: ...

    def convert(self, table: Any) -> Any:
        """The table after a round trip through the library's types, as `read` returns them."""


class Pandas:
    keys = _KEYS

    def write(self, random: Random, table: Any, path: Path, keys: list[str]) -> None:
        frame = table.to_pandas(types_mapper={pa.int8(): pd.Int8Dtype(), pa.uint64(): pd.UInt64Dtype()}.get)
        frame = frame.drop(columns="id").set_axis(pd.Index(frame["id"])) if random.random() < 0.3 else frame
        options = {"compression": random.choice([None, "snappy", "zstd"]), "row_group_size": random.choice([40, 999])}
        if keys or random.random() < 0.5:
            frame.to_parquet(path, partition_cols=keys or None, **options)
            return
        path.mkdir()
        for number in range(3):
            part = frame.iloc[number::3]
            part = part.assign(kind=part.kind.cat.remove_unused_categories()) if "kind" in part else part
            part.to_parquet(path / f"{number}.parquet", **options)

    def read(self, path: Path) -> Any:
        if path.is_dir() and (parts := sorted(path.glob("*.parquet"))):
            # pandas cannot read a folder whose first part has narrower types than the others.
            return pa.concat_tables(map(self.read, parts), promote_options="permissive")
        return self.from_frame(pd.read_parquet(path))

    def convert(self, table: Any) -> Any:
        return self.from_frame(table.to_pandas())

    def from_frame(self, frame: Any) -> Any:
        return pa.Table.from_pandas(frame, preserve_index=frame.index.name == "id")


class Dask(Pandas):
    # It writes partition values without escaping them.
    keys = _KEYS[:3]

    def write(self, random: Random, table: Any, path: Path, keys: list[str]) -> None:
        import dask.dataframe as dd

        frame = table.to_pandas(types_mapper={pa.uint64(): pd.UInt64Dtype()}.get)
        if "kind" in frame and frame.kind.cat.categories.empty:  # Dask could not read its own file.
            frame["kind"] = frame.kind.cat.set_categories(["unused"])
        dd.from_pandas(frame, npartitions=random.choice([1, 2] if keys else [1, 3, 12])).to_parquet(
            path,
            partition_on=keys,
            schema=pa.table(frame).schema,
            write_index=False,
            write_metadata_file=random.random() < 0.5,
        )

    def read(self, path: Path) -> Any:
        import dask.dataframe as dd

        return self.from_frame(dd.read_parquet(path).compute())


class Polars:
    keys = [*_KEYS, [1, None], ["a", None], [True, False], [dt.date(2024, 2, 29)]]  # noqa: RUF012

    def write(self, random: Random, table: Any, path: Path, keys: list[str]) -> None:
        pl.DataFrame(table).write_parquet(path, partition_by=keys or None, row_group_size=random.choice([40, None]))

    def read(self, path: Path) -> Any:
        return pl.read_parquet(path, glob=False).to_arrow()

    def convert(self, table: Any) -> Any:
        return pl.DataFrame(table).to_arrow()


class DuckDb:
    keys = [*_KEYS, [1, None], ["a", None], ["007", "07"]]  # noqa: RUF012

    def write(self, random: Random, table: Any, path: Path, keys: list[str]) -> None:
        import duckdb

        options = {"partition_by": keys, "write_partition_columns": random.random() < 0.5}
        relation = duckdb.from_arrow(table)
        relation.write_parquet(str(path), **options if keys else {"per_thread_output": random.random() < 0.5})

    def read(self, path: Path) -> Any:
        import duckdb

        return pa.table(
            duckdb.read_parquet(f"{path}/**/*.parquet" if path.is_dir() else str(path), hive_partitioning=True)
        )

    def convert(self, table: Any) -> Any:
        import duckdb

        return pa.table(duckdb.from_arrow(table))


def compare_parquet(library: Library, random: Random, location: Folder) -> None:
    table = _random_table(random)
    keys = ["key", "second"][: random.choice([0, 0, 1, 1, 2]) if len(table) > 1 else 0]
    for key in keys:
        table = table.append_column(key, [random.choices(random.choice(library.keys), k=len(table))])
    library.write(random, table, path := location.root / "table.parquet", keys)
    expected = _values(library.read(path))
    assert len(expected["id"]) == len(table)
    if path.is_dir():
        _disguise(random, path)
    found = location.load(path)
    found.validate(full=True)
    assert _values(library.convert(found)) == expected
    assert found["id"].equals(pq.read_table(path, columns=["id"], partitioning=None)["id"]), "the order is pyarrow's"
    saved = location.save(random.choice(["out.parquet", "layers[64,32]/out.parquet"])).rename(
        location.root / "read.parquet"
    )
    assert _values(library.read(saved)) == expected
    assert _values(pq.read_table(saved)) == _values(found)
    _compare_saved_ipc(random, location, found)


def compare_ipc(random: Random, location: Folder) -> None:
    table, path = _random_table(random), location.root / "table"
    write, read = random.choice(
        [
            (table.to_pandas().to_feather, pa.ipc.open_file),
            (pl.DataFrame(table).write_ipc, pa.ipc.open_file),
            (pl.DataFrame(table).write_ipc_stream, pa.ipc.open_stream),
        ]
    )
    write(path, compression=random.choice(["uncompressed", "lz4", "zstd"]))
    found, expected = location.load(path), read(path.read_bytes()).read_all()
    assert found.schema.equals(expected.schema, check_metadata=True)
    assert found.to_pydict() == expected.to_pydict()
    assert _values(pq.read_table(location.save("out.parquet"))) == _values(expected)
    _compare_saved_ipc(random, location, found)


def _compare_saved_ipc(random: Random, location: Folder, table: Any) -> None:
    name, read = random.choice([("out.arrow", pa.ipc.open_file), ("out.arrows", pa.ipc.open_stream)])
    assert _values(read(location.save(name).read_bytes()).read_all()) == _values(table)


def _random_table(random: Random) -> Any:
    rows = random.choice([0, 1, 50, 50, 300, 300])
    columns = {"id": pa.array(range(rows), pa.int64())}
    for name in random.sample(list(_COLUMNS), random.randint(1, 6)):
        (kind, make), nulls = _COLUMNS[name], random.choice([0, 0, 0.3, 0.98])
        columns[name] = pa.array([None if random.random() < nulls else make(random) for _ in range(rows)], kind)
    return pa.table(columns)


def _disguise(random: Random, folder: Path) -> None:
    """Rename parts, and add files, as Hive and Spark would. Neither changes the rows that pyarrow reads."""
    for part in sorted(folder.rglob("*.parquet")):
        if random.random() < 0.3 and not (folder / "_metadata").exists():
            part.rename(part.with_suffix(random.choice(["", ".parquet.gzip", ".PARQUET", ".c000", ".pq"])))
    (folder / random.choice(["_SUCCESS", ".part.parquet.crc", "_committed_1"])).write_text("not Parquet")


def _values(table: Any) -> dict[str, list[Any]]:
    """The columns in the order of `id`, because the readers order parts differently."""
    columns = table.to_pydict()
    order = sorted(range(len(table)), key=columns["id"].__getitem__)
    return {name: [values[row] for row in order] for name, values in columns.items()}
