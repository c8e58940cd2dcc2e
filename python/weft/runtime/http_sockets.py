"""A transport for httpx that sends requests over kept sockets, and reads each response whole.

httpx's own transport takes more CPU time for a small request than the coordinator needs to answer it. This one raises
the same errors. It takes no lock, so a finalizer or a signal handler may interrupt it anywhere.
"""

import queue
import select
import socket
import ssl
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, override

from weft.runtime.http_exchange import IDLE_S_MAX, ResponseParser, encode_request
from weft.runtime.httpx_import import httpx

_PART_BYTES: Final = 64 << 10


class _Idle(NamedTuple):
    connection: socket.socket
    since_s: float


class SocketTransport(httpx.BaseTransport):
    """Up to `connections_max` concurrent requests, from any threads.

    `vet` gets each new connection before anything is sent on it, and may raise.
    """

    def __init__(
        self, context: ssl.SSLContext, connections_max: int, vet: Callable[[socket.socket], None] | None = None
    ) -> None:
        self._context = context
        self._vet = vet
        self._idle: dict[tuple[str, bytes], deque[_Idle]] = {}
        """By scheme and address. The last used connection is at the end and used first, so that others may expire."""
        self._turns = queue.SimpleQueue[None]()
        for _ in range(connections_max):
            self._turns.put(None)
        self._is_closed = False

    @override
    def handle_request(self, request: httpx.Request) -> httpx.Response:
        timeouts = request.extensions["timeout"]
        try:
            self._turns.get(timeout=timeouts["pool"])
        except queue.Empty:
            raise httpx.PoolTimeout(f"all connections were in use for {timeouts['pool']:g} s") from None
        try:
            return self._send(request, timeouts["connect"], timeouts["read"])
        finally:
            self._turns.put(None)

    @override
    def close(self) -> None:
        """Close the idle connections now, and the others after their requests."""
        self._is_closed = True
        for idle in list(self._idle.values()):
            with suppress(IndexError):
                while True:
                    idle.pop().connection.close()

    def _send(self, request: httpx.Request, connect_s: float, quiet_s: float) -> httpx.Response:
        encoded, parser = encode_request(request), ResponseParser()
        idle = self._idle.setdefault((request.url.scheme, request.url.netloc), deque())
        connection = _take_open(idle) or self._connect(request.url, connect_s)
        try:
            connection.settimeout(quiet_s)
            response = _exchange(connection, encoded, parser)
        except BaseException:
            connection.close()
            raise
        if parser.keeps_connection:
            idle.append(_Idle(connection, time.monotonic()))
        else:
            connection.close()
        if self._is_closed:
            self.close()
        return response

    def _connect(self, url: httpx.URL, timeout_s: float) -> socket.socket:
        host, is_tls = url.raw_host.decode("ascii"), url.scheme == "https"
        try:
            connection = socket.create_connection((host, url.port or (443 if is_tls else 80)), timeout_s)
            try:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                if self._vet is not None:
                    self._vet(connection)
                return self._context.wrap_socket(connection, server_hostname=host) if is_tls else connection
            except BaseException:
                connection.close()
                raise
        except TimeoutError as error:
            raise httpx.ConnectTimeout(str(error)) from error
        except OSError as error:
            raise httpx.ConnectError(str(error)) from error


def _take_open(idle: deque[_Idle]) -> socket.socket | None:
    """The last used connection that the server has not closed. Closes those that have expired."""
    with suppress(IndexError):
        while time.monotonic() - idle[0].since_s > IDLE_S_MAX:
            idle.popleft().connection.close()
        while True:
            connection, poll = idle.pop().connection, select.poll()
            poll.register(connection, select.POLLIN)
            if not poll.poll(0):
                return connection
            connection.close()
    return None


def _exchange(connection: socket.socket, request: bytes, parser: ResponseParser) -> httpx.Response:
    try:
        # A server may refuse a request, and close the connection, before it has read the body.
        with suppress(ConnectionError, ssl.SSLError):
            unsent = memoryview(request)
            while unsent:
                # Unlike in `sendall`, the timeout applies to each part, so a slow link is no failure.
                unsent = unsent[connection.send(unsent[:_PART_BYTES]) :]
        while (response := parser.feed(connection.recv(_PART_BYTES))) is None:
            pass
    except TimeoutError as error:
        raise httpx.ReadTimeout(str(error)) from error
    except OSError as error:
        raise httpx.ReadError(str(error)) from error
    return response
