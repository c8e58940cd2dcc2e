"""A table with a transaction log gives its current rows, or is refused."""

import json
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tests.process.arrays.places import Folder
from tests.process.arrays.test_loading import saved
from tests.process.arrays.test_loading_folders import folder, only_local, part
from weft.errors import BadArgument

pytestmark = [pytest.mark.process, only_local]

A, B = "a b.parquet", "b.parquet"
PARTS = {A: part(1), B: part(2)}
ADD_A, ADD_B = {"add": {"path": "a%20b.parquet"}}, {"add": {"path": B}}
HUDI_PARTS = {"f1_0-1-1_10.parquet": part(1), "f2_0-1-1_20.parquet": part(2), ".hoodie/10.commit": b"{}"}


def lines(*records: Any) -> bytes:
    return "\n".join(map(json.dumps, records)).encode()


def delta(version: int, *actions: Any) -> dict[str, bytes]:
    return {f"_delta_log/{version:020}.json": lines(*actions)}


def checkpoint(version: int, *actions: Any) -> dict[str, bytes]:
    content = saved(lambda file: pq.write_table(pa.Table.from_pylist(list(actions)), file))
    return {f"_delta_log/{version:020}.checkpoint.parquet": content}


def iceberg(version: int, data_files: int, delete_files: int = 0, columns: str = "v") -> dict[str, bytes]:
    summary = {"total-data-files": str(data_files), "total-delete-files": str(delete_files)}
    schemas = [{"schema-id": index, "fields": [{"id": 1, "name": name}]} for index, name in enumerate(columns)]
    table = {"current-snapshot-id": 7, "snapshots": [{"snapshot-id": 7, "summary": summary}]}
    return {f"metadata/v{version}.metadata.json": lines(table | {"current-schema-id": 0, "schemas": schemas})}


@pytest.mark.parametrize(
    ("files", "values"),
    [
        (PARTS | delta(0, ADD_A) | delta(1, ADD_B), [1, 2]),
        (PARTS | delta(0, ADD_A), [1]),
        (PARTS | delta(0, ADD_A) | delta(1, ADD_B, {"remove": ADD_A["add"]}), [2]),
        (PARTS | checkpoint(5, ADD_A, ADD_B) | delta(6, {"remove": ADD_B["add"]}), [1]),
        ({f"day/{name}": content for name, content in (PARTS | delta(0, ADD_B)).items()} | {"z": part(3)}, [2, 3]),
        (PARTS | {"_spark_metadata/0": b"v1\n" + lines({"path": f"file:///old/{B}", "action": "add"})}, [2]),
        (PARTS | {"metadata/survey.metadata.json": b"{}"}, [1, 2]),
        (PARTS | iceberg(9, 1) | iceberg(10, 2), [1, 2]),
        (HUDI_PARTS | {".hoodie/20.inflight": b"", ".hoodie/20.commit": b"{}"}, [1, 2]),
    ],
)
def test_only_current_rows_are_loaded(place: Folder, files: dict[str, bytes], values: list[int]) -> None:
    assert place.load(folder(place, files))["v"].to_pylist() == values


@pytest.mark.parametrize(
    ("files", "cause"),
    [
        (PARTS | delta(0, {"add": {"path": B, "deletionVector": {"cardinality": 1}}}), "deletion vectors"),
        (PARTS | delta(0, ADD_A, {"metaData": {"configuration": {"delta.columnMapping.mode": "name"}}}), "mapping"),
        (PARTS | delta(0, ADD_A) | delta(2, ADD_B), "lacks version 1"),
        (PARTS | delta(0, {"add": {"path": "c.parquet"}}), "needs c.parquet"),
        (PARTS | delta(0, 5), "cannot be read"),
        (PARTS | iceberg(1, 1), "current snapshot"),
        (PARTS | iceberg(1, 2, delete_files=1), "deleted rows"),
        (PARTS | iceberg(1, 2, columns="wv"), "renamed"),
        (HUDI_PARTS | {"f1_0-1-1_30.parquet": part(3)}, "updated"),
        (HUDI_PARTS | {".f1_10.log.1_0-1-1": b""}, "updated"),
        (HUDI_PARTS | {".hoodie/20.inflight": b""}, "uncommitted"),
        (HUDI_PARTS | {".hoodie/20.replacecommit": lines({"partitionToReplaceFileIds": {"": ["f1"]}})}, "replaced"),
    ],
)
def test_table_whose_log_cannot_be_applied_is_refused(place: Folder, files: dict[str, bytes], cause: str) -> None:
    with pytest.raises(BadArgument, match=f"{cause}.*its own library"):
        place.load(folder(place, files))
