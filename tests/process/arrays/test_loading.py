"""`Cluster.load`, `array(data=...)` and `save`, with files as people have them. Blocks are small here."""

import io
import json
import pickle
import sys
import zipfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import dask.array
import fsspec
import ml_dtypes
import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.feather
import pyarrow.parquet as pq
import pytest
import safetensors
import safetensors.numpy

import weft
from harness.waiting import wait_until
from tests.process.conftest import Pool
from weft import errors

pytestmark = pytest.mark.process

GRID = np.arange(7 * 50 * 9, dtype="f4").reshape(7, 50, 9)
TABLE = pa.table(
    {
        "id": np.arange(3000),
        "text": [None if row % 7 == 0 else "é" * (row % 50) for row in range(3000)],
        "kind": pa.array(["a", "b", "c"] * 1000).dictionary_encode(),
        "items": [[{"x": row}] * (row % 3) for row in range(3000)],
    },
    metadata={"origin": "test"},
)
WEIGHTS = {"bias": np.arange(3, dtype="i1"), "weight": GRID, "none": np.zeros((0, 2), "f2"), "step": np.array(7)}


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.client.formats.blocks.BLOCK_BYTES", 4000)


@pytest.fixture
def memory_files() -> Iterator[Any]:
    yield (filesystem := fsspec.filesystem("memory"))
    filesystem.store.clear()


def assert_same(found: Any, expected: Any) -> None:
    if isinstance(expected, dict):
        assert found.keys() == expected.keys()
        for key in expected:
            assert_same(found[key], expected[key])
    else:
        assert (found.dtype, found.shape, found.tobytes()) == (expected.dtype, expected.shape, expected.tobytes())


def await_no_regions(pool: Pool) -> None:
    wait_until(lambda: not pool.cluster.regions(), describe_failure=lambda: str(pool.cluster.regions()))


@pytest.mark.parametrize(
    ("content", "version"),
    [
        *((GRID, (major, 0)) for major in (1, 2, 3)),
        *((np.asfortranarray(GRID.reshape(shape)), None) for shape in (GRID.shape, (2, -1), (-1, 2))),
        (GRID.astype(">f8"), None),
        (np.array([(1, "a")] * 900, [("größe", "i2"), ("名", "U3")]), (3, 0)),
        (np.array(2.5), None),
        (np.zeros((3, 0), "M8[s]"), None),
    ],
)
def test_npy_file_loads_as_a_writable_array_and_saves_back(
    pool: Pool, tmp_path: Path, content: Any, version: Any
) -> None:
    with (tmp_path / "my data.npy").open("wb") as file:
        np.lib.format.write_array(file, content, version)
    x = pool.cluster.load(tmp_path / "my data.npy")
    assert (x.name, list(pool.cluster.arrays())) == ("my_data", ["my_data"])
    assert_same(pickle.loads(pickle.dumps(x))[...], content)
    x[...] = content
    x.save(tmp_path / "out.npy")
    assert_same(np.load(tmp_path / "out.npy"), content)
    assert_same(x.seal().map(), content)


@pytest.mark.parametrize("save", [np.savez, np.savez_compressed])
def test_npz_file_loads_as_a_dict(pool: Pool, tmp_path: Path, save: Any) -> None:
    content = {**WEIGHTS, "columns": np.asfortranarray(GRID), "big": GRID.astype(">i4")}
    save(tmp_path / "in.npz", **content)
    value = pool.cluster.load(tmp_path / "in.npz")
    assert_same(value.open(), content)
    value.save(tmp_path / "out.npz")
    with np.load(tmp_path / "out.npz") as saved:
        assert_same(dict(saved), content)
    value.save(tmp_path / "out.safetensors")
    assert_same(safetensors.numpy.load_file(tmp_path / "out.safetensors"), content | {"big": GRID.astype("i4")})


