"""Messages and open files between two processes of one user on one machine, over an abstract UNIX socket.

Such a socket has no permissions, and disappears with its process. So each side checks who the other one is.
"""

import asyncio
import errno
import os
import socket
import struct
from collections.abc import Sequence
from typing import Final, Self

import msgspec

from weft.model.decoding import UNDECODABLE
from weft.runtime.closing import Closeable
from weft.runtime.peer_credentials import peer_of

_HEAD: Final = struct.Struct("<QQ")
"""The length of a message, and the number of its files."""
_BYTES_AT_ONCE: Final = 1 << 20
_FILES_AT_ONCE: Final = 250
"""The kernel passes at most 253 with one call."""


class LocalChannel(Closeable):
    """A connection. Its methods block, and raise OSError. `files` are those received, until it is closed."""

    def __init__(self, connection: socket.socket) -> None:
        self._socket = connection
        self.files: list[int] = []
        self.peer_process, self.peer_user, _ = peer_of(connection)

    @classmethod
    def connect(cls, name: str) -> Self:
        """Connect to a listener. The caller checks who that is."""
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        try:
            connection.connect(f"\0{name}")
        except OSError:
            connection.close()
            raise
        return cls(connection)

    def send(self, message: object, timeout_s: float, files: Sequence[int] = ()) -> None:
        """Send a message, and copies of these descriptors."""
        content = msgspec.msgpack.encode(message)
        self._socket.settimeout(timeout_s)
        self._socket.sendall(_HEAD.pack(len(content), len(files)) + content)
        for first in range(0, len(files), _FILES_AT_ONCE):
            socket.send_fds(self._socket, [b"F"], files[first : first + _FILES_AT_ONCE])

    def receive[T](self, kind: type[T], timeout_s: float) -> T:
        """Receive a message, and append its descriptors to `files`."""
        self._socket.settimeout(timeout_s)
        length, count = _HEAD.unpack(self._read(_HEAD.size))
        content = self._read(length)
        for first in range(0, count, _FILES_AT_ONCE):
            mark, files, _, _ = socket.recv_fds(self._socket, 1, _FILES_AT_ONCE)
            self.files += files
            if len(files) != min(_FILES_AT_ONCE, count - first):
                raise OSError(errno.EMFILE, "too many open files; raise `ulimit -n`") if mark else _closed()
        try:
            return msgspec.msgpack.decode(content, type=kind)
        except UNDECODABLE as error:
            raise OSError(errno.EPROTO, f"unexpected message from the other process: {error}") from error

    def close(self) -> None:
        """Close the connection, and the received descriptors."""
        self._socket.close()
        while self.files:
            os.close(self.files.pop())

    def _read(self, length: int) -> bytearray:
        """Takes memory only for the bytes that arrive, because the length may be wrong."""
        content = bytearray()
        while len(content) < length:
            if not (piece := self._socket.recv(min(length - len(content), _BYTES_AT_ONCE))):
                raise _closed()
            content += piece
        return content


def listen_locally(name: str) -> socket.socket:
    """Listen under a name. Raises OSError if it is taken."""
    listener = socket.create_server(f"\0{name}", family=socket.AF_UNIX)
    listener.setblocking(False)
    return listener


async def accept_own_user(listener: socket.socket) -> LocalChannel:
    """The next connection from this user or from root. Others are closed."""
    while True:
        channel = LocalChannel((await asyncio.get_running_loop().sock_accept(listener))[0])
        if channel.peer_user in (0, os.geteuid()):
            return channel
        channel.close()


def _closed() -> OSError:
    return ConnectionResetError(errno.ECONNRESET, "the other process has exited or given up")
