"""HTTP connections: limits of size and time, and which connections are closed when there are too many."""

import asyncio
import contextlib
import ssl
import tracemalloc
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from weft.api.server import connection, held_bytes, server
from weft.api.server.connection import HEAD_BYTES_MAX
from weft.api.server.server import HttpServer, bind
from weft.coordinator.tls_context import server_context
from weft.dataplane.encryption import coordinator_authority

ANSWER_BYTES = 32 << 20
WAIT = b"GET /wait HTTP/1.1\r\nhost: x\r\n\r\n"


class App:
    """Answers with the size of the body; `/wait` answers once `go_on` is set, `/much` with more than buffers hold."""

    def __init__(self) -> None:
        self.go_on = asyncio.Event()
        self.waiting = asyncio.Semaphore(0)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        size_bytes = 0
        while scope["path"] != "/unread" and (message := await receive())["type"] == "http.request":
            size_bytes += len(message["body"])
            if not message["more_body"]:
                break
        if scope["path"] == "/wait":
            self.waiting.release()
            await self.go_on.wait()
        body = bytes(ANSWER_BYTES) if scope["path"] == "/much" else str(size_bytes).encode()
        length = (b"content-length", str(len(body)).encode())
        await send({"type": "http.response.start", "status": 200, "headers": [length]})
        await send({"type": "http.response.body", "body": body})


class Client:
    """A client that sends arbitrary bytes."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.read_bytes = 0

    def send(self, data: bytes) -> None:
        self.writer.write(data)

    async def answer(self) -> tuple[int, dict[str, str], bytes]:
        """Return the next response: status, headers, body."""
        async with asyncio.timeout(10):
            head = (await self.reader.readuntil(b"\r\n\r\n")).decode().split("\r\n")
            headers = dict(line.lower().split(": ", 1) for line in head[1:] if line)
            return int(head[0].split()[1]), headers, await self.reader.readexactly(int(headers["content-length"]))

    async def is_closed(self) -> bool:
        """Wait until the server has closed the connection."""
        async with asyncio.timeout(10):
            with contextlib.suppress(ConnectionError):
                while part := await self.reader.read(1 << 20):
                    self.read_bytes += len(part)
            return True


Connect = Callable[[], Awaitable[Client]]


@pytest.fixture
def app() -> App:
    return App()


@pytest.fixture(params=["http", "https"])
async def connect(app: App, request: pytest.FixtureRequest) -> AsyncIterator[Connect]:
    """Run a server on a free port, and yield a function that connects to it."""
    trusted = ssl.create_default_context(cadata=coordinator_authority(b"a secret"))
    trusted.verify_flags &= ~ssl.VERIFY_X509_STRICT
    tls = {"ssl": trusted, "server_hostname": "coordinator.weft.invalid"} if request.param == "https" else {}
    listening = asyncio.Event()
    with bind("127.0.0.1", 0) as listener:
        port = listener.getsockname()[1]
        running = HttpServer(app, listening.set, app.go_on.set, server_context(b"a secret"))
        task = asyncio.create_task(running.serve(sockets=[listener]))
        clients: list[Client] = []

        async def connect() -> Client:
            clients.append(Client(*await asyncio.open_connection("127.0.0.1", port, **tls)))
            return clients[-1]

        try:
            await listening.wait()
            yield connect
        finally:
            for client in clients:
                client.writer.transport.abort()
            running.stop()
            await task


def head(padding_bytes: int, *, headers: int = 1) -> bytes:
    each = b"x" * (padding_bytes // headers)
    lines = b"".join(b"x-%d: %b\r\n" % (number, each) for number in range(headers))
    return b"GET / HTTP/1.1\r\nhost: x\r\n" + lines + b"\r\n"


@pytest.mark.parametrize("headers", [1, 100])
async def test_request_head_is_limited_to_64_kib(app: App, connect: Connect, headers: int) -> None:
    client = await connect()
    client.send(head(HEAD_BYTES_MAX - 2_000, headers=headers))
    assert (await client.answer())[0] == 200
    client.send(head(HEAD_BYTES_MAX + 2_000, headers=headers))
    status, headers_received, body = await client.answer()
    assert (status, headers_received["connection"], b"HEAD_TOO_LARGE" in body) == (431, "close", True)
    assert await client.is_closed()


async def test_endless_header_is_refused_without_blocking_others(app: App, connect: Connect) -> None:
    endless, other = await connect(), await connect()
    endless.send(b"GET / HTTP/1.1\r\nx-a: ")
    for _ in range(8):
        endless.send(b"a" * HEAD_BYTES_MAX)
        other.send(head(0))
        assert (await other.answer())[0] == 200
    assert (await endless.answer())[0] == 431
    assert await endless.is_closed()


async def test_endless_trailer_closes_connection(app: App, connect: Connect) -> None:
    client = await connect()
    client.send(b"POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n1\r\na\r\n0\r\nx-a: ")
    for _ in range(64):
        client.send(b"a" * HEAD_BYTES_MAX)
    assert await client.is_closed()


@contextmanager
def short_timeouts(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Reduce the timeouts to 50 ms."""
    monkeypatch.setattr(connection, "REQUEST_MS_MAX", 50)
    monkeypatch.setattr(connection, "WATCH_SEND_MS_MAX", 50)
    yield