def test_safetensors_keep_types_metadata_and_ties(pool: Pool, tmp_path: Path) -> None:
    content, metadata = {**WEIGHTS, "half": GRID.astype(ml_dtypes.bfloat16)}, {"format": "np", "head": "weight"}
    safetensors.numpy.save_file(content, tmp_path / "in.safetensors", metadata)
    value = pool.cluster.load(tmp_path / "in.safetensors", "model", tensors="numpy", as_is=True)
    assert_same(found := pool.cluster.shared("model"), content | {"head": GRID})
    assert np.shares_memory(found["head"], found["weight"])
    assert value.nbytes < 2 * GRID.nbytes
    for tensors in ("numpy", "torch"):
        pool.cluster.load(tmp_path / "in.safetensors", "model", tensors=tensors, replace=True, as_is=True)
        value.save(tmp_path / "out.safetensors")
        with safetensors.safe_open(tmp_path / "out.safetensors", "np") as saved:
            assert saved.metadata() == metadata
            assert_same({key: saved.get_tensor(key) for key in saved.keys()}, content)  # noqa: SIM118


def test_sharded_model_loads_from_its_index_or_folder(pool: Pool, tmp_path: Path) -> None:
    shards = {name: f"model-{number % 2}.safetensors" for number, name in enumerate(WEIGHTS)}
    for shard in set(shards.values()):
        safetensors.numpy.save_file({name: WEIGHTS[name] for name in shards if shards[name] == shard}, tmp_path / shard)
    (index := tmp_path / "model.safetensors.index.json").write_text(json.dumps({"metadata": {}, "weight_map": shards}))
    for source in (index, tmp_path):
        assert_same(pool.cluster.load(source, "model", tensors="numpy", replace=True).open(), WEIGHTS)
    (tmp_path / "model-1.safetensors").unlink()
    with pytest.raises(FileNotFoundError, match="model-1"):
        pool.cluster.load(index, "other")


def write_stream(table: Any, path: Path) -> None:
    with pa.ipc.new_stream(str(path), table.schema) as writer:
        writer.write_table(table)


@pytest.mark.parametrize("rows", [0, 3000])
@pytest.mark.parametrize("write", [pq.write_table, pyarrow.feather.write_feather, write_stream])
def test_table_loads_and_saves_in_each_format(pool: Pool, tmp_path: Path, write: Any, rows: int) -> None:
    write(table := TABLE[:rows], tmp_path / "table")
    value = pool.cluster.load(tmp_path / "table")
    found = pool.cluster.shared("table")
    assert (found.to_pylist(), found.schema, found.schema.metadata) == (
        table.to_pylist(),
        table.schema,
        table.schema.metadata,
    )
    assert rows == 0 or found["id"].num_chunks > 1
    readers = {
        "parquet": pq.read_table,
        "arrow": pyarrow.feather.read_table,
        "arrows": lambda path: pa.ipc.open_stream(path).read_all(),
    }
    for suffix, read in readers.items():
        value.save(tmp_path / f"out.{suffix}")
        assert read(str(tmp_path / f"out.{suffix}")).to_pylist() == table.to_pylist()


def test_folder_of_parquet_parts_loads_as_pyarrow_reads_it(pool: Pool, tmp_path: Path, memory_files: Any) -> None:
    table = TABLE.drop_columns("kind").append_column("year", pa.array([2024, 2025, None] * 1000))
    pq.write_to_dataset(table, tmp_path / "sales", partition_cols=["year"])
    for extra in ("_SUCCESS", ".part.parquet.crc"):
        (tmp_path / "sales" / extra).write_text("not Parquet")
    expected = pq.read_table(tmp_path / "sales")
    (tmp_path / "sales/README.md").write_text("not Parquet")
    memory_files.put(str(tmp_path / "sales"), "/sales", recursive=True)
    for source in (tmp_path / "sales", "memory://sales/"):
        found = pool.cluster.load(source, replace=True).open()
        assert (found.to_pylist(), found.schema) == (expected.to_pylist(), expected.schema)


def test_parts_with_different_columns_lose_none(pool: Pool, tmp_path: Path) -> None:
    pq.write_table(pa.table({"a": pa.array([1], "int32")}), tmp_path / "0.parquet")
    pq.write_table(pa.table({"b": ["x"], "a": [2**40]}), tmp_path / "1.parquet")
    assert pool.cluster.load(tmp_path, "t").open().to_pydict() == {"a": [1, 2**40], "b": [None, "x"]}


def test_unknown_extension_type_is_dropped_only_on_request(pool: Pool, tmp_path: Path) -> None:
    field = pa.field("shape", pa.binary(), metadata={"ARROW:extension:name": "other.wkb", "unit": "m"})
    write_stream(pa.table([[b"x"]], schema=pa.schema([field])), tmp_path / "t")
    with pytest.raises(errors.BadArgument, match=r"'shape' would be binary, without its extension type 'other\.wkb'"):
        pool.cluster.load(tmp_path / "t")
    found = pool.cluster.load(tmp_path / "t", as_is=True).open()
    assert (found.to_pydict(), found.field(0).metadata) == ({"shape": [b"x"]}, {b"unit": b"m"})


