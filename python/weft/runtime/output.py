"""Keeps a server running when its output cannot be written: a closed pipe, a full disk, a reader that has stopped.

What cannot be written is dropped. Each message is tried, so the log continues as soon as there is a reader or some
space again.
"""

import io
import os
import select
import sys
from collections.abc import Buffer
from typing import Final

_WAIT_MS: Final = 100
"""How long a message waits for a slow reader. The server answers no request meanwhile."""
_STANDARD: Final = (0, 1, 2)


class LossyOutput(io.RawIOBase):
    """A descriptor to write to, which never fails and never blocks for long."""

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor
        self._poll = select.poll()
        self._poll.register(descriptor, select.POLLOUT)
        self._wait_ms = _WAIT_MS
        self._is_torn = False
        """Whether the last message was written in part."""

    def writable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._descriptor

    def isatty(self) -> bool:
        """Whether the output is a terminal."""
        return os.isatty(self._descriptor)

    def write(self, message: Buffer, /) -> int:
        """Write the message, or as much of it as possible. Returns its whole size in any case."""
        size_bytes = memoryview(message).nbytes
        rest = memoryview((b"\n" if self._is_torn else b"") + bytes(message))
        whole_bytes = len(rest)
        try:
            while rest and self._is_ready():
                # A pipe that is ready takes this much without blocking (pipe(7)).
                rest = rest[os.write(self._descriptor, rest[: select.PIPE_BUF]) :]
        except OSError:
            pass  # The log is the only place to report it to.
        self._is_torn = 0 < len(rest) < whole_bytes or (self._is_torn and len(rest) == whole_bytes)
        return size_bytes

    def _is_ready(self) -> bool:
        """Wait for the reader once. After that, drop messages at once until it reads again."""
        is_ready = bool(self._poll.poll(self._wait_ms))
        self._wait_ms = _WAIT_MS if is_ready else 0
        return is_ready


def ignore_output_errors() -> None:
    """Make standard output and standard error of this process lossy. To be called first in a server."""
    for descriptor in _STANDARD:
        try:
            os.fstat(descriptor)
        except OSError:
            # Otherwise the next file or socket would get this number, and log lines would be written into it.
            os.open(os.devnull, os.O_RDWR)
    sys.stdout = _text(1)
    sys.stderr = _text(2)


def _text(descriptor: int) -> io.TextIOWrapper:
    # The type stubs want a buffered file, but Python itself does the same for `python -u`.
    raw: io.BufferedWriter = LossyOutput(descriptor)  # type: ignore[assignment]
    return io.TextIOWrapper(raw, encoding="utf-8", errors="backslashreplace", line_buffering=True, write_through=True)