@pytest.mark.parametrize("begun", [b"GET / HTT", b"GET / HTTP/1.1\r\nhost: x\r\n", b"\r\n"])
async def test_incomplete_request_head_times_out(
    app: App, connect: Connect, begun: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    with short_timeouts(monkeypatch):
        client = await connect()
        client.send(begun)
        assert (await client.answer())[0] == 504
        assert await client.is_closed()


async def test_pipelined_request_does_not_affect_first_answer(
    app: App, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    with short_timeouts(monkeypatch):
        client = await connect()
        client.send(WAIT + b"GET / HT")
        await asyncio.sleep(0.2)
        app.go_on.set()
        assert (await client.answer())[0] == 200


async def test_client_that_reads_nothing_is_disconnected(
    app: App, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    closed, original = asyncio.Event(), connection.Connection.connection_lost

    def record_close(self: connection.Connection, cause: Exception | None) -> None:
        original(self, cause)
        closed.set()

    monkeypatch.setattr(connection.Connection, "connection_lost", record_close)
    with short_timeouts(monkeypatch):
        client = await connect()
        client.writer.transport.pause_reading()  # type: ignore[attr-defined]
        client.send(b"GET /much HTTP/1.1\r\nhost: x\r\n\r\n")
        async with asyncio.timeout(20):
            await closed.wait()
        client.writer.transport.resume_reading()  # type: ignore[attr-defined]
        assert await client.is_closed()
        assert client.read_bytes < ANSWER_BYTES


@pytest.fixture
def eight_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "CONNECTIONS_MAX", 8)


@pytest.mark.usefixtures("eight_connections")
async def test_idle_connections_are_closed_before_waiting_ones(app: App, connect: Connect) -> None:
    waiting = [await connect() for _ in range(4)]
    for client in waiting:
        client.send(WAIT)
        await app.waiting.acquire()
    silent = [await connect() for _ in range(12)]
    late = await connect()
    late.send(head(0))
    assert (await late.answer())[0] == 200
    assert await silent[0].is_closed()
    for client in (late, *[await connect() for _ in range(3)]):
        waiting.append(client)
        client.send(WAIT)
        await app.waiting.acquire()
    refused = await connect()
    assert (await refused.answer())[0] == 503
    app.go_on.set()
    assert [(await client.answer())[0] for client in waiting] == [200] * 8


async def test_answer_has_date_header(app: App, connect: Connect) -> None:
    client = await connect()
    client.send(head(0))
    assert (await client.answer())[1]["date"].endswith(" gmt")


@pytest.mark.parametrize(
    "body", [b"content-length: 5\r\n\r\n12345", b"transfer-encoding: chunked\r\n\r\n5\r\n12345\r\n0\r\n\r\n"]
)
@pytest.mark.parametrize("protocol", [b"h2c", b"websocket"])
async def test_offer_of_an_upgrade_is_ignored(connect: Connect, protocol: bytes, body: bytes) -> None:
    request = b"POST / HTTP/1.1\r\nhost: x\r\nconnection: Upgrade, HTTP2-Settings\r\nupgrade: %b\r\n%b" % (
        protocol,
        body,
    )
    client = await connect()
    client.send(request * 2)
    answers = [await client.answer(), await client.answer()]
    for index in range(len(request)):
        client.send(request[index : index + 1])
        await asyncio.sleep(0)
    answers.append(await client.answer())
    assert [(status, size) for status, _, size in answers] == [(200, b"5")] * 3


@pytest.mark.parametrize("sent", [b"\x16\x03\x01\x02\x00", b"\x16" + bytes(100)], ids=["unfinished", "invalid"])
async def test_broken_tls_handshake_is_closed(connect: Connect, monkeypatch: pytest.MonkeyPatch, sent: bytes) -> None:
    monkeypatch.setattr(connection, "REQUEST_MS_MAX", 200)
    client = await connect()
    client.send(sent)
    assert await client.is_closed()


def unfinished(size_bytes: int) -> bytes:
    return b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: %d\r\n\r\n%b" % (size_bytes + 1, bytes(size_bytes))


@pytest.mark.parametrize(
    "stall", [unfinished(600_000), b"GET /much HTTP/1.1\r\nhost: x\r\n\r\n"], ids=["body", "answer"]
)
async def test_stalled_client_makes_space_for_another(connect: Connect, monkeypatch: pytest.MonkeyPatch, stall) -> None:
    held = asyncio.Event()
    note = held_bytes.HeldBytes.set

    def noting(self: Any, holder: Any, size_bytes: int) -> None:
        note(self, holder, size_bytes)
        if size_bytes >= 600_000:
            held.set()

    monkeypatch.setattr(held_bytes.HeldBytes, "set", noting)
    monkeypatch.setattr(held_bytes, "HELD_BYTES_MAX", 1 << 20)
    stalled, other = await connect(), await connect()
    stalled.send(stall)
    await held.wait()
    other.send(unfinished(900_000))
    if stall.startswith(b"POST"):
        assert await stalled.is_closed()
    other.send(b"x")
    assert (await other.answer())[::2] == (200, b"900001")
    assert await stalled.is_closed()
    assert stalled.read_bytes < ANSWER_BYTES


async def test_headers_and_pipelined_requests_are_limited_in_number(connect: Connect) -> None:
    client = await connect()
    client.send(head(0, headers=connection.HEADERS_MAX - 1) * connection.PIPELINED_MAX)
    assert {(await client.answer())[0] for _ in range(connection.PIPELINED_MAX)} == {200}
    client.send(head(0, headers=connection.HEADERS_MAX))
    assert (await client.answer())[0] == 431
    client = await connect()
    client.send(WAIT * (connection.PIPELINED_MAX + 2))
    assert await client.is_closed()


@pytest.mark.usefixtures("eight_connections")
async def test_unfinished_requests_keep_out_no_client(connect: Connect) -> None:
    for _ in range(8):
        (await connect()).send(unfinished(1))
    late = await connect()
    late.send(head(0))
    assert (await late.answer())[0] == 200


async def test_answered_request_is_freed(connect: Connect) -> None:
    clients = [await connect() for _ in range(20)]
    request = b"POST /unread?%b HTTP/1.1\r\nhost: x\r\nx: %b\r\ncontent-length: 50000\r\n\r\n" % ((b"x" * 30_000,) * 2)
    tracemalloc.start()
    try:
        for client in clients:
            client.send(request + bytes(50_000))
            assert (await client.answer())[0] == 200
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept_bytes < len(clients) * 25_000