def test_frames_and_dicts_of_share_can_be_saved(pool: Pool, tmp_path: Path) -> None:
    frame = pd.DataFrame({"a": [1.5, 2], "b": ["x", "y"]}, index=pd.Index([7, 8], name="key"))
    for name, value in {
        "pandas": frame,
        "polars": pl.DataFrame({"a": [1]}),
        "one": GRID,
        "mixed": {"a": GRID, "b": [1]},
    }.items():
        pool.cluster.share(name, value)
    values = pool.cluster.shared_values()
    values["pandas"].save(tmp_path / "a.parquet")
    pd.testing.assert_frame_equal(pd.read_parquet(tmp_path / "a.parquet"), frame)
    values["polars"].save(tmp_path / "a.parquet")
    assert pq.read_table(tmp_path / "a.parquet").to_pydict() == {"a": [1]}
    values["one"].save(tmp_path / "a.npy")
    assert_same(np.load(tmp_path / "a.npy"), GRID)
    for name, file, cause in (
        ("mixed", "b.npz", "item 'b'"),
        ("one", "b.csv", "use .npy"),
        ("pandas", "b.npy", "is a table"),
    ):
        with pytest.raises(errors.BadArgument, match=cause):
            values[name].save(tmp_path / file)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.npy", "a.parquet"]


def saved(write: Callable[[Any], object]) -> bytes:
    write(file := io.BytesIO())
    return file.getvalue()


def archive(member: str) -> bytes:
    with zipfile.ZipFile(file := io.BytesIO(), "w") as opened:
        opened.writestr(member, "")
    return file.getvalue()


NPY, NPZ = saved(lambda file: np.save(file, GRID)), saved(lambda file: np.savez(file, a=GRID))
PARQUET, IPC = (
    saved(lambda file, write=write: write(TABLE, file)) for write in (pq.write_table, pyarrow.feather.write_feather)
)
TENSORS = safetensors.numpy.save(WEIGHTS)
BAD_FILES = [
    *((whole[:length], "truncated") for whole in (NPY, NPZ, PARQUET, IPC, TENSORS) for length in (40, -9)),
    (NPZ[:9000] + b"?" + NPZ[9001:], "Bad CRC"),
    (NPZ[: (flags := NPZ.rindex(b"PK\1\2") + 8)] + b"\1" + NPZ[flags + 1 :], "encrypted"),
    (TENSORS.replace(b"[7,50,9]", b"[7,50,8]"), "offsets of the tensor"),
    (TENSORS.replace(b'"I8"', b'"F4"'), "type F4"),
    (saved(lambda file: np.save(file, np.array([{}]))), "Python objects"),
    (archive("model/data.pkl"), "PyTorch checkpoint"),
    (b"version https://git-lfs.github.com/spec/v1\n", "git lfs pull"),
    (b"a,b\n1,2\n", "is not a .npy"),
    (b"", "empty"),
    (TENSORS + b"\0", "1 bytes after its last tensor"),
    (pickle.dumps({}, 2), "pickle"),
    (b"\x89HDF\r\n", "h5py"),
]


def test_bad_file_is_named_with_the_cause_and_leaves_nothing(pool: Pool, tmp_path: Path) -> None:
    for content, cause in BAD_FILES:
        (tmp_path / "bad").write_bytes(content)
        with pytest.raises(errors.BadArgument, match=f"bad cannot be loaded: .*{cause}"):
            pool.cluster.load(tmp_path / "bad")
        assert "bad" not in pool.cluster
    await_no_regions(pool)


def test_missing_package_is_named(pool: Pool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "a.parquet").write_bytes(PARQUET)
    monkeypatch.delitem(sys.modules, "weft.client.formats.tables", raising=False)
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(errors.BadArgument, match="without pyarrow; install it"):
        pool.cluster.load(tmp_path / "a.parquet")


class Chunked:
    """Has only what `data` needs. Calls `on_read` with the number of each slice."""

    shape, dtype, chunks = GRID.shape, GRID.dtype, (2, 20, 9)

    def __init__(self, on_read: Callable[[int], object] = lambda _: None) -> None:
        self.on_read, self.slices = on_read, []

    def __getitem__(self, index: Any) -> Any:
        self.on_read(len(self.slices))
        self.slices.append(index)
        return GRID[index]


