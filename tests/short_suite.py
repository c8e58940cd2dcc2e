"""Divides the Python tests between `make test` and `make test-all`, as `short_suite.toml` specifies."""

import re
import tomllib
from pathlib import Path

import pytest

TESTS = Path(__file__).parent
_LISTS = tomllib.loads((TESTS / "short_suite.toml").read_text())
INCLUDED: list[str] = _LISTS["include"]
EXCLUDED: list[str] = _LISTS["exclude"]
_SERVERS = {"nats_cluster", "nats_server", "postgres_server"}


def is_short(item: pytest.Function) -> bool:
    """Whether `make test` runs this test."""
    name = item.nodeid.removeprefix("tests/")
    if _is_within(name, INCLUDED):
        return True
    # A fixture with the case `nats` or `postgres` requests that server at run time.
    fixtures = {*item.fixturenames, *(f"{word}_server" for word in re.findall(r"\w+", item.name))}
    return not (_is_within(name, EXCLUDED) or hasattr(item.obj, "hypothesis") or _SERVERS & fixtures)


def may_have_short_tests(path: Path) -> bool:
    """Whether `make test` must collect this file or folder. The others may import packages that it does not install."""
    name = str(path).removeprefix(f"{TESTS}/")
    return not _is_within(name, EXCLUDED) or any(_is_within(entry, [name]) for entry in INCLUDED)


def _is_within(name: str, entries: list[str]) -> bool:
    return any(name == entry or name.startswith((f"{entry}/", f"{entry}::", f"{entry}[")) for entry in entries)
