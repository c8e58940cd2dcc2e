"""A table with a transaction log gives its current rows, or is refused."""

import json
from typing import Any

import pytest

from tests.process.arrays.locations import Folder
from tests.process.arrays.test_loading_folders import folder, only_local, part
from weft.errors import BadArgument

pytestmark = [pytest.mark.process, only_local]

A, B = "a b.parquet", "b.parquet"
PARTS = {A: part(1), B: part(2)}
HUDI_PARTS = {"f1_0-1-1_10.parquet": part(1), "f2_0-1-1_20.parquet": part(2), ".hoodie/10.commit": b"{}"}


def lines(*records: Any) -> bytes:
    return "\n".join(map(json.dumps, records)).encode()


def iceberg(version: int, data_files: int, delete_files: int = 0, columns: str = "v") -> dict[str, bytes]:
    summary = {"total-data-files": str(data_files), "total-delete-files": str(delete_files)}
    schemas = [{"schema-id": index, "fields": [{"id": 1, "name": name}]} for index, name in enumerate(columns)]
    table = {"current-snapshot-id": 7, "snapshots": [{"snapshot-id": 7, "summary": summary}]}
    return {f"metadata/v{version}.metadata.json": lines(table | {"current-schema-id": 0, "schemas": schemas})}


@pytest.mark.parametrize(
    ("files", "values"),
    [
        (PARTS | {"_spark_metadata/0": b"v1\n" + lines({"path": f"file:///old/{B}", "action": "add"})}, [2]),
        (PARTS | {"metadata/survey.metadata.json": b"{}"}, [1, 2]),
        (PARTS | iceberg(9, 1) | iceberg(10, 2), [1, 2]),
        (HUDI_PARTS | {".hoodie/20.inflight": b"", ".hoodie/20.commit": b"{}"}, [1, 2]),
    ],
)
def test_only_current_rows_are_loaded(location: Folder, files: dict[str, bytes], values: list[int]) -> None:
    assert location.load(folder(location, files))["v"].to_pylist() == values


@pytest.mark.parametrize(
    ("files", "cause"),
    [
        (PARTS | iceberg(1, 1), "current snapshot"),
        (PARTS | iceberg(1, 2, delete_files=1), "deleted rows"),
        (PARTS | iceberg(1, 2, columns="wv"), "renamed"),
        (HUDI_PARTS | {"f1_0-1-1_30.parquet": part(3)}, "updated"),
        (HUDI_PARTS | {".f1_10.log.1_0-1-1": b""}, "updated"),
        (HUDI_PARTS | {".hoodie/20.inflight": b""}, "uncommitted"),
        (HUDI_PARTS | {".hoodie/20.replacecommit": lines({"partitionToReplaceFileIds": {"": ["f1"]}})}, "replaced"),
    ],
)
def test_table_whose_log_cannot_be_applied_is_refused(location: Folder, files: dict[str, bytes], cause: str) -> None:
    with pytest.raises(BadArgument, match=f"{cause}.*its own library"):
        location.load(folder(location, files))


@pytest.mark.parametrize(
    ("files", "inside", "title"),
    [
        ({"y=1/m=2/a.parquet": part(1), "_delta_log/0.json": b""}, "y=1/m=2", "Delta Lake"),
        ({"y=1/a.parquet": part(1), "_spark_metadata/0": b""}, "y=1", "Spark"),
        ({"data/a.parquet": part(1)} | iceberg(1, 1), "data", "Iceberg"),
        ({"2024/a.parquet": part(1), "2024/.hoodie_partition_metadata": b""}, "2024", "Hudi"),
    ],
)
def test_part_of_a_table_loads_only_as_it_is(
    location: Folder, files: dict[str, bytes], inside: str, title: str
) -> None:
    with pytest.raises(BadArgument, match=f"part of a {title} table.*as_is=True"):
        location.load(path := folder(location, files) / inside)
    assert location.load(path, as_is=True)["v"].to_pylist() == [1]