@pytest.mark.parametrize("temporary", [False, True])
def test_data_is_copied_in_whole_chunks_or_not_at_all(pool: Pool, temporary: bool) -> None:
    with pytest.raises(ZeroDivisionError):
        pool.cluster.array("x", data=Chunked(lambda number: 1 / (3 - number)), temporary=temporary)
    await_no_regions(pool)
    x = pool.cluster.array("x", dtype="i8", data=(data := Chunked()), temporary=temporary)
    assert_same(x[...], GRID.astype("i8"))
    assert {(one.start % 2, two.start % 20) for one, two, _ in data.slices} == {(0, 0)}
    assert x.region.info.temporary == temporary


def test_data_of_other_kinds(pool: Pool) -> None:
    x = pool.cluster.array("x", data=dask.array.from_array(GRID, (3, 7, 4)))
    assert_same(pool.cluster.array("y", data=x)[...], GRID)
    for data in ([[1, 2]], 3.5, pd.Series([1, 2], index=[5, 0])):
        assert_same(pool.cluster.array("y", data=data, replace=True)[...], np.asarray(data))
    with pytest.raises(errors.BadArgument, match="shape"):
        pool.cluster.array("z", (3,), data=GRID)


def test_masked_elements_become_nan_or_are_refused(pool: Pool) -> None:
    masked = np.ma.array(np.arange(2000), mask=np.arange(2000) == 1999)
    for data, dtype in ((masked.astype("f4"), None), (masked, "f4"), (dask.array.from_array(masked, 500), "f4")):
        x = pool.cluster.array("x", dtype=dtype, data=data, replace=True)
        assert_same(x[:], masked.astype("f4").filled(np.nan))
    with pytest.raises(errors.BadArgument, match="masked elements, which int64 cannot mark"):
        pool.cluster.array("y", data=masked)
    assert pool.cluster.array("y", data=masked[:3])[:].tolist() == [0, 1, 2]


def test_slices_are_not_narrowed_to_the_declared_dtype(pool: Pool) -> None:
    whole = dask.array.arange(2000, chunks=500)
    quarters = whole.map_blocks(lambda block: block / 4, dtype="i8")
    assert_same(pool.cluster.array("x", data=quarters)[:], np.arange(2000) / 4)
    with pytest.raises(errors.BadArgument, match="slices of int64 and of float64"):
        pool.cluster.array("y", data=dask.array.concatenate([whole, quarters]))


@pytest.mark.filterwarnings("ignore:numpy.ndarray size changed")
def test_packed_netcdf_variable_keeps_its_values(pool: Pool, tmp_path: Path) -> None:
    netcdf = pytest.importorskip("netCDF4", reason="`make test-arrays` installs it")
    with netcdf.Dataset(tmp_path / "a.nc", "w") as file:
        file.createDimension("x", 4)
        cloud = file.createVariable("cloud", "i2", "x")
        cloud.scale_factor = 0.25
        cloud[:3] = [0.25, 0.75, 1.5]
        assert_same(pool.cluster.array("x", data=cloud)[:], np.array([0.25, 0.75, 1.5, np.nan]))


def test_saved_safetensors_have_the_names_of_the_value(pool: Pool, tmp_path: Path) -> None:
    safetensors.numpy.save_file({"a.weight": GRID}, path := tmp_path / "in.safetensors", {"b.weight": "a.weight"})
    state = pool.cluster.load(path, tensors="numpy").open(copy=True)
    state["c.weight"] = state["a.weight"]
    del state["b.weight"]
    pool.cluster.share("state", state)
    pool.cluster.shared_values()["state"].save(path)
    assert_same(safetensors.numpy.load_file(path), state)
    assert_same(pool.cluster.load(path, "again", tensors="numpy").open(), state)


