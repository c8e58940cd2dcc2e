"""The examples in the docstrings of the public API print what they show, and their parameter lists are complete."""

import doctest
import inspect
import re

import numpy as np
import pytest

import weft

pytestmark = pytest.mark.process

PUBLIC = [thing for name in weft.__all__ if callable(thing := getattr(weft, name))]
MEMBERS = [one for kind in PUBLIC if inspect.isclass(kind) for _, one in inspect.getmembers(kind, inspect.isfunction)]


def having(text):
    found = [thing for thing in (*PUBLIC, *MEMBERS) if text in (thing.__doc__ or "")]
    assert found
    return pytest.mark.parametrize("thing", found, ids=lambda thing: thing.__qualname__)


@having(">>> ")
def test_example(thing, pool, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("WEFT_COORDINATOR", pool.url)
    monkeypatch.setenv("WEFT_SECRET", pool.secret)
    with weft.connect() as cluster:
        names = {"np": np, "weft": weft, "cluster": cluster}
        example = doctest.DocTestParser().get_doctest(thing.__doc__, names, thing.__qualname__, None, None)
        assert doctest.DocTestRunner(verbose=False).run(example).failed == 0


@having("Args:")
def test_parameters_are_described(thing):
    section = inspect.getdoc(thing).partition("Args:")[2].partition("\n\n")[0]
    current = [name for name in inspect.signature(thing).parameters if not re.fullmatch(r"self|\w+_m?s", name)]
    assert re.findall(r"^    (\w+):", section, re.MULTILINE) == current
