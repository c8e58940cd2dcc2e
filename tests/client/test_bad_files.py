"""`load` and `share` refuse absurd input at once, with one short message."""

import gzip
import json
import os
import zipfile
from pathlib import Path

import msgspec
import pytest

from tests.fuzz.loaders import COMPRESSIONS, load_without_pool, npz_with, read_outline, with_length
from weft.client.formats import location
from weft.client.formats.location import Location
from weft.client.sharing import element_count
from weft.client.sharing.stored_form import Packer
from weft.client.sharing.values import node_of, root_of
from weft.model.errors import BadArgument


def tensors(shape: list[int]) -> bytes:
    return with_length(json.dumps({"a": {"dtype": "U8", "shape": shape, "data_offsets": [0, 0]}}).encode(), 8)


def npy(shape: bytes) -> bytes:
    return b"\x93NUMPY\x02\x00" + with_length(b"{'descr': '<f4', 'fortran_order': False, 'shape': (%s,)}" % shape, 4)


FILES = {
    "JSON is nested too deeply": with_length(b'{"a":' + b"[" * 100_000 + b"]" * 100_000 + b"}", 8),
    "100,000 axes, and at most 64": tensors([2**60] * 100_000),
    "impossibly large length": tensors([2**62, 2**62, 0]),
    "its .npy header is invalid": npy(b"1+" * 30_000 + b"1"),
    "characters omitted": npy(b"'%s'" % (b"a" * 60_000)),
}


@pytest.mark.parametrize("cause", FILES)
def test_absurd_header_is_refused(tmp_path: Path, cause: str) -> None:
    (tmp_path / "a").write_bytes(FILES[cause])
    with pytest.raises(BadArgument, match=cause) as refusal:
        load_without_pool(Location(str(tmp_path / "a")))
    assert len(str(refusal.value)) < 500


def test_named_pipe_is_refused_without_waiting(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "a.npy")
    with pytest.raises(OSError, match="not a regular file"):
        load_without_pool(Location(str(tmp_path / "a.npy")))


def test_log_is_limited_after_decompression(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(location, "METADATA_BYTES_MAX", 1 << 20)
    (tmp_path / "a.parquet").touch()
    (tmp_path / "metadata").mkdir()
    (tmp_path / "metadata/v1.gz.metadata.json").write_bytes(gzip.compress(b" " * (2 << 20)))
    with pytest.raises(BadArgument, match=r"v1\.gz\.metadata\.json is too large.* 1\.0 MiB"):
        load_without_pool(Location(str(tmp_path)))


def test_links_to_folders_are_followed_except_in_circles(tmp_path: Path) -> None:
    for name, other in ("ab", "ba"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "file").touch()
        (tmp_path / name / "self").symlink_to(".")
        (tmp_path / name / "other").symlink_to(f"../{other}")
    assert list(Location(str(tmp_path / "a")).files()) == ["file", "other/file"]


def test_value_that_doubles_at_each_level_is_refused() -> None:
    value: object = 0
    for _ in range(40):
        value = [value, value]
    with pytest.raises(BadArgument, match="more than 100,000,000 elements"):
        root_of({"a": value}, Packer(node_of, allow_pickle=True))


def test_repetitions_count_as_elements(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(element_count, "ELEMENTS_MAX", 12)
    root_of([(1, 2, 3)] * 3, Packer(node_of, allow_pickle=False))
    with pytest.raises(BadArgument, match="more than 12 elements"):
        root_of([(1, 2, 3)] * 3 + [None], Packer(node_of, allow_pickle=False))


def test_empty_tensor_with_a_huge_axis_has_no_blocks(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(tensors([2**63 - 1, 0]))
    load_without_pool(Location(str(tmp_path / "a")))


@pytest.mark.parametrize("compression", [zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA, zipfile.ZIP_ZSTANDARD])
def test_compression_that_numpy_does_not_write_is_refused(tmp_path: Path, compression: int) -> None:
    (tmp_path / "a.npz").write_bytes(npz_with(compression))
    with pytest.raises(BadArgument, match=r"compression other than deflate.*; extract it"):
        load_without_pool(Location(str(tmp_path / "a.npz")))


@pytest.mark.parametrize("compression", COMPRESSIONS)
def test_damaged_compressed_member_is_refused(tmp_path: Path, compression: int) -> None:
    content, path = bytearray(npz_with(compression)), tmp_path / "a.npz"
    path.write_bytes(content)
    load_without_pool(Location(str(path)))
    start = content.index(b"a.npy") + len(b"a.npy")
    content[start : start + 8] = b"\xff" * 8
    path.write_bytes(content)
    with pytest.raises(BadArgument, match=r"a\.npz cannot be loaded: it is damaged .*; copy it again"):
        load_without_pool(Location(str(path)))


@pytest.mark.parametrize(
    ("shape", "part"),
    [([-2], [0, 8]), ([0.5], [0, 8]), ([3], [0, 8]), ([2], [-64, 8]), ([2], [1 << 40, 8]), ([1 << 50, "a"], [0, 8])],
    ids=["negative", "fraction", "longer than its part", "before the parts", "after the parts", "text"],
)
def test_tensor_that_contradicts_its_part_is_not_saved(shape: list[float], part: list[int]) -> None:
    read_outline(msgspec.msgpack.encode(["torch.Tensor", "float32", [2], [0, 8]]))
    with pytest.raises(BadArgument, match="share it again"):
        read_outline(msgspec.msgpack.encode(["torch.Tensor", "float32", shape, part]))


def test_announced_length_of_a_manifest_is_not_allocated() -> None:
    with pytest.raises(BadArgument, match="longer than its region"):
        read_outline(b"", length=1 << 62)


@pytest.mark.parametrize("url", ["zip://a.npy::file://{}", "tar://a.npy::file://{}", "reference://a", "dir://a"])
def test_url_that_its_file_system_refuses_is_a_bad_argument(tmp_path: Path, url: str) -> None:
    (tmp_path / "a").write_text("no archive")
    with pytest.raises(BadArgument, match="this URL"):
        Location.of(url.format(tmp_path / "a"))