def test_name_appears_only_when_complete_and_is_not_taken_from_another(pool: Pool) -> None:
    def race(number: int) -> None:
        if number == 2:
            assert ("x" in pool.cluster, pool.cluster.arrays()) == (False, {})
            pool.cluster.array("x", data=[1])

    with pytest.raises(errors.RegionExists, match="created meanwhile"):
        pool.cluster.array("x", data=Chunked(race))
    old = pool.cluster.array("x")
    with pytest.raises(errors.RegionExists, match="replace=True"):
        pool.cluster.array("x", data=GRID)
    with pytest.raises(errors.RegionExists, match="not a shared value"):
        pool.cluster.share("x", 1)
    with pytest.raises(ZeroDivisionError):
        pool.cluster.array("x", data=Chunked(lambda number: 1 / (3 - number)), replace=True)
    assert old[:].tolist() == [1]
    pool.cluster.array("plain", 3)
    for name in ("x", "plain"):
        assert_same(pool.cluster.array(name, data=GRID, replace=True)[...], GRID)
    wait_until(lambda: len(pool.cluster.regions()) == 2)
    with pytest.raises(errors.RegionNotFound):
        old[0] = 2


def test_killed_load_leaves_no_name(pool: Pool) -> None:
    script = (
        "import os, weft, weft.client.formats.blocks as blocks\n"
        "blocks.BLOCK_BYTES = 4\n"
        "class Data:\n"
        "    shape, dtype = (9,), 'f4'\n"
        "    def __getitem__(self, index): return os.kill(os.getpid(), 9) if index[0].start else [1]\n"
        "weft.connect().array('x', data=Data())"
    )
    assert pool.crew.start("loader", "-c", script, environment={"WEFT_COORDINATOR": pool.url}).wait(60) == -9
    assert ("x" in pool.cluster, pool.cluster.arrays()) == (False, {})
    await_no_regions(pool)


