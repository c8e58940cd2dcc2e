"""Fixtures for the transport `tcpx`."""

import os
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

import pytest

from harness.net_plugins.building import build_strict
from weft.dataplane.endpoint import Advert, Endpoint, Peer

REAL_PLUGIN: Final = "WEFT_TEST_NET_PLUGIN"
"""Names a plugin for the transfer tests to use instead of the strict one."""


@pytest.fixture(scope="session")
def strict_libraries(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    folder = tmp_path_factory.mktemp("plugins")
    return {"unpacking": build_strict(folder, direct=False), "direct": build_strict(folder, direct=True)}


@pytest.fixture
def net_plugin(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Name a plugin for this process and its children."""
    if REAL_PLUGIN not in os.environ:
        request.getfixturevalue("driver")
    library = os.environ.get(REAL_PLUGIN) or request.getfixturevalue("strict_libraries")["unpacking"]
    monkeypatch.setenv("WEFT_NET_PLUGIN", str(library))


def prepare(request: pytest.FixtureRequest, transport: str | None) -> None:
    """Name a plugin if the transport is `tcpx`."""
    if transport == "tcpx":
        request.getfixturevalue("net_plugin")


def plugin_bytes(endpoint: Endpoint) -> int:
    """The bytes of this endpoint's transfers that its plugin has carried."""
    return sum(peer.moved_bytes.get("tcpx", 0) for peer in endpoint.status().peers)


def until(holds: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + 40
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.001)


def await_plugin(endpoint: Endpoint, peer: Peer, advert: Advert) -> None:
    """Read until the plugin carries both blocking and posted transfers; TCP does while it connects."""
    into = bytearray(64 << 10)

    def is_carried(read: Callable[[], object]) -> bool:
        before = plugin_bytes(endpoint)
        read()
        return plugin_bytes(endpoint) > before

    until(lambda: is_carried(lambda: peer.read_now(advert, into)), "the plugin carries blocking reads")
    until(lambda: is_carried(lambda: peer.read(advert, into).wait()), "the plugin carries posted reads")
