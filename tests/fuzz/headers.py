"""The headers of requests and responses. An input is lines of `name: value`, or a connection's bytes."""

import asyncio
import atexit
import io
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from tests.api_client import FakeLender, running_coordinator
from tests.fuzz.running import Parser
from weft.api.client.call import refusal
from weft.api.client.encryption import PROBE, CoordinatorEncryption
from weft.api.client.failover import Failover
from weft.api.client.interfaces import Response
from weft.api.server.server import HttpServer
from weft.client.datasets.http_source import HttpSource
from weft.client.datasets.source import Uncacheable
from weft.ledger.availability.server import service
from weft.model.errors import Disconnected, Rejected
from weft.runtime.http_exchange import ResponseParser
from weft.runtime.httpx_import import httpx

_TOKEN = "t" * 40
_REQUEST = (
    b"host: localhost:8080\norigin: http://localhost:8080\ncontent-type: application/json; charset=utf-8",
    b"host: a.localhost\nsec-fetch-site: same-site\naccept: text/plain, text/event-stream;q=0.5\nweft-path: /regions/a",
    b"host: [::1]:80\nweft-request-id: a:1\nx-correlation-id: a\nweft-actor: ada@lab\nlast-event-id: 1.0",
    b"host: localhost\nx-forwarded-for: 127.0.0.1, [::1]:80\nx-forwarded-proto: https\nforwarded: for=a",
    b"host: 127.0.0.1\ncookie: a=b\nrange: bytes=0-1",
)
_LINES = (b"GET /regions/a", b"GET /metrics", b"GET /events?follow=0", b"POST /register", b"DELETE /regions/b")
_POST = b"POST /register HTTP/1.1\r\nhost: localhost\r\n"
_CONNECTIONS = (
    b"GET /health HTTP/1.1\r\nhost: localhost\r\n\r\nHEAD /nodes HTTP/1.0\r\n\r\n",
    _POST + b"connection: upgrade\r\nupgrade: h2c\r\ncontent-length: 2\r\n\r\n{}",
    _POST + b"expect: 100-continue\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\na: b\r\n\r\n",
)
_RESPONSE = (
    b"weft-role: %s\nweft-cluster: ab\nweft-position: 7\nweft-coordinators: http://10.0.0.1:1 https://[::1]:2/a\n"
    b"weft-encryption: on\nweft-version: 0.4.0"
)
_RESPONSE_BYTES = (
    b"HTTP/1.1 103 Early Hints\r\nlink: </a>\r\n\r\nHTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}",
    b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\n{}\r\n0\r\na: b\r\n\r\n",
    b"HTTP/1.0 503 Unavailable\r\nconnection: close\r\n\r\n{}",
)
_FILE = (
    b'Content-Range: bytes 2-3/10\nETag: W/"a"\nContent-Encoding: identity\n'
    b"Last-Modified: Fri, 08 Jan 2027 10:10:13 GMT\nDate: Fri, 08 Jan 2027 10:10:19 GMT"
)
_CONNECTIONS_EACH = 500
"""Then the coordinator is replaced, because requests fill its log."""


def parsers() -> list[Parser]:
    home, closed = _Server(), _Server(tokens=(_TOKEN,), home=False)
    tokens = [b"authorization: %s" % (form % _TOKEN.encode()) for form in (b"Bearer %s", b'bearer  "%s"')]
    return [
        Parser("request", home.ask, _REQUEST),
        Parser("request with a token", closed.ask, [b"%s\n%s" % (one, _REQUEST[0]) for one in tokens]),
        Parser("connection", home.receive, _CONNECTIONS, accepts_seeds=False),
        Parser("witness", _read_at_witness, [b"weft-height: 7\nweft-cluster: " + b"ab" * 32]),
        Parser("coordinator's response", _read_response, [_RESPONSE % role for role in (b"writer", b"follower")]),
        Parser("response's bytes", _parse_response, _RESPONSE_BYTES),
        Parser("web server's response", _read_file, [_FILE]),
    ]


def _parse_response(content: bytes) -> object:
    parser = ResponseParser()
    try:
        return parser.feed(content) or parser.feed(b"")
    except httpx.RemoteProtocolError as error:
        raise Disconnected(str(error)) from error


def _headers_of(content: bytes) -> dict[str, str]:
    return {name: value for name, _, value in (line.partition(": ") for line in content.decode("latin-1").split("\n"))}


