"""`timeout=` and `ttl=` are seconds, and the spellings of released versions keep working."""

import inspect
import re

import pytest

import weft
from weft.dataplane.endpoint import Endpoint
from weft.model.durations import milliseconds_of, seconds_of
from weft.model.errors import BadArgument

OLDER = re.compile(r"(\w*?)(timeout|patience|lasts)_m?s")


@pytest.mark.parametrize(("seconds", "expected_ms"), [(0, 0), (1e-9, 1), (0.0011, 2), (2.007, 2007), (3, 3000)])
def test_seconds_are_rounded_up_to_milliseconds(seconds, expected_ms):
    assert milliseconds_of(seconds, None, 5, "timeout") == expected_ms


def test_older_spelling_and_default_are_used():
    assert [milliseconds_of(None, older, 5, "ttl") for older in (0, 7, None)] == [0, 7, 5]
    assert [seconds_of(None, older, 5, "ttl") for older in (0, 7, None)] == [0, 7, 5]


@pytest.mark.parametrize(("seconds", "older"), [(1, 1), (-1, None), ("1", None), (float("nan"), None), (1e300, None)])
def test_bad_duration_is_refused_by_name(seconds, older):
    for convert in (milliseconds_of, seconds_of):
        with pytest.raises(BadArgument, match=r"^ttl "):
            convert(seconds, older, None, "ttl")


def test_every_older_spelling_has_the_new_one():
    public = [Endpoint, *(getattr(weft, name) for name in weft.__all__)]
    methods = [method for kind in public if isinstance(kind, type) for _, method in inspect.getmembers(kind)]
    checked = 0
    for function in filter(inspect.isroutine, [*public, *methods]):
        # Programs do not construct a Cluster or a Cache themselves.
        if not hasattr(function, "__code__") or function.__name__.startswith("_"):
            continue
        names = inspect.signature(function).parameters
        for older in filter(None, map(OLDER.fullmatch, names)):
            checked += 1
            assert ("ttl" if older[2] == "lasts" else f"{older[1]}timeout") in names, function.__qualname__
    assert checked > 30
