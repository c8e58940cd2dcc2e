"""A Delta Lake table has the columns, types and rows that `deltalake` reads, or is refused."""

import sys
from collections.abc import Callable
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import fsspec
import pyarrow as pa
import pyarrow.fs
import pytest
from deltalake import DeltaTable, Field, write_deltalake

from tests.process.conftest import Pool
from weft.errors import BadArgument

pytestmark = pytest.mark.process

ROWS = pa.table({"id": [1, 2, 3]})


def merged(path: Path) -> None:
    write_deltalake(path, ROWS)
    write_deltalake(path, pa.table({"id": [4], "note": ["new"]}), mode="append", schema_mode="merge")


def with_added_column(path: Path) -> None:
    write_deltalake(path, ROWS)
    DeltaTable(path).alter.add_columns(Field("note", "string"))


def compacted(path: Path) -> None:
    for _ in range(3):
        write_deltalake(path, ROWS, mode="append")
    DeltaTable(path).delete("id = 2")
    DeltaTable(path).optimize.compact()
    DeltaTable(path).create_checkpoint()
    write_deltalake(path, ROWS, mode="append")


def emptied(path: Path) -> None:
    partitioned(["a", "b", "c"])(path)
    DeltaTable(path).delete()


def partitioned(keys: list[Any]) -> Callable[[Path], None]:
    return lambda path: write_deltalake(path, ROWS.append_column("key", pa.array(keys)), partition_by="key")


TABLES = {
    "merged": merged,
    "added column": with_added_column,
    "compacted": compacted,
    "emptied": emptied,
    "by digits": partitioned(["01", "02", "12"]),
    "by date": partitioned([date(2024, 5, 1), date(2024, 5, 1), None]),
    "by time": partitioned([datetime(2024, 5, 1, 2, 3, 4, 5, UTC), None, None]),
    "by decimal": partitioned([Decimal("1.50"), Decimal("2.25"), None]),
    "by flag": partitioned([True, False, False]),
    "by long": partitioned([2**40, 9, 10]),
    "by text": partitioned(["São Paulo", "a/b", "50%"]),
}


@pytest.mark.parametrize("case", TABLES)
def test_table_is_what_deltalake_reads(pool: Pool, tmp_path: Path, case: str) -> None:
    TABLES[case](tmp_path)
    expected = DeltaTable(tmp_path).to_pyarrow_dataset(filesystem=local_files(tmp_path)).to_table()
    assert pool.cluster.load(tmp_path, "t").open(copy=True).sort_by("id").equals(expected.sort_by("id"))


def local_files(root: Path) -> Any:
    """With the default, pyarrow's threads hold Python objects, and can abort the exit."""
    return pyarrow.fs.SubTreeFileSystem(str(root), pyarrow.fs.LocalFileSystem())


def test_table_is_loaded_from_any_url(pool: Pool, tmp_path: Path) -> None:
    compacted(tmp_path / "t")
    fsspec.filesystem("memory").put(str(tmp_path / "t"), "/delta", recursive=True)
    try:
        assert sorted(pool.cluster.load("memory://delta").open()["id"].to_pylist()) == [1] * 4 + [2] + [3] * 4
    finally:
        fsspec.filesystem("memory").rm("/delta", recursive=True)


def test_table_with_deletion_vectors_is_refused(pool: Pool, tmp_path: Path) -> None:
    write_deltalake(tmp_path, ROWS, configuration={"delta.enableDeletionVectors": "true"})
    with pytest.raises(BadArgument, match=r"(?s)deletionVectors.*its own library"):
        pool.cluster.load(tmp_path, "t")


def test_table_without_a_part_or_in_a_subfolder_is_refused(pool: Pool, tmp_path: Path) -> None:
    merged(tmp_path / "t")
    with pytest.raises(BadArgument, match="by its own path"):
        pool.cluster.load(tmp_path, "t")
    next(tmp_path.glob("t/*.parquet")).unlink()
    with pytest.raises(BadArgument, match="not in its folder"):
        pool.cluster.load(tmp_path / "t")


def test_missing_library_is_named(pool: Pool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    merged(tmp_path)
    monkeypatch.setitem(sys.modules, "deltalake", None)
    with pytest.raises(BadArgument, match=r"weft-memory\[delta\]"):
        pool.cluster.load(tmp_path, "t")
