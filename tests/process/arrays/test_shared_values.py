"""`share` and `shared`, with the real libraries. `make test-arrays` adds PyTorch."""

import gc
import threading
from collections import OrderedDict, namedtuple
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from decimal import Decimal
from fractions import Fraction
from typing import Any
from unittest.mock import Mock

import numpy as np
import pandas as pd
import polars as pl
import polars.testing
import pyarrow as pa
import pyarrow.compute
import pytest
from msgspec import structs

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB, Pool
from weft import errors
from weft.client.arrays import staging
from weft.client.regions.holder_lock import HolderLock, all_abandoned, region_key
from weft.client.regions.temporary_regions import end_abandoned
from weft.model.errors import ArrayTooLarge

pytestmark = pytest.mark.process

LARGE = np.arange(MIB // 2)
"""A value with this in it is mapped, not copied."""


@pytest.fixture(autouse=True)
def over_tcp(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEFT_TRANSPORT", "tcp")


def round_trip(pool: Pool, value: Any) -> Any:
    pool.cluster.share("v", (value, LARGE))
    return pool.cluster.shared("v")[0]


def pandas_frame() -> pd.DataFrame:
    frame = pd.DataFrame(
        {
            "float": [1.5, np.nan, 3],
            7: np.arange(3, dtype="u1"),
            "text": ["a", None, "ü"],
            "string": pd.array(["a", None, "c"], "string"),
            "objects": pd.Series(["a", None, np.nan], dtype=object),
            "mixed": pd.Series([1, [2, (3,)], {"d": date(2020, 1, 2), "m": Decimal("1.10")}], dtype=object),
            "category": pd.Categorical(["b", None, "a"], ["b", "a", "unused"], ordered=True),
            "nullable": pd.array([1, None, 2**62], "Int64"),
            "flag": pd.array([True, None, False], "boolean"),
            "time": pd.to_datetime(["2020-01-01", None, "2021-06-01"]),
            "zoned": pd.date_range("2020-03-28", periods=3, tz="Europe/Berlin"),
            "period": pd.period_range("2020-01", periods=3, freq="M"),
            "interval": pd.interval_range(0, 3),
            "arrow": pd.array([[1], None, []], pd.ArrowDtype(pa.list_(pa.int8()))),
        }
    )
    frame.attrs["source"] = "test"
    return frame


def test_python_and_numpy_values_come_back_as_they_were(pool: Pool) -> None:
    plain = {
        "a": [1, 2.5, None, True, "ü\udcff", b"\0" * 5_000],
        (1, 2): (2**80, -1j, ()),
        3: OrderedDict(b=date(2020, 1, 1)),
    }
    assert repr(round_trip(pool, plain)) == repr(plain)
    arrays = [
        *(np.arange(24).reshape(2, 3, 4).T[::-1], np.zeros((0, 3), "f2"), np.array(5), np.float32(1.5)),
        *(np.array(["2020-01-01"], "M8[D]"), np.array([(1, "x")], [("a", ">i4"), ("b", "U3")]), np.str_("s")),
    ]
    assert repr(round_trip(pool, arrays)) == repr(arrays)


def test_pandas_values_come_back_as_they_were(pool: Pool) -> None:
    frame = pandas_frame()
    frames = [
        *(frame, frame.iloc[::-2], frame.iloc[:0], frame[[]], frame[["float", "float"]]),
        *(frame.set_index(name) for name in ("text", "objects", "category", "zoned", "period", ["text", 7])),
        pd.DataFrame(
            np.eye(3), pd.date_range("2020", periods=3, name="day"), pd.MultiIndex.from_product([["a"], [1, 2, 3]])
        ),
    ]
    found_frames, row, labels = round_trip(pool, (frames, frames[-1].iloc[1], frame.columns))
    for found, expected in zip(found_frames, frames, strict=True):
        pd.testing.assert_frame_equal(found, expected, check_index_type=True, check_column_type=True, check_exact=True)
        assert found.attrs == expected.attrs
    assert repr(found_frames[0]["objects"].tolist()) == "['a', None, nan]"
    pd.testing.assert_series_equal(row, frames[-1].iloc[1])
    pd.testing.assert_index_equal(labels, frame.columns)


def test_arrow_and_polars_values_come_back_as_they_were(pool: Pool) -> None:
    table = pa.table(
        {
            "chunked": pa.chunked_array([[1, None], [3]]),
            "words": pa.chunked_array([pa.array(part).dictionary_encode() for part in (["a"], ["b", None])]),
            "nested": [{"a": [1]}, None, {"a": []}],
        },
        metadata={"source": "test"},
    )
    values = [table, table.slice(1), table.slice(0, 0), table.to_batches()[0], table["chunked"], pa.array(["x", None])]
    for found, expected in zip(round_trip(pool, values), values, strict=True):
        assert (type(found), found.to_pylist()) == (type(expected), expected.to_pylist())
    assert round_trip(pool, table).schema.equals(table.schema, check_metadata=True)
    frame = pl.DataFrame(
        {
            "text": ["a", None, "long enough not to be inlined"],
            "enum": pl.Series(["b", "a", None], dtype=pl.Enum(["b", "a"])),
            "category": pl.Series(["b", "a", None], dtype=pl.Categorical),
            "nested": [[{"a": 1.5}], [], None],
            "day": [date(2020, 1, 1), None, date(2021, 1, 1)],
        }
    )
    found, series = round_trip(pool, (frame, frame["enum"]))
    polars.testing.assert_frame_equal(found, frame)
    polars.testing.assert_series_equal(series, frame["enum"])


def test_tensors_come_back_and_may_be_changed_privately(pool: Pool) -> None:
    torch = pytest.importorskip("torch")
    tensors = [
        torch.arange(6.0).reshape(2, 3).T.bfloat16(),
        torch.tensor(True),
        torch.empty(0, 2),
        torch.tensor([1j]).conj(),
    ]
    model = torch.nn.Linear(3, 2)
    found, state = round_trip(pool, (tensors, model.state_dict()))
    torch.testing.assert_close(found, tensors, rtol=0, atol=0)
    torch.testing.assert_close(state, model.state_dict(), rtol=0, atol=0)
    found[0] += 1
    torch.testing.assert_close(pool.cluster.shared("v")[0][0][0], tensors[0])


@pytest.mark.parametrize("make", [pa.table, pd.DataFrame, pl.DataFrame, dict])
def test_only_the_touched_column_is_fetched(pool: Pool, make: Any) -> None:
    pool.cluster.share("v", make({f"c{number}": LARGE + number for number in range(20)}))
    column = pool.cluster.shared("v")["c7"]
    assert np.asarray(column).sum() == (LARGE + 7).sum()
    [attachment] = pool.cluster.attachments
    assert attachment.stats().resident_bytes < 4 * LARGE.nbytes


def test_value_is_read_only_unless_copied(pool: Pool) -> None:
    for value in (LARGE, LARGE[:3]):
        pool.cluster.share("v", value)
        with pytest.raises(ValueError, match="read-only"):
            pool.cluster.shared("v")[0] = 1
        pool.cluster.shared("v", copy=True)[0] = 1
        assert pool.cluster.shared("v")[0] == 0
    assert "v int64[3]" in pool.command("status").stdout


def test_reader_keeps_a_replaced_value_and_then_it_is_deleted(pool: Pool) -> None:
    pool.cluster.share("v", LARGE)
    old = pool.cluster.shared("v")
    pool.cluster.share("v", -LARGE)
    assert np.array_equal(pool.cluster.shared("v"), -LARGE)
    assert np.array_equal(old, LARGE)
    del old
    gc.collect()
    wait_until(lambda: len(pool.cluster.regions()) == 1)
    pool.cluster.region("v").delete()
    with pytest.raises(errors.RegionNotFound, match="no value is shared as 'v'"):
        pool.cluster.shared("v")


def test_readers_see_whole_values_while_they_are_replaced(pool: Pool) -> None:
    done = threading.Event()

    def read() -> set[int]:
        seen = set()
        while not done.is_set():
            number, array = pool.cluster.shared("v")
            assert (array == number).all()
            seen.add(number)
        return seen

    def write(numbers: range) -> None:
        for number in numbers:
            pool.cluster.share("v", (number, np.full(MIB // (4 if number % 3 else 64), number)))

    write(range(1))
    with ThreadPoolExecutor() as threads:
        readers = [threads.submit(read) for _ in range(2)]
        try:
            list(threads.map(write, (range(1, 8), range(8, 15))))
        finally:
            done.set()
        assert len(set.union(*(reader.result() for reader in readers))) > 1
    gc.collect()
    wait_until(lambda: len(pool.cluster.regions()) == 1)


def test_killed_share_leaves_the_old_value_and_nothing_else(pool: Pool) -> None:
    pool.cluster.share("v", "old")
    program = (
        "import os, weft, numpy; from weft.client.regions.array_link import ArrayLink\n"
        "ArrayLink.write = lambda *_: os.kill(os.getpid(), 9)\n"
        "weft.connect().share('v', numpy.ones(1 << 20))"
    )
    child = pool.crew.start("share", "-c", program, environment={"WEFT_COORDINATOR": pool.url})
    assert child.wait(DEADLINE_S) == -9
    assert pool.cluster.shared("v") == "old"
    wait_until(lambda: len(pool.cluster.regions()) == 1)


def test_value_that_is_published_while_its_dead_writer_is_cleaned_up_stays(pool: Pool) -> None:
    pool.cluster.share("v", "new")
    [region] = pool.cluster.regions()
    session = region._session
    listed_before = structs.replace(region.info, alias=None, temporary=True, sealed=False)

    def regions():
        return structs.replace((yield from session.coordinator.regions()), regions=[listed_before])

    session.ask(end_abandoned(Mock(wraps=session.coordinator, regions=regions), [region_key(region.info.name)]))
    assert pool.cluster.shared("v") == "new"


def test_refused_share_leaves_no_lock(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    locks = []
    monkeypatch.setattr(staging, "HolderLock", lambda key: locks.append(key) or HolderLock(key))
    with pytest.raises(ArrayTooLarge):
        pool.cluster.share("v", np.broadcast_to(np.uint8(1), 1 << 40))
    assert len(locks) == 1
    assert locks[0] not in all_abandoned()


def test_other_objects_need_pickles_to_be_allowed_on_both_sides(pool: Pool) -> None:
    others = [
        *(Fraction(1, 3), namedtuple("Pair", "a b")(1, 2), np.array([None]), np.ma.array([1], mask=True), {1}),
        *(pl.Series([object()], dtype=pl.Object), pd.Series([Fraction(1)]), pd.Series([0, 1], dtype="Sparse[int]")),
    ]
    for other in others:
        with pytest.raises(TypeError, match=r"cannot be shared.*allow_pickle=True"):
            pool.cluster.share("v", {"a": other})
    assert pool.cluster.regions() == []
    pool.cluster.share("v", {"a": others[0]}, allow_pickle=True)
    with pytest.raises(ValueError, match="can run any code"):
        pool.cluster.shared("v")
    assert pool.cluster.shared("v", allow_pickle=True) == {"a": others[0]}


def test_extension_type_from_the_pool_is_not_called(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []

    class Unpickling(pa.ExtensionType):
        def __init__(self) -> None:
            super().__init__(pa.int8(), "test.unpickling")

        def __arrow_ext_serialize__(self) -> bytes:
            return b""

        @classmethod
        def __arrow_ext_deserialize__(cls, *_: object) -> "Unpickling":
            calls.append(cls)
            return cls()

    pa.register_extension_type(Unpickling())
    try:
        nested = pa.StructArray.from_arrays([Unpickling().wrap_array(pa.array([1], pa.int8()))], ["a"])
        with pytest.raises(TypeError, match=r"extension type 'test\.unpickling' cannot be shared"):
            pool.cluster.share("v", nested)
        with monkeypatch.context() as writer:
            writer.setattr("weft.client.sharing.arrow_values._SAFE_EXTENSIONS", {b"test.unpickling"})
            pool.cluster.share("v", nested)
        calls.clear()
        with pytest.raises(ValueError, match="may run code"):
            pool.cluster.shared("v")
        assert calls == []
    finally:
        pa.unregister_extension_type("test.unpickling")


def test_names_of_arrays_and_values_are_not_mixed_up(pool: Pool) -> None:
    pool.cluster.array("x", 3)
    pool.cluster.share("v", 1)
    cases = [
        (errors.RegionExists, "not a shared value", lambda: pool.cluster.share("x", 1)),
        (ValueError, r"open it with array\('x'\)", lambda: pool.cluster.shared("x")),
        (ValueError, r"open it with shared\('v'\)", lambda: pool.cluster.array("v", 3)),
        (MemoryError, "cannot allocate", lambda: pool.cluster.share("v", np.broadcast_to(0, 1 << 30))),
    ]
    for kind, message, call in cases:
        with pytest.raises(kind, match=message):
            call()
    assert pool.cluster.shared("v") == 1


def test_columns_that_cannot_be_combined_keep_their_chunks(pool: Pool) -> None:
    """ray issue 29492. Nulls take no memory, so two small chunks overflow the offsets."""
    chunk = pa.ListArray.from_arrays([0, 2**30 + 1], pa.Array.from_buffers(pa.null(), 2**30 + 1, [None]))
    found = round_trip(pool, pa.chunked_array([chunk, chunk]))
    assert pa.compute.list_value_length(found).to_pylist() == [2**30 + 1] * 2


def test_slice_is_stored_without_the_rest_of_its_buffers(pool: Pool) -> None:
    """arrow issue 40517."""
    pool.cluster.share("v", pa.table({"a": LARGE, "b": LARGE.astype(str)}).slice(1_000, 3))
    assert pool.cluster.region("v").size_bytes < 4_096
    assert pool.cluster.shared("v")["b"].to_pylist() == ["1000", "1001", "1002"]


def test_pandas_works_on_read_only_columns(pool: Pool) -> None:
    """pandas issues 10043 and 11502, arrow issue 4128."""
    expected = pandas_frame().set_index("time")
    frame = round_trip(pool, expected)
    for use in (
        lambda one: one.iloc[[2, 0]],
        lambda one: one[["nullable", "flag"]].cummax().cumsum(),
        lambda one: one[7].loc[one.index[:1]].to_frame(),
        lambda one: one.groupby("category", observed=True)[["float", "nullable"]].sum(),
        lambda one: one.merge(one, on=7).sort_values("float_x"),
        lambda one: one.assign(float=one["float"].fillna(0) + 1),
    ):
        pd.testing.assert_frame_equal(use(frame), use(expected))
