"""What the stored form of a shared value keeps, and what it leaves out. `make test-arrays` adds PyTorch."""

import subprocess
import sys
from collections import OrderedDict
from collections.abc import Iterator
from datetime import timedelta, timezone
from fractions import Fraction
from typing import Any
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import polars as pl
import polars.testing
import pyarrow as pa
import pytest

from tests.client.stored_values import loaded, stored

TEXTS = [f"secret text of row number {number:06}" for number in range(3_000)]


def round_trip(value: Any) -> Any:
    return loaded(stored(value))


def arrow_arrays() -> Iterator[Any]:
    """Each layout of Arrow, with one text in each row."""
    offsets, zeros = pa.array(range(len(TEXTS) + 1), pa.int32()), pa.array([0] * len(TEXTS), pa.int8())
    has_views = int(pa.__version__.partition(".")[0]) >= 19
    for texts in (pa.array(TEXTS), *([pa.array(TEXTS, pa.string_view())] if has_views else [])):
        yield texts
        yield pa.ListArray.from_arrays(offsets, texts)
        yield pa.FixedSizeListArray.from_arrays(texts, 1)
        yield pa.MapArray.from_arrays(offsets, offsets[1:], texts)
        yield pa.UnionArray.from_dense(zeros, offsets[:-1], [texts])
        yield pa.UnionArray.from_sparse(zeros, [texts])
        yield pa.RunEndEncodedArray.from_arrays(offsets[1:], texts)
        yield pa.StructArray.from_arrays([pa.DictionaryArray.from_arrays(offsets[:-1], texts)], ["a"])
        if has_views:
            yield pa.ListViewArray.from_arrays(offsets[:-1], pa.array([1] * len(TEXTS), pa.int32()), texts)
            yield pa.json_(texts.type).wrap_array(texts)


@pytest.mark.parametrize("whole", list(arrow_arrays()), ids=lambda array: str(array.type))
def test_arrow_slice_stores_only_its_rows(whole: Any) -> None:
    for part in (whole[:3], whole[1_001:1_004], whole[5:5], pa.chunked_array([whole[2_000:2_002], whole[5:7]]), whole):
        content = stored(part)
        assert content.count(b"secret") == len(part)
        found = loaded(content)
        found.validate(full=True)
        assert (found.type, found.to_pylist()) == (part.type, part.to_pylist())


@pytest.mark.parametrize("dtype", [pl.String, pl.Binary, pl.Categorical])
def test_polars_selection_stores_only_its_rows(dtype: Any) -> None:
    frame = pl.DataFrame({"a": pl.Series([None, "short", *TEXTS]).cast(dtype)})
    for whole in (frame, frame.select(pl.concat_list("a")), frame.select(pl.struct("a"))):
        for part in (whole.head(4), whole[1_000:1_002], whole[[2_900, 0, 5, 1]]):
            content = stored(part)
            assert content.count(b"secret") == 2
            polars.testing.assert_frame_equal(loaded(content), part, categorical_as_str=True)


def test_dictionaries_that_are_types_stay_whole() -> None:
    for array in (pa.array(["a", "b"]).dictionary_encode(), pa.array(pd.Categorical(TEXTS, ordered=True))):
        assert round_trip(array[1:2]).equals(array[1:2])
    enum = pl.Series(TEXTS[5:6], dtype=pl.Enum(TEXTS))
    polars.testing.assert_series_equal(round_trip(enum), enum)


def test_pandas_slice_stores_only_its_labels() -> None:
    index = pd.MultiIndex.from_arrays([TEXTS, [None, *range(len(TEXTS) - 1)]])
    part = pd.DataFrame({"a": range(len(TEXTS))}, index).iloc[[7, 0, 3]]
    assert stored(part).count(b"secret") == 3
    pd.testing.assert_frame_equal(round_trip(part), part)
    pd.testing.assert_frame_equal(round_trip(part).sort_index(), part.sort_index())


