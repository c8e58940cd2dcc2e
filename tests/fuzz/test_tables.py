"""Inputs of the kinds that fuzzing the module `tables` has found."""

from pathlib import Path

import msgspec
import pytest

from tests.fuzz.loaders import manifest_parser, parts_parser
from weft.model.errors import BadArgument

pd, pl, pa = map(pytest.importorskip, ("pandas", "polars", "pyarrow"))


@pytest.mark.parametrize(
    ("value", "old", "new"),
    [
        (pl.DataFrame({"a": [1, 2]}).sort("a"), ["plain", {"a": False}], ["plain", {"b": False}]),
        (pd.DataFrame({0: [1, 2]}), ["pandas.RangeIndex", 0, 2], ["pandas.RangeIndex", 0, 3]),
    ],
    ids=["missing column", "longer index"],
)
def test_contradictory_manifest_is_refused(value: object, old: list[object], new: list[object]) -> None:
    parser = manifest_parser("", value)
    changed = parser.seeds[0].replace(*(msgspec.msgpack.encode(items)[1:] for items in (old, new)))
    with pytest.raises(BadArgument, match="share it again"):
        parser.parse(changed)


@pytest.mark.parametrize("part", [[0, 0], [0, 20]])
def test_truncated_arrow_stream_is_refused(part: list[int]) -> None:
    with pytest.raises(BadArgument, match="share it again"):
        manifest_parser("", pa.array([1])).parse(msgspec.msgpack.encode(["pyarrow.Array", part]))


@pytest.mark.parametrize("metadata", [b"[1]", b'{"columns":[1]}', b'{"columns":[{}]}', b"[" * 100_000], ids=range(4))
def test_invalid_pandas_metadata_is_refused(metadata: bytes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    from tests.fuzz.tables import read_with_pandas_metadata

    monkeypatch.chdir(tmp_path)
    with pytest.raises(BadArgument, match="pandas metadata of a part is invalid"):
        read_with_pandas_metadata(metadata)


def test_panic_of_polars_is_a_refusal() -> None:
    parser = parts_parser("", pl.DataFrame({"a": [{"name": 1}]}))
    with pytest.raises(BadArgument, match=r"PanicException.*share it again"):
        parser.parse(parser.seeds[0].replace(b"name", b"\xffame"))


def test_polars_gets_no_index_beyond_its_dictionary() -> None:
    parser = parts_parser("", pl.Series("a", ["y"] * 64, pl.Enum(["x", "y"])))
    with pytest.raises(BadArgument, match=r"ArrowInvalid.*out of bounds.*share it again"):
        parser.parse(parser.seeds[0].replace(b"\1" * 64, b"\x7f" * 64))
