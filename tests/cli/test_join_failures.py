"""`weft up --join` through what a site puts in front of the coordinator: each failure names its cause."""

import http.server
import os
import shlex
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

import weft
from weft import config
from weft.cli.up_messages import invitation_lines
from weft.config.cluster_variables import OWN_SETTINGS
from weft.coordinator.tls_context import server_context
from weft.machine import joining
from weft.runtime.command_failed import CommandFailed


@pytest.fixture(autouse=True)
def impatient(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for variable in OWN_SETTINGS:
        monkeypatch.delenv(variable, raising=False)
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))
    monkeypatch.setattr(joining, "connect_to", lambda url, secret, **_: weft.connect(url, secret=secret, timeout=1))


class Proxy(http.server.BaseHTTPRequestHandler):
    def __init__(self, status: int, *arguments: object) -> None:
        self.status = status
        super().__init__(*arguments)

    def parse_request(self) -> bool:
        # As nginx does, it refuses a TLS greeting at once.
        return super().parse_request() if self.raw_requestline[:1].isalpha() else self.refuse()

    def refuse(self) -> bool:
        self.wfile.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        return False

    def do_GET(self) -> None:
        self.send_error(self.status)

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def proxy(status: int, context: ssl.SSLContext | None) -> Iterator[int]:
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), partial(Proxy, status)) as server:
        if context is not None:
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield server.server_port
        server.shutdown()


def failure_at(url: str) -> str:
    with pytest.raises(CommandFailed) as failure:
        joining.check_invitation(config.Invitation(url, "s3cret"))
    return failure.value.message


@pytest.mark.parametrize(
    ("scheme", "status", "has_tls", "cause"),
    [
        ("http", 301, False, "status 301 is not a Weft coordinator. If a proxy"),
        ("http", 401, False, "must not require a login"),
        ("http", 502, False, "status 502"),
        ("https", 200, True, "was rejected"),
        ("https", 200, False, "that port does not use TLS"),
    ],
)
def test_answering_server_is_no_firewall_problem(scheme: str, status: int, has_tls: bool, cause: str) -> None:
    with proxy(status, server_context(b"unknown authority") if has_tls else None) as port:
        message = failure_at(f"{scheme}://127.0.0.1:{port}")
    assert (cause in message, "firewall" in message) == (True, False), message


def test_closed_port_may_be_a_firewall_problem() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        assert "firewall" in failure_at(f"http://127.0.0.1:{closed.getsockname()[1]}")


@pytest.mark.parametrize(
    ("settings", "advertised", "host"),
    [
        (config.MachineSettings(coordinator="https://example.com/weft"), "", "https://example.com/weft"),
        (config.MachineSettings(coordinator="http://[fe80::1%eth0]:8080"), "", "[fe80::1]"),
        (config.MachineSettings(), "https://example.com", "https://example.com"),
    ],
)
def test_printed_command_leads_where_others_reach_the_coordinator(
    monkeypatch: pytest.MonkeyPatch, settings: config.MachineSettings, advertised: str, host: str
) -> None:
    monkeypatch.setenv("WEFT_SECRET", "s3cret")
    monkeypatch.setenv("WEFT_ADVERTISE", advertised)
    assert f"  weft up --join {shlex.quote(f's3cret@{host}')}" in invitation_lines(
        config.data_directory(os.environ), settings
    )