class _Server:
    """A coordinator behind its HTTP server, without a socket."""

    def __init__(self, **settings: Any) -> None:
        self._loop, self._stack, self._count = asyncio.new_event_loop(), AsyncExitStack(), 0
        self._settings, self._errors = settings, list[object]()
        self._loop.set_exception_handler(lambda _, context: self._errors.append(context))
        atexit.register(lambda: self._loop.run_until_complete(self._stack.aclose()))

    def ask(self, headers: bytes) -> None:
        head = headers.replace(b"\n", b"\r\n") + b"\r\ncontent-length: 2\r\n\r\n{}"
        self.receive(*(b"%s HTTP/1.1\r\n%s" % (line, head) for line in _LINES))

    def receive(self, *connections: bytes) -> None:
        if self._count % _CONNECTIONS_EACH == 0:
            self._loop.run_until_complete(self._restart())
        self._count += 1
        answers = [self._loop.run_until_complete(self._answer(content)) for content in connections]
        errors, self._errors = self._errors, []
        assert not errors, errors
        assert not any(b"HTTP/1.1 500" in answer for answer in answers), "an internal error"
        if not any(b"HTTP/1.1 200" in answer for answer in answers):
            raise Rejected("the request was refused")

    async def _restart(self) -> None:
        await self._stack.aclose()
        client = await self._stack.enter_async_context(running_coordinator(**self._settings))
        if "tokens" not in self._settings:
            await client.create_cluster(lender := FakeLender(client, "a"))
            await client.create_ready_region("a", 1, lender)
        self._server = HttpServer(client.coordinator.app, lambda: None, lambda: None)
        self._server.config.load()

    async def _answer(self, content: bytes) -> bytes:
        sent, state = io.BytesIO(), self._server.server_state
        connection = self._server.config.http_protocol_class(
            config=self._server.config, server_state=state, app_state={}
        )
        connection.connection_made(transport := _Transport(sent.write))
        for part in (content[: len(content) // 2], content[len(content) // 2 :]):
            if part and not transport.is_closing():
                connection.data_received(part)
        for _ in range(50):
            if state.tasks:
                await asyncio.sleep(0)
        transport.close()
        connection.connection_lost(None)
        for task in list(state.tasks):
            task.cancel()
        return sent.getvalue()


class _Transport(asyncio.Transport):
    def __init__(self, write: Callable[[bytes], object]) -> None:
        super().__init__({"peername": ("127.0.0.1", 1), "sockname": ("127.0.0.1", 2)})
        self.write, self._is_closing = write, False

    def close(self) -> None:
        self._is_closing = True

    def is_closing(self) -> bool:
        return self._is_closing

    def get_write_buffer_size(self) -> int:
        return 0

    def pause_reading(self) -> None: ...

    abort = close
    resume_reading = write_eof = pause_reading


def _read_at_witness(content: bytes) -> object:
    headers = {name.encode("latin-1"): value.encode("latin-1") for name, value in _headers_of(content).items()}
    call = SimpleNamespace(header=headers.get)
    return service._height(call, 1), service.Witness._cluster(SimpleNamespace(_key=b"a"), call)


def _read_response(content: bytes) -> object:
    response = Response(status=404, headers=_headers_of(content), body=b'{"code":"route_not_found","error":"a"}')
    CoordinatorEncryption("http://a:1", env={}).learn(response.headers, is_verified=True)
    failover = Failover(["http://a:1"])
    with failover.route(PROBE) as request:
        return str(refusal(failover.accept(request, response)))


def file_with(content: bytes) -> Any:
    """A file whose server sends these headers, and two bytes."""

    async def respond(receive: Callable[[Any], Any]) -> Any:
        body = asyncio.StreamReader()
        body.feed_data(b"ab")
        body.feed_eof()
        url = SimpleNamespace(path="/a")
        return await receive(
            SimpleNamespace(status=206, headers=_headers_of(content), content=body, content_length=10, url=url)
        )

    source = HttpSource(Mock(protocol="http", storage_options={}, kwargs={}, client_kwargs={}, encoded=False))
    source.request = lambda _method, _url, receive, **_: asyncio.run(respond(receive))
    return source.open("http://a/a")


def _read_file(content: bytes) -> None:
    file = file_with(content)
    for read in (file.stat, partial(file.read_into, 2, memoryview(bytearray(2)))):
        with suppress(OSError, Uncacheable):
            read()