def test_view_of_fields_does_not_store_the_others() -> None:
    part = np.array([(1, b"secret", 2.5)] * 3, "i4,S6,f8")[["f0", "f2"]]
    assert b"secret" not in stored(part)
    assert repr(round_trip(part)) == repr(part)


def test_pickled_frame_is_stored_once() -> None:
    frame = pd.DataFrame({"a": TEXTS, "b": pd.arrays.SparseArray([0] * len(TEXTS))})
    content = stored([frame, np.arange(3)], allow_pickle=True)
    assert content.count(b"secret") == len(TEXTS)
    assert loaded(content, allow_pickle=True)[1].tolist() == [0, 1, 2]


def test_numpy_state_is_kept() -> None:
    labelled = np.dtype("u1", metadata={"enum": {"red": 0}})
    record = np.dtype([(("title", "a"), labelled, 2), ("b", "f8")], align=True, metadata={"unit": "m"})
    plain, records, rows = round_trip([np.ones(2, labelled), np.ones(2, record), np.ones(1, (np.record, "i4,i4"))])
    assert plain.dtype.metadata == records.dtype["a"].base.metadata == labelled.metadata
    assert (records.dtype, records.dtype.metadata, records.dtype.isalignedstruct) == (record, {"unit": "m"}, True)
    assert rows[0].f1 == 1
    for text in (np.bytes_(b"a\0"), np.str_("a\0"), np.str_("")):
        assert (type(found := round_trip(text)), len(found), found) == (type(text), len(text), text)


def test_subclass_of_a_numpy_scalar_is_refused() -> None:
    with pytest.raises(TypeError, match=r"type Metres cannot be shared.*allow_pickle"):
        round_trip(type("Metres", (np.float64,), {})(1))


def test_array_that_occurs_twice_is_stored_once_and_tied_while_read_only() -> None:
    zeros = np.zeros(3000)
    content = stored([zeros, zeros[:], zeros[1:]])
    first, tied, shorter = loaded(content)
    assert (np.shares_memory(first, tied), np.shares_memory(first, shorter)) == (True, False)
    assert len(content) < 2.1 * zeros.nbytes
    assert not np.shares_memory(*loaded(bytearray(content))[:2])


def test_attributes_are_kept_or_refused() -> None:
    value: Any = OrderedDict(a=1)
    value.version = {"layer": 2}
    assert vars(round_trip(value)) == {"version": {"layer": 2}}
    value.other = Fraction(1)
    for refused in (value, np.zeros(1, np.dtype("f8", metadata={"scale": Fraction(1)}))):
        with pytest.raises(TypeError, match=r"type Fraction cannot be shared.*allow_pickle"):
            round_trip(refused)
    assert vars(loaded(stored(value, allow_pickle=True), allow_pickle=True)) == vars(value)


def test_pandas_state_is_kept() -> None:
    frame = pd.DataFrame({"a": [1, 2]}, pd.MultiIndex([["x", "y"]], [[0, 1]], sortorder=0))
    for value in (frame, frame["a"]):
        assert round_trip(value).flags.allows_duplicate_labels
        assert not round_trip(value.set_flags(allows_duplicate_labels=False)).flags.allows_duplicate_labels
    assert round_trip(frame).index.sortorder == 0
    for zone in (ZoneInfo("Europe/Berlin"), "dateutil/Europe/Berlin", timezone(timedelta(seconds=3_601), "odd"), None):
        times = pd.date_range("2020-03-28", periods=3, tz=zone)
        assert repr(round_trip([times, times[0]])) == repr([times, times[0]])
    assert round_trip(pd.Timestamp("1500-01-01")) == pd.Timestamp("1500-01-01")
    for dtype in ("string[python]", "string[pyarrow]", "str"):
        texts = pd.Series(["a", None], dtype=dtype)
        pd.testing.assert_series_equal(round_trip(texts), texts)


