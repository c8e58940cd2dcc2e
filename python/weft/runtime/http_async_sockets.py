"""As `http_sockets.py`, for asyncio. Nodes send their heartbeats through it, and every new region waits for two."""

import asyncio
import select
import socket
import ssl
import time
from collections.abc import Callable
from typing import cast, override

from weft.runtime.http_exchange import IDLE_S_MAX, ResponseParser, encode_request
from weft.runtime.httpx_import import httpx


class _Connection(asyncio.Protocol):
    """Carries one request at a time."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._parser = ResponseParser()
        self._response: asyncio.Future[httpx.Response] | None = None
        """That of the request in progress."""
        self._received_s = time.monotonic()

    @property
    def is_usable(self) -> bool:
        """Whether it can carry another request. The event loop may not have seen yet that the server has closed it."""
        if self.transport.is_closing() or time.monotonic() - self._received_s > IDLE_S_MAX:
            return False
        poll = select.poll()
        poll.register(self.transport.get_extra_info("socket"), select.POLLIN)
        return not poll.poll(0)

    async def exchange(self, request: bytes, quiet_s: float) -> httpx.Response:
        """Send a request. It times out if no byte is sent or received for `quiet_s`."""
        response = self._response = asyncio.Future[httpx.Response]()
        self._parser, is_kept = ResponseParser(), False
        try:
            self.transport.write(request)
            await self._await(response, quiet_s)
            # A server may refuse a request before it has read the body.
            is_kept = self._parser.keeps_connection and not self.transport.get_write_buffer_size()
            return response.result()
        finally:
            self._response = None
            if not response.cancel():
                response.exception()  # Otherwise asyncio would log the error of a cancelled request.
            if not is_kept:
                self.transport.abort()

    async def _await(self, response: asyncio.Future[httpx.Response], quiet_s: float) -> None:
        active_s, unsent_bytes = time.monotonic(), self.transport.get_write_buffer_size()
        while not response.done():
            if (left_bytes := self.transport.get_write_buffer_size()) < unsent_bytes:
                active_s, unsent_bytes = time.monotonic(), left_bytes
            if (left_s := max(active_s, self._received_s) + quiet_s - time.monotonic()) <= 0:
                raise httpx.ReadTimeout("timed out")
            await asyncio.wait([response], timeout=left_s)

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    @override
    def data_received(self, data: bytes) -> None:
        self._received_s = time.monotonic()
        if self._response is None or self._response.done():
            self.transport.abort()
        else:
            self._feed(self._response, data)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._response is None or self._response.done():
            return
        if exc is None:
            self._feed(self._response, b"")
        else:
            error = httpx.ReadError(str(exc))
            error.__cause__ = exc
            self._response.set_exception(error)

    def _feed(self, waiting: asyncio.Future[httpx.Response], data: bytes) -> None:
        try:
            if (response := self._parser.feed(data)) is not None:
                waiting.set_result(response)
        except httpx.RemoteProtocolError as error:
            waiting.set_exception(error)


class AsyncSocketTransport(httpx.AsyncBaseTransport):
    """For one request at a time, as `HttpPool` ensures. `vet` is as in `SocketTransport`."""

    def __init__(self, context: ssl.SSLContext, vet: Callable[[socket.socket], None] | None = None) -> None:
        self._context = context
        self._vet = vet
        self._connections: dict[tuple[str, bytes], _Connection] = {}
        """By scheme and address."""

    @override
    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        timeouts, encoded = request.extensions["timeout"], encode_request(request)
        key = (request.url.scheme, request.url.netloc)
        if key in self._connections and not self._connections[key].is_usable:
            self._connections.pop(key).transport.abort()
        if key not in self._connections:
            self._connections[key] = await self._connect(request.url, timeouts["connect"])
        return await self._connections[key].exchange(encoded, timeouts["read"])

    @override
    async def aclose(self) -> None:
        """Close the connections, also one in use."""
        while self._connections:
            self._connections.popitem()[1].transport.abort()
        await asyncio.sleep(0)  # The event loop closes their sockets.

    async def _connect(self, url: httpx.URL, timeout_s: float) -> _Connection:
        host, is_tls, step = url.raw_host.decode("ascii"), url.scheme == "https", "the connection"
        loop, port = asyncio.get_running_loop(), url.port or (443 if is_tls else 80)
        try:
            async with asyncio.timeout(timeout_s):
                plain, connection = await loop.create_connection(_Connection, host, port)
            try:
                if self._vet is not None:
                    self._vet(plain.get_extra_info("socket"))
                if is_tls:
                    step = "the handshake"
                    _check_open(plain)
                    async with asyncio.timeout(timeout_s):
                        secured = await loop.start_tls(plain, connection, self._context, server_hostname=host)
                    _check_open(plain)
                    connection.transport = cast("asyncio.Transport", secured)
            except BaseException:
                plain.abort()
                raise
        except TimeoutError as error:
            raise httpx.ConnectTimeout(f"{step} timed out") from error
        except OSError as error:
            raise httpx.ConnectError(str(error)) from error
        return connection


def _check_open(transport: asyncio.BaseTransport) -> None:
    """On a closed connection, uvloop's `start_tls` logs a traceback and succeeds."""
    if transport.is_closing():
        raise ConnectionResetError("the server closed the connection before the handshake had ended")
