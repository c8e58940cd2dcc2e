"""Gives a secret to this user's processes on this machine, over an abstract UNIX socket.

Unlike a variable, it is not sent along when a batch system starts a process on another machine. Unlike a file, it
disappears with its server. A client connects, and reads until the server closes the connection.
"""

import errno
import os
import signal
import socket
import threading
import time
from contextlib import suppress
from functools import cache
from typing import Final, NoReturn

from weft.runtime.peer_credentials import peer_of

_TIMEOUT_S: Final = 30.0
_RETRY_S: Final = 0.1
_SECRET_BYTES_MAX: Final = 4_096


def serve_secret(name: str, secret: bytes) -> None:
    """Serve it until this process exits, unless another process of this machine already does. Raises OSError."""
    try:
        listener = socket.create_server(f"\0{name}", family=socket.AF_UNIX, backlog=socket.SOMAXCONN)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            return
        raise
    # The thread inherits the mask, and so leaves all signals to the main thread.
    before = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    threading.Thread(target=_serve, args=(listener, secret), name="secret", daemon=True).start()
    signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _serve(listener: socket.socket, secret: bytes) -> NoReturn:
    while True:
        try:
            connection, _ = listener.accept()
        except OSError:
            time.sleep(_RETRY_S)  # This process has no free descriptor.
            continue
        with connection, suppress(OSError):
            if peer_of(connection).user in (0, os.geteuid()):
                connection.send(secret, socket.MSG_DONTWAIT | socket.MSG_NOSIGNAL)


@cache
def fetch_secret(name: str) -> bytes:
    """The secret of the server with this name. Raises OSError."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_TIMEOUT_S)
        connection.connect(f"\0{name}")
        # Any user can see the name, and take it on a machine where it is still free.
        if peer_of(connection).user not in (0, os.geteuid()):
            raise PermissionError(errno.EACCES, "the socket belongs to another user")
        with connection.makefile("rb") as stream:
            secret = stream.read(_SECRET_BYTES_MAX)
    if not secret:
        raise PermissionError(errno.EACCES, "it serves another user")
    return secret
