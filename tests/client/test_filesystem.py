"""Outages as programs see them that use Weft through fsspec."""

from collections.abc import Callable
from typing import Any

import pytest

from weft.client import filesystem
from weft.client.cluster import connect
from weft.client.filesystem import WeftFileSystem
from weft.model.errors import Unreachable


@pytest.fixture
def unreachable(monkeypatch: pytest.MonkeyPatch) -> WeftFileSystem:
    """Return the files of a cluster whose coordinator is away."""
    monkeypatch.setattr(filesystem, "connect", lambda *given, **named: connect(*given, **named, timeout=0.1))
    return WeftFileSystem("http://127.0.0.1:1", secret="s" * 32, skip_instance_cache=True)


@pytest.mark.parametrize(
    "question",
    [
        lambda system: system.exists("results"),
        lambda system: system.isfile("results"),
        lambda system: system.isdir("results"),
        lambda system: system.info("results"),
        lambda system: system.ls("results"),
        lambda system: system.find("results"),
        lambda system: system.glob("results/*"),
        lambda system: list(system.walk("results")),
        lambda system: system.du("results"),
        lambda system: "one" in system.get_mapper("results"),
        lambda system: system.open("results", "xb"),
    ],
)
def test_outage_is_not_reported_as_absence(unreachable: WeftFileSystem, question: Callable[[Any], Any]) -> None:
    with pytest.raises(Unreachable):
        question(unreachable)


def test_impossible_name_is_absent_without_asking(unreachable: WeftFileSystem) -> None:
    with pytest.raises(FileNotFoundError):
        unreachable.open("a/../b")