def test_polars_sorted_flags_are_kept() -> None:
    frame = pl.DataFrame(
        {"up": pl.Series([1, 2]).sort(), "down": pl.Series([1, 2]).sort(descending=True), "no": [1, 2]}
    )
    found, series = round_trip((frame, frame["down"]))
    assert (found.flags, series.flags) == (frame.flags, frame["down"].flags)


def test_tensor_state_is_kept() -> None:
    torch = pytest.importorskip("torch")
    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.Linear(2, 2), torch.nn.BatchNorm1d(2))
    model[1].weight = model[0].weight
    found = round_trip(model.state_dict())
    assert found._metadata == model.state_dict()._metadata
    assert found["0.weight"].data_ptr() == found["1.weight"].data_ptr() != found["0.bias"].data_ptr()
    part = torch.arange(100_000.0)[5:8]
    part.scale = 0.5
    assert len(stored(part)) < 1_000
    assert round_trip(part).scale == 0.5


def test_pandas_needs_no_pyarrow() -> None:
    program = """
import sys
class Missing:
    def find_spec(name, *_):
        if name == "pyarrow":
            raise ModuleNotFoundError(name=name)
sys.meta_path.insert(0, Missing)
import pandas as pd
from tests.client.stored_values import loaded, stored
frame = pd.DataFrame({
    "text": ["a", None], "string": pd.array(["a", None], "string"), "category": pd.Categorical(["a", "b"]),
    "zoned": pd.date_range("2020", periods=2, tz="Asia/Tokyo"), "period": pd.period_range("2020", periods=2, freq="M"),
    "interval": pd.interval_range(0, 2),
})
pd.testing.assert_frame_equal(loaded(stored(frame)), frame)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr


def test_extreme_values_are_stored_or_refused_clearly() -> None:
    assert round_trip(-(7**20_000)) == -(7**20_000)
    if hasattr(pl, "Int128"):
        with pytest.raises(TypeError, match=r"Int128.*allow_pickle"):
            stored(pl.Series([1], dtype=pl.Int128))
    cycle: list[Any] = [np.arange(3)]
    cycle.append({"a": cycle})
    with pytest.raises(TypeError, match=r"contains itself cannot be shared.*allow_pickle"):
        stored(cycle)
    found = loaded(stored(cycle, allow_pickle=True), allow_pickle=True)
    assert found[1]["a"] is found
    deep: list[Any] = []
    for _ in range(sys.getrecursionlimit()):
        deep = [deep]
    with pytest.raises(ValueError, match="nested too deeply"):
        stored(deep)


def test_containers_of_0_5_with_a_node_for_each_item_are_read() -> None:
    content = (
        b"WEFTVAL1c\0\0\0\0\0\0\0\x93\xa4dict\x92\x92\xa5plain\xa1a\x92\xa5plain\xa1b\x92\x92\xa4list\x94\x92\xa5plain"
        b"\x01\x92\xa5plain\xcb@\x04\0\0\0\0\0\0\x92\xa5plain\xc0\x92\xa5plain\xa1x\x93\xa4dict\x91\x92\xa5plain\xa1c"
        b"\x91\x92\xa5plain\xc3"
    )
    assert loaded(content.ljust(128, b"\0")) == {"a": [1, 2.5, None, "x"], "b": {"c": True}}


def test_plain_items_get_no_node_of_their_own() -> None:
    assert stored(list(range(1_000))).count(b"plain") == stored(dict.fromkeys(TEXTS, 0.5)).count(b"plain") == 1


@pytest.mark.parametrize(
    "item", [None, True, 1.0, -0.0, "ü", 2**64 - 1, 2**64, -(2**63), -(2**63) - 1, "\udcff", np.float64(1), (1,), b"x"]
)
def test_items_of_lists_and_dicts_keep_their_types(item: Any) -> None:
    for value in ([2, item], {item: 2}, {2: item}):
        assert repr(round_trip(value)) == repr(value)