def test_failed_save_keeps_the_old_file(
    pool: Pool, tmp_path: Path, memory_files: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    x, read = pool.cluster.array("x", data=GRID), weft.Array.read

    def fails_later(self: Any, index: Any, **options: Any) -> Any:
        if index[0].start:
            raise errors.PageUnavailable("lost", region="x", offset=0, node="a", reason="lost")
        return read(self, index, **options)

    for target in (str(tmp_path / "x.npy"), "memory://out/x.npy"):
        x.save(target)
        with monkeypatch.context() as patch, pytest.raises(errors.PageUnavailable):  # noqa: PT012
            patch.setattr(weft.Array, "read", fails_later)
            x.save(target)
        assert_same(pool.cluster.load(target, "again", replace=True)[...], GRID)
    assert (list(tmp_path.iterdir()), memory_files.find("/out")) == ([tmp_path / "x.npy"], ["/out/x.npy"])
    assert_same(np.load(io.BytesIO(saved(lambda file: np.save(file, x)))), GRID)
    with pytest.raises(errors.BadArgument, match="No space left"):
        x.save("/dev/full")


@pytest.mark.parametrize("name", ["bfloat16", "float8_e4m3fn", "float8_e5m2", "float8_e4m3fnuz", "float8_e8m0fnu"])
def test_ml_types_keep_their_type_and_bits(pool: Pool, tmp_path: Path, name: str) -> None:
    content = np.arange(1 << 16, dtype="u2").view(getattr(ml_dtypes, name))[:: 1 if name == "bfloat16" else 2][:4096]
    x = pool.cluster.array("x", content.shape, name)
    x[...] = content
    x.save(tmp_path / "x.npy")
    pool.cluster.share("value", {"all": content, "one": content[9]})
    for found in (
        pool.cluster.array("x")[...],
        np.load(tmp_path / "x.npy"),
        pool.cluster.load(tmp_path / "x.npy", "y")[...],
    ):
        assert_same(found, content)
    assert_same(pool.cluster.shared("value"), {"all": content, "one": content[9]})


@pytest.mark.parametrize("name", ["bfloat16", "float8_e4m3fn", "float8_e5m2", "float32"])
def test_tensors_keep_their_type_and_bits(pool: Pool, tmp_path: Path, name: str) -> None:
    torch = pytest.importorskip("torch", reason="`make test-arrays` installs PyTorch")
    from safetensors.torch import load_file

    tensor = torch.arange(256, dtype=torch.uint8).view(getattr(torch, name)).reshape(8, -1).T
    x, y = pool.cluster.array("x", data=tensor), pool.cluster.array("y", tensor.shape, tensor.dtype)
    y[...] = tensor
    pool.cluster.share("state", {"a": tensor, "tied": tensor})
    pool.cluster.shared_values()["state"].save(path := tmp_path / "state.safetensors")
    with pytest.raises(errors.BadArgument, match="'tied' names the tensor 'a'"):
        pool.cluster.load(path, "loaded")
    loaded = pool.cluster.load(path, "loaded", as_is=True).open(copy=True)
    assert loaded["a"].data_ptr() == loaded["tied"].data_ptr()
    for found in (x.tensor(), y.tensor(), loaded["a"], load_file(path)["a"]):
        assert found.dtype == tensor.dtype
        assert torch.equal(found.view(torch.uint8), tensor.contiguous().view(torch.uint8))


def test_names_are_listed_tested_for_and_deleted(pool: Pool) -> None:
    cluster = pool.cluster
    cluster.array("b", 3), cluster.array("a/loaded", data=GRID), cluster.share("c", {"x": 1}), cluster.region("raw", 1)
    assert ([*cluster.arrays()], [*cluster.shared_values()]) == (["a/loaded", "b"], ["c"])
    assert [name in cluster for name in ("a/loaded", "b", "c", "raw", "a", "<", 3)] == [True] * 3 + [False] * 4
    assert cluster.arrays()["a/loaded"].max() == GRID.max()
    assert all(text in cluster._repr_html_() for text in ("<td>a/loaded</td>", "float32[7, 50, 9]", "shared value"))
    for name in ("a/loaded", "b", "c"):
        cluster.delete(name)
    cluster.delete("b", missing_ok=True)
    with pytest.raises(errors.RegionNotFound, match="no array or shared value 'raw'"):
        cluster.delete("raw")
    assert [region.name for region in cluster.regions()] == ["raw"]
    assert {"load", "arrays", "close"} <= set(dir(cluster))
    assert not {"ask", "caller", "coordinator", "_url"} & set(dir(cluster))


def test_commands_load_and_save(pool: Pool, tmp_path: Path) -> None:
    (tmp_path / "grid.npy").write_bytes(NPY)
    (tmp_path / "table.parquet").write_bytes(PARQUET)
    for name in ("grid.npy", "table.parquet"):
        assert pool.command("load", str(tmp_path / name)).exit_code == 0
        assert pool.command("save", Path(name).stem, str(tmp_path / f"out-{name}")).exit_code == 0
    assert_same(np.load(tmp_path / "out-grid.npy"), GRID)
    assert pq.read_table(tmp_path / "out-table.parquet").to_pylist() == TABLE.to_pylist()
    assert "pass --replace" in pool.command("load", str(tmp_path / "grid.npy")).stderr
    assert "none.npy: No such file" in pool.command("load", str(tmp_path / "none.npy")).stderr
    pool.cluster.array("grid").seal()
    pool.command("region", "save", "grid", str(tmp_path / "raw"))
    pool.command("region", "load", str(tmp_path / "raw"), "again")
    assert_same(pool.cluster.array("again")[...], GRID)


def test_data_may_be_a_dataset_of_vectors(pool: Pool, tmp_path: Path) -> None:
    h5py, expected = (
        pytest.importorskip("h5py", reason="`make test-arrays` installs it"),
        np.arange(6e4).reshape(2, -1, 3),
    )
    with h5py.File(tmp_path / "a.h5", "w") as file:
        vectors = file.create_dataset("vectors", shape=expected.shape[:2], dtype=np.dtype(("f8", 3)))
        vectors[...] = expected
        np.testing.assert_array_equal(pool.cluster.array("x", data=vectors)[...], expected, strict=True)


def test_data_may_be_a_slice_of_a_tensorstore(pool: Pool) -> None:
    tensorstore = pytest.importorskip("tensorstore", reason="`make test-arrays` installs it")
    grid = np.arange(6e4).reshape(20, -1)
    x = pool.cluster.array("x", data=tensorstore.array(grid)[15:5:-1])
    np.testing.assert_array_equal(x[...], grid[15:5:-1], strict=True)


def test_sparse_data_is_refused(pool: Pool) -> None:
    sparse = pytest.importorskip("scipy.sparse", reason="`make test-arrays` installs it")
    with pytest.raises(errors.BadArgument, match=r"sparse.*toarray"):
        pool.cluster.array("x", data=sparse.csr_array(np.eye(3)))


def test_field_named_nnz_does_not_make_data_sparse(pool: Pool) -> None:
    records = np.rec.fromrecords([(1, 2)], names="rows,nnz")
    assert pool.cluster.array("x", data=records)[0]["nnz"] == 2
