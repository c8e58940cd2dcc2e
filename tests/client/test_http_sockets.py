"""The transports read every form of response, and reuse only connections that can carry a request."""

import asyncio
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from unittest.mock import Mock

import pytest
import uvloop

from weft.api.client.encryption import PROBE
from weft.api.client.http import AsyncHttpxHttp, SyncHttpxHttp
from weft.model.errors import Disconnected, TimedOut
from weft.runtime.http_exchange import ResponseParser
from weft.runtime.http_sockets import SocketTransport
from weft.runtime.httpx_import import httpx

OK = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"
DEADLINE_S = 30


class InEventLoop:
    """The asynchronous client, whose event loop runs only during its calls."""

    def __init__(self, url: str, new_loop) -> None:
        self._http, self._runner = AsyncHttpxHttp(url), asyncio.Runner(loop_factory=new_loop)

    def send(self, request, timeout_s: float):
        return self._runner.run(self._http.send(request, timeout_s))

    def close(self) -> None:
        with self._runner:
            self._runner.run(self._http.close())


@pytest.fixture(params=[None, asyncio.new_event_loop, uvloop.new_event_loop], ids=["sync", "asyncio", "uvloop"])
def connect(request):
    return SyncHttpxHttp if request.param is None else lambda url: InEventLoop(url, request.param)


@dataclass
class Server:
    url: str
    requests: list[list[bytes]] = field(default_factory=list)
    """Those of each connection."""
    closed: threading.Event = field(default_factory=threading.Event)


@contextmanager
def serving(response: bytes, *, closes: bool = False) -> Iterator[Server]:
    """A server that sends these bytes after each request, and then `closes` the connection or not."""

    def serve() -> None:
        with suppress(OSError):
            while True:
                with listener.accept()[0] as connection:
                    server.requests.append([])
                    while request := connection.recv(1 << 16):
                        server.requests[-1].append(request)
                        connection.sendall(response)
                        if closes:
                            break
                server.closed.set()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = Server(f"http://127.0.0.1:{listener.getsockname()[1]}")
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        try:
            yield server
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            thread.join(DEADLINE_S)


@pytest.mark.parametrize(
    ("response", "closes", "connections"),
    [
        (OK, False, 1),
        (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n", False, 1),
        (b"HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\n" + OK, False, 1),
        (b"HTTP/1.0 200 OK\r\n\r\nok", True, 2),
        (OK.replace(b"OK\r\n", b"OK\r\nconnection: close\r\n"), False, 2),
        (OK + OK.replace(b"ok", b"no"), False, 2),
        (OK, True, 2),
    ],
    ids=["length", "chunked", "interim", "until closed", "announced close", "two responses", "closed while idle"],
)
def test_connection_is_reused_if_possible(response: bytes, closes: bool, connections: int, connect) -> None:
    with serving(response, closes=closes) as server, closing(connect(server.url)) as http:
        for _ in range(2):
            answer = http.send(PROBE, DEADLINE_S)
            assert (answer.status, answer.body, answer.headers.get("link")) == (200, b"ok", None)
            assert not closes or server.closed.wait(DEADLINE_S)
        assert len(server.requests) == connections


@pytest.mark.parametrize(
    ("response", "closes"),
    [
        (b"", True),
        (OK[:-1], True),
        (b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\no\r\n", True),
        (b"SSH-2.0-OpenSSH\r\n", False),
        (b"HTTP/1.1 200 OK\r\nlong: " + b"x" * (1 << 20), False),
    ],
    ids=["nothing", "short", "no last chunk", "not HTTP", "endless header"],
)
def test_incomplete_response_is_an_error(response: bytes, closes: bool, connect) -> None:
    with (
        serving(response, closes=closes) as server,
        closing(connect(server.url)) as http,
        pytest.raises(Disconnected),
    ):
        http.send(PROBE, DEADLINE_S)


def test_connection_is_closed_after_a_timeout(connect) -> None:
    with serving(b"") as server, closing(connect(server.url)) as http:
        with pytest.raises(TimedOut):
            http.send(PROBE, 0.05)
        assert server.closed.wait(DEADLINE_S)


def test_cookie_of_a_proxy_is_returned(connect) -> None:
    response = OK.replace(b"OK\r\n", b"OK\r\nset-cookie: backend=2\r\n")
    with serving(response) as server, closing(connect(server.url)) as http:
        for _ in range(2):
            http.send(PROBE, DEADLINE_S)
        assert [b"backend=2" in request for request in server.requests[0]] == [False, True]


def test_header_with_line_break_is_not_sent() -> None:
    transport = SocketTransport(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), 1)
    with serving(OK) as server, httpx.Client(transport=transport) as client:
        with pytest.raises(httpx.LocalProtocolError):
            client.get(server.url, headers={"a": "1\r\nb: 2"})
        assert client.get(server.url).content == b"ok"
        assert len(server.requests[0]) == 1


@pytest.mark.parametrize("callback", ["on_message_begin", "on_header", "on_body", "on_message_complete"])
@pytest.mark.parametrize("raised", [KeyboardInterrupt, SystemExit, RuntimeError])
def test_exception_of_a_signal_handler_is_not_taken_for_a_bad_response(
    callback: str, raised: type[BaseException], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ResponseParser, callback, Mock(side_effect=raised))
    with serving(OK) as server, closing(SyncHttpxHttp(server.url)) as http:
        with pytest.raises(raised):
            http.send(PROBE, DEADLINE_S)
        assert server.closed.wait(DEADLINE_S)


def test_trailer_is_not_taken_for_a_header(connect) -> None:
    response = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nlink: </a>\r\n\r\n"
    with serving(response) as server, closing(connect(server.url)) as http:
        answer = http.send(PROBE, DEADLINE_S)
        assert (answer.body, answer.headers.get("link")) == (b"ok", None)
