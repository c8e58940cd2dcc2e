"""The HTTP server: binds a socket, serves an app, and stops on a signal."""

import asyncio
import contextlib
import resource
import signal
import socket
import ssl
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

import uvicorn

from weft.api.server.asgi import ASGIApp
from weft.api.server.connection import CONNECTIONS_MAX, Connection, IdleConnections
from weft.api.server.held_bytes import HeldBytes
from weft.config import join_address
from weft.config.addresses import check_host
from weft.model.constants import DRAIN_MS_MAX, KIB
from weft.model.errors import Misconfigured
from weft.runtime.native_core import has_core

OPEN_FILES_SPARE: Final = 256
"""File descriptors that a server reserves for its journal and its layers."""
MEMORY_PER_CONNECTION: Final = 256 * KIB
"""A connection with TLS and a small request takes up to 100 KiB. The rest is for the state and large requests."""
IDLE_S_MAX: Final = 75
"""When an idle connection is closed. Clients keep theirs for a shorter time, so that usually the client closes it."""

BACKLOG = 16_384
"""Connections that the kernel queues while the event loop is busy, enough for a whole cluster that reconnects at once.
The kernel may limit it further (`net.core.somaxconn`); refused clients try again."""


def bind(
    host: str, port: int, *, host_variable: str = "COORDINATOR_HOST", port_variable: str = "COORDINATOR_PORT"
) -> socket.socket:
    """Bind a socket, without listening yet. Raises `Misconfigured` with advice if the address is not available."""
    check_host(host, host_variable)
    address = join_address(host, port)
    try:
        family, kind, protocol, _, where = socket.getaddrinfo(
            host.strip("[]"), port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )[0]
        bound = socket.socket(family, kind, protocol)
    except OSError as error:
        raise Misconfigured(f"cannot listen on {address}: {error.strerror}", variable=host_variable) from error
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if where[0] == "::":
            # Every address includes those of IPv4, whatever the system's default is.
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        bound.bind(where)
    except OSError as error:
        bound.close()
        raise Misconfigured(
            f"cannot listen on {address}: {error.strerror}; stop what uses it, or choose another port with --port",
            variable=port_variable,
        ) from error
    return bound


class HttpServer(uvicorn.Server):
    """A uvicorn server with our own signal handling, so that the process exits with status 0."""

    def __init__(
        self,
        app: ASGIApp,
        on_listening: Callable[[], None],
        on_drain: Callable[[], None],
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """With `tls`, the same port answers HTTPS too. It can be replaced for later connections.

        The number of connections is limited to what fits into memory.
        """
        self.tls = tls
        idle = IdleConnections(_connections_max())
        if (memory_bytes := _memory_bytes()) is not None:
            idle.connections_max = min(idle.connections_max, memory_bytes // MEMORY_PER_CONNECTION)
        # uvicorn makes each connection by calling this.
        connection: Any = partial(self._new_connection, idle=idle, held=HeldBytes())
        super().__init__(
            uvicorn.Config(
                app,
                loop="none",
                http=connection,
                ws="none",
                lifespan="off",
                log_config=None,
                access_log=False,
                server_header=False,
                backlog=BACKLOG,
                timeout_keep_alive=IDLE_S_MAX,
                timeout_graceful_shutdown=DRAIN_MS_MAX // 1_000,
            )
        )
        self._on_listening = on_listening
        self._on_drain = on_drain

    def _new_connection(self, **arguments: Any) -> Connection:
        return Connection(tls=self.tls, **arguments)

    def disconnect_unless(self, is_valid: Callable[[bytes | None], bool]) -> None:
        """Close the connections whose last request has no valid Authorization header, with their streams."""
        for connection in list(self.server_state.connections):
            assert isinstance(connection, Connection), "this server makes no others"
            if connection.cycle is not None and not is_valid(dict(connection.headers).get(b"authorization")):
                connection.transport.abort()

    def set_header(self, name: bytes, value: bytes) -> None:
        """Send this header with every answer from now on."""
        if not self.config.loaded:
            self.config.load()
        # uvicorn rebuilds the second list from the first every second.
        for headers in (self.config.encoded_headers, self.server_state.default_headers):
            headers[:] = [*(one for one in headers if one[0] != name), (name, value)]

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Listen, then call `on_listening`."""
        await super().startup(sockets)
        self._on_listening()

    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Handle signals: the first SIGTERM or SIGINT lets requests finish, the second cancels them."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self.stop)
        try:
            yield
        finally:
            for number in (signal.SIGTERM, signal.SIGINT):
                loop.remove_signal_handler(number)

    def stop(self) -> None:
        """Begin to stop; called again, stop at once."""
        self.force_exit = self.should_exit
        self.should_exit = True
        self._on_drain()


def _memory_bytes() -> int | None:
    """The memory of this machine or of its cgroup; None without the Rust core."""
    if not has_core():
        return None
    from weft.dataplane.machine import measure_memory

    return measure_memory().total_bytes


def _connections_max() -> int:
    """Raise the limit on open files as far as allowed; returns how many connections it permits."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = CONNECTIONS_MAX + OPEN_FILES_SPARE
    if soft != resource.RLIM_INFINITY and soft < wanted:
        soft = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    return (
        CONNECTIONS_MAX
        if soft == resource.RLIM_INFINITY
        else min(CONNECTIONS_MAX, max(soft // 2, soft - OPEN_FILES_SPARE))
    )
