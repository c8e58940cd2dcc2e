"""`timeout=` and `ttl=` are seconds, and have no second spelling."""

import inspect
import re

import pytest

import weft
from weft.dataplane.endpoint import Endpoint
from weft.model.durations import milliseconds_of, seconds_of
from weft.model.errors import BadArgument

WITH_UNIT = re.compile(r"(\w*timeout|patience|lasts)_m?s")


@pytest.mark.parametrize(("seconds", "expected_ms"), [(0, 0), (1e-9, 1), (0.0011, 2), (2.007, 2007), (3, 3000)])
def test_seconds_are_rounded_up_to_milliseconds(seconds, expected_ms):
    assert milliseconds_of(seconds, 5, "timeout") == expected_ms


@pytest.mark.parametrize("seconds", [-1, "1", float("nan"), 1e300])
def test_bad_duration_is_refused_by_name(seconds):
    for convert in (milliseconds_of, seconds_of):
        with pytest.raises(BadArgument, match=r"^ttl "):
            convert(seconds, None, "ttl")


def test_public_durations_are_keyword_only_seconds():
    public = [Endpoint, *(getattr(weft, name) for name in weft.__all__)]
    methods = [method for kind in public if isinstance(kind, type) for _, method in inspect.getmembers(kind)]
    checked = 0
    for function in filter(inspect.isroutine, [*public, *methods]):
        # Programs do not construct a Cluster or a Cache themselves.
        if not hasattr(function, "__code__") or function.__name__.startswith("_"):
            continue
        for name, parameter in inspect.signature(function).parameters.items():
            assert not WITH_UNIT.fullmatch(name), function.__qualname__
            if name in ("timeout", "ttl"):
                checked += 1
                assert parameter.kind is parameter.KEYWORD_ONLY, function.__qualname__
    assert checked > 30
