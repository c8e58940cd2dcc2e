"""Every HTTP server admits only the connections that fit into its memory."""

from types import SimpleNamespace
from typing import Any

import pytest

from weft.api.server.server import MEMORY_PER_CONNECTION, HttpServer


def test_connections_fit_into_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    memory = SimpleNamespace(total_bytes=100 * MEMORY_PER_CONNECTION)
    monkeypatch.setattr("weft.dataplane.machine.measure_memory", lambda: memory)

    async def app(*_: object) -> None:
        """It gets no request."""

    new_connection: Any = HttpServer(app, lambda: None, lambda: None).config.http
    assert new_connection.keywords["idle"].connections_max == 100
