"""How `weft guest send` and others reach the process that serves a guest on this machine.

A socket without a file, which ends with its process: the name of a guest that runs here is taken. A request is a line
of JSON, and so is its answer.
"""

import contextlib
import os
import socket
import time
from collections.abc import Iterator
from typing import Final

import msgspec

from weft.api.client.type_info import prepared
from weft.model.decoding import decode_json
from weft.model.errors import BadArgument, Unreachable
from weft.runtime.closing import Closeable
from weft.runtime.peer_credentials import peer_of
from weft.runtime.readable import is_readable

_REQUEST_S: Final = 5.0
_PAUSE_S: Final = 0.02
_LINE_BYTES_MAX: Final = 64 << 10
_PREFIX: Final = "\0weft-guest-"


class GuestRequest(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a command wants. `local_bytes` is for `reclaim`, and `node` for `send`."""

    wanted: str
    local_bytes: int = 0
    node: str | None = None


class GuestAnswer(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What became of it: a text for people, or the reason why not."""

    text: str = ""
    error: str = ""
    steps_s: dict[str, float] = {}


class ControlSocket(Closeable):
    """Receives the requests for one guest."""

    def __init__(self, name: str, timeout_s: float = 0.0) -> None:
        """Listen. Raises BadArgument if a guest of this name still runs on this machine after `timeout_s`."""
        self._listener = socket.socket(socket.AF_UNIX)
        ends_at = time.monotonic() + timeout_s
        while True:
            try:
                self._listener.bind(_PREFIX + name)
                break
            except OSError:
                if time.monotonic() >= ends_at:
                    self._listener.close()
                    raise BadArgument(
                        f"a guest called {name!r} is already running on this machine, possibly as another user; choose "
                        "another name"
                    ) from None
                time.sleep(_PAUSE_S)
        self._listener.listen(4)

    def fileno(self) -> int:
        """Readable when a request waits."""
        return self._listener.fileno()

    @contextlib.contextmanager
    def receive(self) -> Iterator["Received | None"]:
        """The next request; None if it came from another user, was none, or its user has given up waiting."""
        connection, _ = self._listener.accept()
        with connection:
            connection.settimeout(_REQUEST_S)
            request = None
            with contextlib.suppress(OSError, msgspec.DecodeError):
                if _is_trusted(connection):
                    request = decode_json(_read_line(connection), prepared(GuestRequest))
            received = None if request is None else Received(request, connection)
            yield received if received and not received.is_given_up else None

    def close(self) -> None:
        """Free the name."""
        self._listener.close()


class Received:
    """A request that waits for its answer."""

    def __init__(self, request: GuestRequest, connection: socket.socket) -> None:
        self.request = request
        self._connection = connection

    @property
    def is_given_up(self) -> bool:
        """Whether the command has ended before its answer, as after Ctrl-C. It must not be carried out then."""
        # It sends nothing after its request, so there is something to read only at its end.
        return is_readable(self._connection)

    def answer(self, answer: GuestAnswer) -> None:
        """Send the answer. The command may have been ended meanwhile."""
        with contextlib.suppress(OSError):
            self._connection.sendall(msgspec.json.encode(answer) + b"\n")


def ask_guest(name: str, request: GuestRequest, timeout_s: float) -> GuestAnswer:
    """Send a request to the process that serves a guest here. Raises Unreachable if none does."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout_s)
        try:
            connection.connect(_PREFIX + name)
            if not _is_trusted(connection):
                raise Unreachable(f"another user's program is impersonating guest {name!r}")
            connection.sendall(msgspec.json.encode(request) + b"\n")
            return decode_json(_read_line(connection), prepared(GuestAnswer))
        except ConnectionRefusedError:
            raise Unreachable(
                f"no guest called {name!r} runs on this machine; `weft guest list` shows where each runs"
            ) from None
        except (OSError, msgspec.DecodeError) as error:
            raise Unreachable(f"the process that serves the guest {name!r} did not respond: {error}") from error


def _is_trusted(connection: socket.socket) -> bool:
    """Whether root or this user is at the other end. Any user may take such a name."""
    return peer_of(connection).user in (0, os.geteuid())


def _read_line(connection: socket.socket) -> bytes:
    line = b""
    while not line.endswith(b"\n") and len(line) < _LINE_BYTES_MAX:
        part = connection.recv(_LINE_BYTES_MAX)
        if not part:
            break
        line += part
    return line
