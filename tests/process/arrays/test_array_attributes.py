"""`Array.attrs`, and the attributes that `data=` keeps."""

import json
import math
import pickle
from concurrent.futures import ThreadPoolExecutor
from functools import reduce
from typing import Any

import numpy as np
import pytest
import xarray as xr
import zarr

from harness.waiting import wait_until
from tests.process.conftest import Pool
from weft.api.server.redaction import redact_json
from weft.errors import BadArgument, RegionNotFound, RegionSealed

pytestmark = pytest.mark.process


def test_attributes_behave_as_those_of_zarr(pool: Pool) -> None:
    x, model = pool.cluster.array("x", 3), zarr.zeros(3)
    other = pickle.loads(pickle.dumps(x))
    for step in (
        lambda attrs: attrs.update({"unit": "µm", "": None}, range=[-math.inf, {"big": 2**70}]),
        lambda attrs: attrs.setdefault("unit", "m"),
        lambda attrs: attrs.pop(""),
        lambda attrs: attrs.pop("missing", 7),
        lambda attrs: attrs.put({"b": 1, "a": True}),
        lambda attrs: ("a" in attrs, "unit" in attrs, 5 in attrs, len(attrs)),
        lambda attrs: attrs.clear(),
    ):
        assert step(x.attrs) == step(model.attrs)
        assert list(other.attrs.items()) == list(model.attrs.items())
    for key in ("missing", 5, "\ud800", "k" * 2_000_000):
        with pytest.raises(KeyError):
            del x.attrs[key]


def test_numpy_values_become_python_values(pool: Pool) -> None:
    attrs = pool.cluster.array("x", 3).attrs
    attrs.update(a=np.float32("nan"), b=np.eye(2, dtype="i1"), c=[np.True_, np.longdouble(2)], d=np.bytes_(b"K"))
    assert repr(attrs.asdict()) == "{'a': nan, 'b': [[1, 0], [0, 1]], 'c': [True, 2.0], 'd': 'K'}"


@pytest.mark.parametrize(
    ("make", "error", "cause"),
    [
        (lambda: {1, 2}, TypeError, "'bad'.*no set"),
        (lambda: np.datetime64(1, "ns"), TypeError, "no datetime64"),
        (lambda: "x" * 30_000, BadArgument, "64 KiB"),
        (lambda: np.broadcast_to(0, 10**12), BadArgument, "64 KiB"),
        (lambda: reduce(lambda inner, _: [inner] * 100, range(20), []), BadArgument, "64 KiB"),
        (lambda: reduce(lambda inner, _: [inner], range(32), []), BadArgument, "32 levels"),
        (lambda: reduce(lambda inner, _: [inner], range(5_000), []), BadArgument, "32 levels"),
    ],
)
def test_refused_update_changes_nothing(pool: Pool, make: Any, error: type[Exception], cause: str) -> None:
    attrs = pool.cluster.array("x", 3).attrs
    attrs["old"] = "x" * 40_000
    with pytest.raises(error, match=cause):
        attrs.update(good=1, bad=make())
    assert list(attrs) == ["old"]


def test_concurrent_changes_of_different_keys_all_stay(pool: Pool) -> None:
    x = pool.cluster.array("x", 3)
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda number: x.attrs.update({str(number): number}), range(64)))
    assert x.attrs == {str(number): number for number in range(64)}


def test_sealed_replaced_and_deleted_arrays_refuse_changes(pool: Pool) -> None:
    old = pool.cluster.array("x", data=[1])
    old.attrs["a"] = 1
    with pytest.raises(RegionSealed):
        old.seal().attrs["a"] = 2
    assert pool.command("region", "copy", "x", "copy").exit_code == 0
    new = pool.cluster.array("x", data=old, replace=True)
    assert new.attrs == pool.cluster.array("copy").attrs == {"a": 1}
    for use in (old.attrs.asdict, old.attrs.clear):
        with pytest.raises(RegionNotFound):
            use()
    new.delete()
    with pytest.raises(RegionNotFound):
        new.attrs["a"] = 2


def test_damaged_array_keeps_its_attributes(own_pool: Pool) -> None:
    lender = own_pool.lend("only")
    x = own_pool.cluster.array("x", 3, replicas=1)
    x.attrs["a"] = 1
    lender.child.kill()
    own_pool.cluster.ask(own_pool.cluster.coordinator.leave("only"))
    wait_until(lambda: x.region.info.state == "damaged")
    x.attrs["b"] = 2
    assert x.attrs == {"a": 1, "b": 2}


@pytest.mark.parametrize("temporary", [False, True])
def test_data_keeps_the_attributes_that_can_be_stored(pool: Pool, temporary: bool) -> None:
    attributes = {"huge": "x" * 70_000, "unit": "K", "odd": object(), "range": np.arange(2)}
    with pytest.warns(UserWarning, match="left out") as warned:
        x = pool.cluster.array("x", data=xr.DataArray([1.0], dims="time", attrs=attributes), temporary=temporary)
    assert [(str(one.message).split()[1], one.filename) for one in warned] == [
        ("'huge'", __file__),
        ("'odd'", __file__),
    ]
    assert x.attrs == {"_ARRAY_DIMENSIONS": ["time"], "unit": "K", "range": [0, 1]}


def test_attributes_are_stored_before_the_name_appears(pool: Pool, monkeypatch: pytest.MonkeyPatch) -> None:
    publish, seen = pool.cluster.coordinator.publish, []

    def look_and_publish(name: str, *given: Any, **named: Any) -> Any:
        seen.append(pool.cluster.array(name).attrs.asdict())
        return publish(name, *given, **named)

    monkeypatch.setattr(pool.cluster.coordinator, "publish", look_and_publish)
    pool.cluster.array("x", data=zarr.create_array({}, shape=3, dtype="i4", attributes={"a": 1}))
    assert seen == [{"a": 1}]


def test_redaction_for_a_read_only_token_keeps_values_valid() -> None:
    text = '{"a":["https://u:p@h/f?sig=1",NaN],"b":"http://h","c":"me@h"}'
    redacted = json.loads(redact_json(json.dumps({"values": {"k": text}}).encode()))
    assert redacted["values"]["k"] == '{"a":["https://h/f",NaN],"b":"http://h","c":"me@h"}'
