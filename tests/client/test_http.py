"""Errors of the HTTP clients."""

import asyncio
import errno
import os
import shutil
import ssl
import subprocess
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import pytest

from weft.api.client import http as http_module
from weft.api.client.http import AsyncHttpxHttp, SyncHttpxHttp
from weft.api.client.interfaces import Request
from weft.model.errors import Disconnected, Unreachable, WeftError
from weft.runtime.closing import closing
from weft.runtime.http import HttpxHttp

ASK = Request(method="GET", target="/health", headers={}, body=None)


class FailingTransport(httpx.BaseTransport, httpx.AsyncBaseTransport):
    """A transport that fails with an error of the kernel, either directly or wrapped by httpx."""

    def __init__(self, error_number: int, *, wrapped: bool) -> None:
        self.error_number, self.wrapped = error_number, wrapped

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        error = OSError(self.error_number, os.strerror(self.error_number))
        if self.wrapped:
            raise httpx.ConnectError("all attempts failed") from error
        raise error

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        return self.handle_request(request)


class AnsweringTransport(httpx.BaseTransport, httpx.AsyncBaseTransport):
    """A coordinator that answers."""

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        return httpx.Response(200, content=b"data")

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        return httpx.Response(200, content=b"data")


def failures(transport: FailingTransport) -> list[WeftError]:
    """Return the errors of all kinds of requests."""
    caught: list[WeftError] = []

    async def request_async() -> None:
        http = AsyncHttpxHttp("http://coordinator", transport=transport)
        with pytest.raises(WeftError) as sent:
            await http.send(ASK, 1.0)
        with pytest.raises(WeftError) as streamed:
            async with http.stream(ASK, 1.0):
                pass
        caught.extend((sent.value, streamed.value))
        await http.close()

    http = SyncHttpxHttp("http://coordinator", transport=transport)
    with pytest.raises(WeftError) as sent:
        http.send(ASK, 1.0)
    with pytest.raises(WeftError) as streamed, http.stream(ASK, 1.0):
        pass
    http.close()
    asyncio.run(request_async())
    return [*caught, sent.value, streamed.value]


@pytest.mark.parametrize("wrapped", [False, True], ids=["as it came", "wrapped"])
@pytest.mark.parametrize("error_number", [errno.EMFILE, errno.ENFILE, errno.ENOMEM], ids=errno.errorcode.get)
def test_shortage_of_resources_means_not_sent(error_number: int, wrapped: bool) -> None:
    for error in failures(FailingTransport(error_number, wrapped=wrapped)):
        assert isinstance(error, Unreachable)
        assert error.temporary
        assert os.strerror(error_number) in str(error)


def test_silent_coordinator_elsewhere_is_not_to_be_started_here() -> None:
    for error in failures(FailingTransport(errno.ECONNREFUSED, wrapped=True)):
        assert isinstance(error, Unreachable)
        assert "is Weft running on that machine" in str(error)
        assert "start one" not in str(error)


def test_other_os_errors_leave_outcome_unknown() -> None:
    for error in failures(FailingTransport(errno.EPIPE, wrapped=False)):
        assert isinstance(error, Disconnected)
        assert error.temporary


def test_error_in_stream_block_is_not_replaced() -> None:
    async def read() -> None:
        http = AsyncHttpxHttp("http://coordinator", transport=AnsweringTransport())
        with pytest.raises(FileNotFoundError):
            async with http.stream(ASK, 1.0):
                raise FileNotFoundError
        await http.close()

    http = SyncHttpxHttp("http://coordinator", transport=AnsweringTransport())
    with pytest.raises(FileNotFoundError), http.stream(ASK, 1.0):
        raise FileNotFoundError
    http.close()
    asyncio.run(read())


def test_cancelled_requests_keep_no_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_module, "_CONNECTIONS_MAX", 2)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while await reader.readuntil(b"\r\n\r\n"):
                writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok")
        finally:
            writer.close()

    async def cancel_everywhere() -> None:
        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        http = AsyncHttpxHttp(f"http://127.0.0.1:{port}")
        # A request is cancelled after every number of steps of the event loop that it may take.
        for steps in range(60):
            request = asyncio.create_task(http.send(ASK, 5.0))
            for _ in range(steps):
                await asyncio.sleep(0)
            request.cancel()
            await asyncio.gather(request, return_exceptions=True)
        answers = await asyncio.gather(*(http.send(ASK, 5.0) for _ in range(4)))
        assert [got.body for got in answers] == [b"ok"] * 4
        await http.close()
        server.close()

    asyncio.run(cancel_everywhere())


@pytest.fixture
def private_server(tmp_path: Path) -> Iterator[str]:
    """Serve HTTPS under a certificate that only its own authority (itself) vouches for, and return the URL."""
    if not shutil.which("openssl"):
        pytest.skip("no openssl here to make a certificate with")
    certificate, key = tmp_path / "authority.pem", tmp_path / "server.key"
    asked = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=private"
    subprocess.run(
        [*asked.split(), "-addext", "subjectAltName=DNS:localhost", "-keyout", key, "-out", certificate],
        check=True,
        capture_output=True,
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, key)
    (tmp_path / "health").write_text("data")
    handler = partial(SilentHandler, directory=str(tmp_path))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"https://localhost:{server.server_port}"
        server.shutdown()


class SilentHandler(SimpleHTTPRequestHandler):
    """Serves files without a log."""

    def log_message(self, *_: object) -> None:
        """Log nothing."""


def test_private_authority_is_trusted_where_variable_names_it(
    private_server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in ("SSL_CERT_FILE", "SSL_CERT_DIR"):
        monkeypatch.delenv(variable, raising=False)
    with pytest.raises(Unreachable, match=r"was rejected: self-signed certificate; .* set SSL_CERT_FILE"):
        SyncHttpxHttp(private_server).send(ASK, 5.0)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
    assert SyncHttpxHttp(private_server).send(ASK, 5.0).body == b"data"


async def test_layers_trust_the_authorities_of_the_system(
    private_server: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def ask() -> bytes:
        async with closing(HttpxHttp()) as http:
            url = f"{private_server}/health"
            return (await http.send("GET", url, headers={}, body=b"", timeout_ms=30_000, answer_bytes_max=9)).body

    with pytest.raises(Unreachable, match="was rejected: self-signed certificate"):
        await ask()
    # OpenSSL takes this file for the system's own.
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "authority.pem"))
    assert await ask() == b"data"
