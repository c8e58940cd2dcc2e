"""zarr and xarray read what Weft saves, and Weft loads what they write."""

import shutil
import sys
import tracemalloc
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import fsspec
import numpy as np
import pytest
import xarray as xr
import zarr

import weft
from tests.process.conftest import Pool
from weft.client.formats import blocks, sliceable, zarr_folders, zarr_saving
from weft.errors import ArrayTooLarge, BadArgument

pytestmark = [
    pytest.mark.process,
    pytest.mark.filterwarnings("ignore:Consolidated metadata is currently not part"),
    pytest.mark.filterwarnings("ignore::zarr.errors.UnstableSpecificationWarning"),
]
both_formats = pytest.mark.parametrize("zarr_format", [2, 3])
GRID = np.arange(7 * 50, dtype="f4").reshape(7, 50)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 800)
    monkeypatch.setattr(zarr_saving, "_CHUNK_BYTES", 400)


@pytest.fixture(params=["local", "url"])
def folder(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    yield str(tmp_path) if request.param == "local" else f"memory://{tmp_path}"
    if (memory := fsspec.filesystem("memory")).exists(str(tmp_path)):
        memory.rm(str(tmp_path), recursive=True)


def content(folder: str) -> dict[str, bytes]:
    return dict(fsspec.get_mapper(folder))


@both_formats
def test_round_trip_keeps_elements_and_attributes(pool: Pool, folder: str, zarr_format: int) -> None:
    records = np.array([(1, 2.5)], [("a", "i2"), ("b", "f8")])
    others = np.array(7), np.zeros((0, 3)), GRID.astype(">i4"), np.array(["é", ""]), np.array([0, 5], "M8[s]"), records
    for data in (GRID, *others):
        x = pool.cluster.array("x", data=data, replace=True)
        x.attrs.update(unit="K", top=np.inf)
        x.save(f"{folder}/a.zarr", zarr_format=zarr_format)
        stored, loaded = zarr.open_array(f"{folder}/a.zarr"), pool.cluster.load(f"{folder}/a.zarr", replace=True)
        assert (stored.metadata.zarr_format, loaded.name) == (zarr_format, "a")
        for found in (stored, loaded):
            assert found.attrs.asdict() == {"unit": "K", "top": np.inf}
            assert np.can_cast(found.dtype, data.dtype, "equiv")
            assert np.array_equal(found[...], data)
    assert len(content(folder)) == {2: 3, 3: 2}[zarr_format]


@both_formats
def test_xarray_reads_members_and_their_replacements(pool: Pool, folder: str, zarr_format: int) -> None:
    store = f"{folder}/data.zarr"
    pool.cluster.array("old", 3).save(f"{store}/t", zarr_format=zarr_format)
    pool.cluster.array("counts", 4, "i4").save(f"{store}/counts")
    pool.cluster.array("one", ()).save(f"{store}/inner/one")
    wanted = xr.DataArray(GRID, dims=("y", "x"), attrs={"unit": "K"})
    pool.cluster.array("t", data=wanted).save(f"{store}/t")
    found = xr.open_zarr(store, consolidated=True, chunks=None)
    assert sorted(found) == ["counts", "t"]
    xr.testing.assert_identical(found["t"], wanted.rename("t"))
    np.testing.assert_array_equal(found["counts"].values, np.zeros(4, "i4"), strict=True)
    assert xr.open_zarr(store, group="inner", chunks=None)["one"] == 0
    assert pool.cluster.load(f"{store}/counts", "again").attrs == {}
    with pytest.raises(BadArgument, match=r"several arrays \(counts, inner/one, t\)"):
        pool.cluster.load(store)
    with pytest.raises(BadArgument, match=f"has format {zarr_format}"):
        pool.cluster.array("old").save(f"{store}/other", zarr_format=5 - zarr_format)


@both_formats
@pytest.mark.parametrize("saved_format", [2, 3])
@pytest.mark.parametrize("encoding", [{"dtype": "i2", "scale_factor": 0.5, "_FillValue": -1}, {"_FillValue": -9.0}, {}])
def test_variable_of_xarray_means_the_same_after_a_round_trip(
    pool: Pool, tmp_path: Path, zarr_format: int, saved_format: int, encoding: dict[str, Any]
) -> None:
    coordinates = {"time": [1, 2, 3], "height": ("time", [4, 5, 6])}
    wanted = xr.DataArray([0, 1.5, np.nan], coordinates, "time", "t", {"unit": "K"})
    wanted.to_dataset().to_zarr(tmp_path / "in.zarr", zarr_format=zarr_format, encoding={"t": encoding})
    x = pool.cluster.load(tmp_path / "in.zarr")
    np.testing.assert_array_equal(x[:], zarr.open_array(tmp_path / "in.zarr/t")[:], strict=True)
    np.testing.assert_equal(x.attrs["_FillValue"], encoding.get("_FillValue", np.nan))
    x.save(tmp_path / "out.zarr/t", zarr_format=saved_format)
    found = xr.open_zarr(tmp_path / "out.zarr", chunks=None)["t"]
    xr.testing.assert_identical(found, wanted.drop_vars(coordinates))


@both_formats
@pytest.mark.parametrize(("dtype", "mark"), [("f4", np.array([2], "f4")), ("i2", np.array([2], "i2")), ("c8", 2)])
def test_xarray_masks_the_fill_value_in_any_form(
    pool: Pool, tmp_path: Path, zarr_format: int, dtype: str, mark: Any
) -> None:
    x = pool.cluster.array("x", data=np.arange(3).astype(dtype))
    x.attrs.update(_FillValue=mark, _ARRAY_DIMENSIONS=["a"])
    x.save(tmp_path / "a.zarr/t", zarr_format=zarr_format)
    pool.cluster.load(tmp_path / "a.zarr").save(tmp_path / "b.zarr/t", zarr_format=5 - zarr_format)
    for name in ("a.zarr", "b.zarr"):
        np.testing.assert_array_equal(xr.open_zarr(tmp_path / name, chunks=None)["t"], [0, 1, np.nan])


@pytest.mark.parametrize(
    ("dtype", "mark"), [("i4", np.nan), ("f4", "none"), ("f4", 10**400)], ids=["nan", "str", "big"]
)
def test_fill_value_that_xarray_cannot_decode_is_left_out(pool: Pool, tmp_path: Path, dtype: str, mark: Any) -> None:
    x = pool.cluster.array("x", 2, dtype)
    x.attrs["_FillValue"] = mark
    with pytest.warns(UserWarning, match="'_FillValue' is left out"):
        x.save(tmp_path / "a.zarr/t")
    assert xr.open_zarr(tmp_path / "a.zarr", chunks=None)["t"].values.tolist() == [0, 0]


@both_formats
def test_save_is_undone_if_a_group_cannot_be_consolidated(pool: Pool, folder: str, zarr_format: int) -> None:
    store, old = f"{folder}/data.zarr", pool.cluster.array("old", data=GRID)
    for name in ("inner/t", "other"):
        old.save(f"{store}/{name}", zarr_format=zarr_format)
    zarr.consolidate_metadata(f"{store}/inner")
    files, metadata = fsspec.get_mapper(store), {2: "other/.zarray", 3: "other/zarr.json"}[zarr_format]
    files[metadata] = files[metadata].replace(b'"zstd"', b'"unknown"').replace(b'"blosc"', b'"unknown"')
    names = set(files)
    for name in ("inner/t", "inner/new"):
        with pytest.raises(BadArgument, match=r"consolidated metadata of .*data\.zarr cannot be renewed.*unknown"):
            pool.cluster.array("x", 5).save(f"{store}/{name}")
    assert set(files) == names
    assert list(zarr.open_group(f"{store}/inner")) == ["t"]
    for found in (zarr.open_group(store)["inner/t"], zarr.open_group(f"{store}/inner")["t"]):
        np.testing.assert_array_equal(found, GRID)


def test_save_through_a_link_renews_the_group_of_its_target(pool: Pool, tmp_path: Path) -> None:
    pool.cluster.array("old", 3).save(tmp_path / "data.zarr/t")
    (tmp_path / "latest.zarr").symlink_to("data.zarr/t")
    pool.cluster.array("x", data=GRID).save(tmp_path / "latest.zarr")
    np.testing.assert_array_equal(xr.open_zarr(tmp_path / "data.zarr", chunks=None)["t"], GRID)


def test_unusable_paths_are_refused_with_their_cause(pool: Pool, tmp_path: Path) -> None:
    x = pool.cluster.array("x", 3)
    for name in ("zarr.json", ".zattrs/t", "a\\b"):
        with pytest.raises(BadArgument, match="cannot have the name"):
            x.save(tmp_path / "data.zarr" / name)
    with pytest.raises(BadArgument, match=r"there is no folder .*absent; create it"):
        x.save(tmp_path / "absent/a.zarr")
    assert not list(tmp_path.iterdir())
    x.save(tmp_path / "a.zarr")
    with pytest.raises(BadArgument, match="load its folder"):
        pool.cluster.load(tmp_path / "a.zarr/zarr.json")
    archive = shutil.make_archive(str(tmp_path / "a"), "zip", tmp_path / "a.zarr")
    with pytest.raises(BadArgument, match="zip://::ARCHIVE"):
        pool.cluster.load(archive)
    assert pool.cluster.load(f"zip://::{archive}", "unzipped").shape == (3,)


@pytest.mark.parametrize("step", ["reading", "moving"])
def test_failed_save_keeps_the_old_array(pool: Pool, folder: str, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    pool.cluster.array("old", data=GRID).save(f"{folder}/data.zarr/t")
    before, x, move = content(folder), pool.cluster.array("x", 500), zarr_folders._move

    def fail(*given: Any) -> None:
        if step == "moving" and given[0].name == "old":
            return move(*given)
        raise OSError("no space")

    monkeypatch.setattr(*((zarr_folders, "_move") if step == "moving" else (weft.Array, "_read_into")), fail)
    with pytest.raises(BadArgument, match="no space"):
        x.save(f"{folder}/data.zarr/t")
    assert content(folder) == before


def test_save_deletes_nothing_but_an_array(pool: Pool, folder: str) -> None:
    x = pool.cluster.array("x", 3)
    for name in ("group.zarr/t", "noted.zarr"):
        x.save(f"{folder}/{name}")
    fsspec.get_mapper(folder).update({"file.zarr": b"1", "plain.zarr/0": b"1", "noted.zarr/notes.txt": b"1"})
    before = content(folder)
    causes = {"file": "is a file", "plain": "has 0", "noted": "has notes.txt", "group": "is a zarr group"}
    for name, cause in causes.items():
        with pytest.raises(BadArgument, match=cause):
            x.save(f"{folder}/{name}.zarr")
    with pytest.raises(BadArgument, match="can have no members"):
        x.save(f"{folder}/group.zarr/t/below")
    assert content(folder) == before


@both_formats
@pytest.mark.parametrize("dtype", ["bfloat16", "longdouble", [("a", "f4", 3)]], ids=str)
def test_dtype_that_zarr_lacks_is_refused(pool: Pool, tmp_path: Path, zarr_format: int, dtype: Any) -> None:
    with pytest.raises(BadArgument, match=r"has no dtype.*\.npy"):
        pool.cluster.array("x", 3, dtype).save(tmp_path / "data.zarr/x", zarr_format=zarr_format)
    assert not list(tmp_path.iterdir())


def test_records_with_times_are_refused_in_format_2(pool: Pool, tmp_path: Path) -> None:
    with pytest.raises(BadArgument, match=r"format 2 has no dtype.*\.npy"):
        pool.cluster.array("x", 3, [("time", "M8[s]")]).save(tmp_path / "a.zarr", zarr_format=2)


def test_damaged_store_is_refused(pool: Pool, tmp_path: Path) -> None:
    zarr.create_array(store := tmp_path / "a.zarr", data=GRID, chunks=(2, 50))
    for name, damage in (("c/3/0", b"junk"), ("zarr.json", b'{"node_type": "array"}'), ("zarr.json", b"[")):
        (store / name).write_bytes(damage)
        with pytest.raises(BadArgument, match="cannot be loaded"):
            pool.cluster.load(store)
    assert "a" not in pool.cluster


def test_missing_library_names_the_extra(pool: Pool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "zarr", None)
    with pytest.raises(BadArgument, match=r"weft-memory\[zarr\]"):
        pool.cluster.array("x", 3).save(tmp_path / "a.zarr")


def test_memory_is_bounded(pool: Pool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocks, "BLOCK_BYTES", 1 << 20)
    monkeypatch.setattr(zarr_saving, "_CHUNK_BYTES", 1 << 19)
    x = pool.cluster.array("x", 24 << 20, "u1", replicas=1)
    tracemalloc.start()
    try:
        x.save(tmp_path / "a.zarr")
        pool.cluster.load(tmp_path / "a.zarr", replicas=1)
        assert tracemalloc.get_traced_memory()[1] < x.nbytes // 2
    finally:
        tracemalloc.stop()


def test_sparse_store_beyond_the_pool_is_refused_in_bounded_memory(pool: Pool, tmp_path: Path) -> None:
    zarr.create_array(tmp_path / "a.zarr", shape=(10**8,), dtype="f8", chunks=(100,))
    tracemalloc.start()
    try:
        with pytest.raises(ArrayTooLarge):
            pool.cluster.load(tmp_path / "a.zarr")
        assert tracemalloc.get_traced_memory()[1] < 16 << 20
    finally:
        tracemalloc.stop()


def test_block_has_a_bounded_number_of_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sliceable, "_CHUNKS_MAX", 4)
    source = sliceable.sliceable_source(zarr.create_array({}, data=np.arange(20), chunks=(2,)))
    assert [len(block) for _, block in source.blocks()] == [8, 8, 4]


def test_command_line_saves_and_loads(pool: Pool, tmp_path: Path) -> None:
    pool.cluster.array("x", data=GRID).attrs["unit"] = "K"
    assert pool.command("save", "x", str(tmp_path / "plain"), "--zarr-format", "2").exit_code == 0
    assert (tmp_path / "plain/.zarray").exists()
    assert pool.command("load", str(tmp_path / "plain")).exit_code == 0
    assert pool.cluster.array("plain").attrs == {"unit": "K"}
