"""The manifests of pandas, Arrow and Polars values, and the partition names and pandas metadata of Parquet files."""

import os
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq

from tests.fuzz.loaders import manifest_parser, parts_parser
from tests.fuzz.running import Parser
from weft.client.formats import doubts
from weft.client.formats.location import Location
from weft.client.formats.tables import read_parquet
from weft.client.loading import _causes_named

_PATHS = (b"year=2026/month=01/a\nyear=2027/month=02/a", b"city=S%C3%A3o/n=1/a\ncity=__HIVE_DEFAULT_PARTITION__/a")


def parsers() -> list[Parser]:
    days = pd.date_range("2027-01-01", periods=2, tz="Europe/Paris")
    levels = pd.MultiIndex.from_tuples([("a", 1), ("b", 2)], sortorder=0)
    table = pa.table({"n": [1, None], "text": pa.array(["a", "b"]).dictionary_encode()})
    values = {
        "pandas frame": pd.DataFrame({"a": [1.5, 2], "b": pd.array([1, None]), "c": pd.Categorical(["x", "y"])}),
        "pandas series": pd.Series([1, "a"], levels, name="a").set_flags(allows_duplicate_labels=False),
        "pandas indices": [days, pd.period_range("2027", periods=2), pd.interval_range(0, 2), pd.RangeIndex(3)],
        "pandas scalars": [days[0], pd.Timestamp("2027-01-01T00:00+02:00"), pd.Timedelta(1), pd.NA],
        "pandas strings": [
            pd.Series(["a", None], dtype=kind) for kind in ("string[python]", pd.ArrowDtype(pa.string()))
        ],
        "Arrow": [table, table.to_batches()[0], table["n"], pa.array([[1], []])],
        "Polars": [pl.DataFrame({"a": [1, 2]}).sort("a"), pl.Series("b", ["x"], pl.Enum(["x", "y"]))],
    }
    pq.write_table(table, "part")
    narrow = pa.Table.from_pandas(pd.DataFrame({"n": np.array([1, 2], "i4")}))
    return [
        *(manifest_parser(name, value) for name, value in values.items()),
        parts_parser("Arrow buffers", values["Arrow"]),
        parts_parser("Arrow buffers of Polars", values["Polars"]),
        parts_parser("Arrow buffers of pandas", values["pandas strings"]),
        Parser("partition names", _read_partitions, _PATHS),
        Parser("pandas metadata", read_with_pandas_metadata, [narrow.schema.metadata[b"pandas"]]),
    ]


def _read_partitions(lines: bytes) -> object:
    part = Location(str(Path("part").absolute()))
    paths = ["/".join(os.fsdecode(one[:255]) for one in line.split(b"/")[:20]) for line in lines.split(b"\n")[:4]]
    return _read_table(dict.fromkeys(paths, part))


def read_with_pandas_metadata(metadata: bytes) -> object:
    """The parts differ in their types, so that Weft rewrites the metadata."""
    for kind in ("int32", "int64"):
        pq.write_table(pa.table({"n": pa.array([1], kind)}, metadata={b"pandas": metadata}), kind)
    return _read_table({kind: Location(str(Path(kind).absolute())) for kind in ("int32", "int64")})


def _read_table(parts: dict[str, Location]) -> list[Any]:
    with _causes_named(Location(str(Path.cwd()))):
        return list(read_parquet(parts, doubts.refuse).chunks())
