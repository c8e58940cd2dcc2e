"""Lets a program cap what the lender on its machine lends, for as long as the program runs.

A lender offers the memory that is idle now, including what a program that has just started is about to need. The
program connects to an abstract Unix socket and sends one number. The cap ends with the connection, so a killed program
leaves nothing behind.
"""

import hmac
import os
import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from weft.runtime.peer_credentials import peer_of

_CAP: Final = struct.Struct("Q")
_KIND: Final = socket.SOCK_SEQPACKET | socket.SOCK_NONBLOCK


def caps_socket_name(secret: bytes, node: str) -> str:
    """The name of a node's socket. Other users cannot guess it, and so cannot bind it first."""
    return "weft-caps-" + hmac.digest(secret, f"lending caps of {node}".encode(), "sha256").hex()[:32]


@contextmanager
def cap_lending(name: str, cap_bytes: int) -> Iterator[None]:
    """Hold a cap during the block. Does nothing if no lender listens: then none can take the memory."""
    with socket.socket(socket.AF_UNIX, _KIND) as connection:
        with suppress(ConnectionError):
            connection.connect(f"\0{name}")
            connection.send(_CAP.pack(cap_bytes))
        yield


class LendingCaps:
    """The lender's side. It never blocks, and accepts caps only from its own user."""

    def __init__(self, name: str) -> None:
        self._listener = socket.socket(socket.AF_UNIX, _KIND)
        self._listener.bind(f"\0{name}")
        self._listener.listen(socket.SOMAXCONN)
        self._caps: dict[socket.socket, int | None] = {}

    def lowest(self) -> int | None:
        """The lowest cap of the programs that run now, in bytes; None if there is none."""
        self._accept()
        for connection in list(self._caps):
            if not self._read(connection):
                del self._caps[connection]
                connection.close()
        return min((cap for cap in self._caps.values() if cap is not None), default=None)

    def close(self) -> None:
        """Stop listening."""
        for connection in (self._listener, *self._caps):
            connection.close()

    def _accept(self) -> None:
        # Ends when no connection waits. At the limit of open files, the others wait for the next call.
        with suppress(OSError):
            while True:
                connection, _ = self._listener.accept()
                if peer_of(connection).user == os.geteuid():
                    self._caps[connection] = None
                else:
                    connection.close()

    def _read(self, connection: socket.socket) -> bool:
        """Take in what a program has sent, and return whether it is still connected."""
        try:
            while len(record := connection.recv(_CAP.size, socket.MSG_DONTWAIT)) == _CAP.size:
                [self._caps[connection]] = _CAP.unpack(record)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False
