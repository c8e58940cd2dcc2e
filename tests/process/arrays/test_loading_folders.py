"""Which files of a folder are loaded, and what becomes of parts that differ."""

import json
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import safetensors.numpy

from tests.process.arrays.locations import Bucket, Folder
from tests.process.arrays.test_loading import saved
from tests.process.conftest import Pool
from weft.errors import BadArgument

pytestmark = pytest.mark.process
only_local = pytest.mark.parametrize("location", ["local"], indirect=True)


def part(*values: Any, kind: Any = None) -> bytes:
    return saved(lambda file: pq.write_table(pa.table({"v": pa.array(values, kind)}), file))


def frame(values: Any, index: Any = None) -> bytes:
    return pd.DataFrame({"v": values}, index).to_parquet()


def shard(name: str) -> bytes:
    return safetensors.numpy.save({name: np.ones(1)})


def index(**shards: str) -> bytes:
    return json.dumps({"weight_map": shards}).encode("utf-8-sig")


def summary(path: str) -> bytes:
    (metadata := pq.read_metadata(pa.BufferReader(part(1)))).set_file_path(path)
    return saved(metadata.write_metadata_file)


def folder(location: Folder, files: dict[str, bytes]) -> Path:
    for name, content in files.items():
        (path := location.root / "t.parquet" / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    return location.root / "t.parquet"


def test_parts_are_found_by_content_also_after_a_change(location: Folder) -> None:
    assert len(location.load(folder(location, {"a.parquet": part(9), "README": b"text", "d_$folder$": b""}))) == 1
    names = ["000000_0", "B.PARQUET", "_k=1/a.parquet", "a.parquet", "b.parquet.gzip", "part-00000.c000"]
    files = {name: part(number) for number, name in enumerate(names)} | {"_old/a.parquet": part(9)}
    assert location.load(folder(location, files))["v"].to_pylist() == list(range(len(names)))


@pytest.mark.parametrize("location", ["bucket"], indirect=True)
def test_objects_that_mark_folders_are_no_parts(location: Bucket) -> None:
    for key in ("t.parquet", "t.parquet/k=1", "t.parquet/k=2/"):
        location.call("put_object", Key=key)
    assert location.load(folder(location, {"k=1/a": part(1), "k=2/a": part(2)})).to_pydict() == {
        "v": [1, 2],
        "k": [1, 2],
    }


def test_save_writes_the_named_file_or_fails(location: Folder) -> None:
    location.load(path := folder(location, {"a.parquet": part(1)}))
    assert pq.ParquetFile(location.save("layers=[64,32]/t.parquet")).read().to_pydict() == {"v": [1]}
    with pytest.raises(BadArgument, match=r"cannot be written: .* a (folder|directory)"):
        location.save(path.name)


@only_local
@pytest.mark.parametrize(
    ("files", "cause"),
    [
        ({"a.csv": b"a\n1\n"}, "CSV"),
        ({".zarray": b"{}", "0": b"chunk"}, "cannot be loaded.*zarr_format"),
        ({"pytorch_model.bin": b"\x80\2", "LICENSE": b"text"}, "no safetensors.*pickle"),
        ({"a.parquet": part(1), "b.parquet": b"version https://git-lfs"}, "git lfs pull"),
        ({"a.safetensors": b"version https://git-lfs"}, "git lfs pull"),
        ({"0_0": part(1), "1_0": b""}, "1_0 is named like a part"),
        ({"a.parquet": part(1), "b.parquet": part("x")}, "no common schema"),
        ({"a.parquet": part(Decimal("1234567.89")), "b.parquet": part(0.5)}, "decimals in one and floats"),
        ({"a.parquet": part([{"x": 0.5}]), "b.parquet": part([{"x": Decimal("0.1")}])}, "decimals in one and floats"),
        ({"a.parquet": part(1), "_metadata": summary("b.parquet")}, "b.parquet, which is missing"),
        ({"model-00001-of-00002.safetensors": shard("a")}, "only 1 of the 2 files"),
    ],
)
def test_incomplete_or_unsupported_folder_is_refused(location: Folder, files: dict[str, bytes], cause: str) -> None:
    with pytest.raises(BadArgument, match=cause):
        location.load(folder(location, files))


@only_local
@pytest.mark.parametrize(
    ("files", "doubt"),
    [
        ({"b.csv": b"v\n2\n"}, "skipped .b.csv"),
        ({"a.parquet.bak": part(1)}, "a copy"),
        ({"_temporary/0/b.parquet": part(2)}, "rows may be missing"),
        ({"train-00000-of-00002.parquet": part(2)}, "only 1 of the 2 files"),
        ({"b.parquet": part(2), "_metadata": summary("b.parquet")}, "does not list a.parquet"),
        ({"b.parquet": frame([2], pd.RangeIndex(7, 8, name="id"))}, "index 'id'"),
    ],
)
def test_doubtful_table_loads_only_as_it_is(location: Folder, files: dict[str, bytes], doubt: str) -> None:
    with pytest.raises(BadArgument, match=f"{doubt}.*as_is=True"):
        location.load(path := folder(location, {"a.parquet": part(1)} | files))
    assert location.load(path, as_is=True)["v"][0].as_py() == 1


def test_command_names_its_own_option_for_a_doubtful_table(pool: Pool, tmp_path: Path) -> None:
    (tmp_path / "train-00000-of-00002.parquet").write_bytes(part(1))
    assert "pass --as-is" in pool.command("load", str(tmp_path), "t").output
    assert pool.command("load", "--as-is", str(tmp_path), "t").exit_code == 0


def int96(values: Any) -> bytes:
    options = {"use_deprecated_int96_timestamps": True, "store_schema": False}
    return saved(lambda file: pq.write_table(pa.table({"v": values}), file, **options))


@only_local
@pytest.mark.parametrize("nest", [lambda one: one, lambda one: [{"at": one}]], ids=["plain", "nested"])
def test_int96_timestamps_keep_their_years(location: Folder, nest: Any) -> None:
    times = list(map(nest, [datetime(2021, 6, 9), None, datetime(9999, 12, 31), datetime(1, 1, 1)]))
    assert location.load(folder(location, {"a": int96(times[:2]), "b": int96(times[2:])}))["v"].to_pylist() == times


@only_local
def test_int96_timestamps_keep_their_nanoseconds_or_are_refused(location: Folder) -> None:
    exact = pa.array([1_600_000_000_123_456_789], pa.timestamp("ns"))
    assert location.load(folder(location, {"a": int96(exact)}))["v"].chunk(0).equals(exact)
    with pytest.raises(BadArgument, match="nanoseconds would be dropped"):
        location.load(folder(location, {"b": int96([datetime(9999, 12, 31)])}))


@only_local
def test_model_is_chosen_in_the_order_of_transformers(location: Folder) -> None:
    def load(files: dict[str, bytes]) -> list[str]:
        return list(location.load(folder(location, files)))

    assert load({f"{name}.safetensors": shard(name) for name in "ab"}) == ["a", "b"]
    assert load({"model.safetensors.index.fp16.json": index(a="a.safetensors")}) == ["a"]
    assert load({"model.safetensors.index.json": index(b="b.safetensors")}) == ["b"]
    with pytest.raises(BadArgument, match=r"only model\.safetensors would be loaded"):
        load({"model.safetensors": shard("c")})
    assert list(location.load(folder(location, {}), as_is=True)) == ["c"]
    assert load({"config.json": b'{"transformers_weights": "a.safetensors"}'}) == ["a"]


@only_local
def test_variant_beside_a_model_is_no_doubt(location: Folder) -> None:
    files = {"model.safetensors": shard("a"), "model.fp16.safetensors": shard("b")}
    assert list(location.load(folder(location, files))) == ["a"]


@only_local
@pytest.mark.parametrize(
    ("texts", "values"),
    [
        (["007", "02134", "07"], ["007", "02134", "07"]),
        (["01", "12", "__HIVE_DEFAULT_PARTITION__"], ["01", "12", None]),
        (["1", "12", "__HIVE_DEFAULT_PARTITION__"], [1, 12, None]),
        (["00501"], ["00501"]),
        (["", "a%3Db"], ["", "a=b"]),
    ],
)
def test_partition_keys_keep_their_leading_zeros(location: Folder, texts: list[str], values: list[Any]) -> None:
    table = location.load(folder(location, {f"k={text}/a.parquet": part(1) for text in texts}))
    assert table["k"].to_pylist() == values
    assert table.to_pandas()["k"].isna().sum() == values.count(None)


@only_local
def test_padded_part_of_a_date_is_a_number(location: Folder) -> None:
    table = location.load(folder(location, {f"month={text}/state={text}/a.parquet": part(1) for text in ("01", "12")}))
    assert (table["month"].to_pylist(), table["state"].to_pylist()) == ([1, 12], ["01", "12"])


@only_local
def test_key_may_be_in_some_of_the_parts(location: Folder) -> None:
    pl.DataFrame({"k": [1, 2], "v": 0}).write_parquet(path := folder(location, {"k=3/a": part(0)}), partition_by="k")
    assert location.load(path)["k"].to_pylist() == [1, 2, 3]


REQUIRED = pa.table({"w": [7]}, pa.schema([pa.field("w", "int64", nullable=False)]))
DIFFERENT_PARTS = {
    "null": (part(None), part(1)),
    "category": (frame(pd.Categorical(["b"])), part("a")),
    "Int8": (frame(pd.array([1], "Int8")), frame(pd.array([300], "Int64"))),
    "UInt8": (frame(pd.array([200], "UInt8")), frame(pd.array([-1], "Int8"))),
    "Float32": (frame(pd.array([1], "Float32")), frame(pd.array([16777217.0], "Float64"))),
    "required": (part(1), saved(lambda file: pq.write_table(REQUIRED, file))),
    "200 categories": [frame(pd.Categorical([f"{name}{number}" for number in range(100)])) for name in "ab"],
}


@only_local
@pytest.mark.parametrize("case", DIFFERENT_PARTS)
def test_parts_of_different_types_keep_their_values(location: Folder, case: str) -> None:
    path = folder(location, dict(zip("ab", DIFFERENT_PARTS[case], strict=True)))
    values = [row.get("v") for name in "ab" for row in pq.read_table(path / name).to_pylist()]
    loaded = location.load(path)
    assert loaded["v"].to_pylist() == values
    for table in (pq.read_table(location.save("out.parquet")), pa.ipc.open_file(location.save("out.arrow")).read_all()):
        assert table["v"].to_pylist() == values
        assert [None if pd.isna(value) else value for value in table.to_pandas()["v"]] == values
