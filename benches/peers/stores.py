"""Shared by the programs for redis and memcached: a plain Python socket as the client, and the server's process.

Both products answer requests; they have no one-sided transfers. There is one value for each piece of 64 MiB, and each
is received into its own place of an existing buffer. A single value would stay in the CPUs' caches, unlike the bytes
that the other products move.
"""

import socket
import time
from collections.abc import Callable

from timing import FILLED, START_SECONDS_MAX, WALK_BYTES, Operation, daemon, finish, measure, operations

SPACE_BYTES = WALK_BYTES + (1 << 20)


class Connection:
    """One connection with a buffer for answers."""

    def __init__(self, port: int) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        while True:
            try:
                self._socket = socket.create_connection(("127.0.0.1", port), timeout=START_SECONDS_MAX)
                break
            except OSError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.02)
        # Python polls a socket with a time-out before every call. A blocking socket is faster.
        self._socket.settimeout(None)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.answer = memoryview(bytearray(SPACE_BYTES))

    def ask(self, parts: list[bytes], answer_bytes: int, at: int = 0) -> None:
        """Sends a request, and receives an answer of known length into the buffer, from `at` on."""
        for part in parts:
            self._socket.sendall(part)
        got, end = at, at + answer_bytes
        while got < end:
            more = self._socket.recv_into(self.answer[got:end])
            assert more, "the server closed"
            got += more


def key(operation: Operation, offset: int) -> bytes:
    """The key of one piece. All keys have the same length, so that all answers have too."""
    return b"k%08d.%05d" % (operation.size_bytes, offset // operation.size_bytes)


def keys(operation: Operation) -> list[bytes]:
    """The keys of all pieces."""
    return [key(operation, offset) for offset in range(0, WALK_BYTES, operation.size_bytes)]


def run(command: list[str], port: int, make: Callable[[Connection, Operation, bytes], Callable[[int], None]]) -> None:
    """Starts the server, measures each operation by the call that `make` returns, and ends both processes."""
    wanted = operations()
    server = daemon(command)
    try:
        connection = Connection(port)
        results = {}
        for operation in wanted:
            value = bytes([FILLED]) * operation.size_bytes
            results[operation.name] = measure(operation, make(connection, operation, value))
    finally:
        server.kill()
        server.wait(timeout=START_SECONDS_MAX)
    finish(results)
