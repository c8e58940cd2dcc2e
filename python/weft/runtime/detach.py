"""Continues a command in the background, and lets the command that the user typed return once it is ready."""

import os
import signal
import sys
from collections.abc import Callable
from typing import Final

from weft.runtime.command_failed import CommandFailed
from weft.runtime.readable import is_readable

_READY_S: Final = 120.0
"""Longer than a request to the coordinator may take."""


def detach() -> Callable[[], None]:
    """Fork, and return only in the child, which calls the result when it is ready. Call it before starting threads.

    Until then the child prints to the terminal, and if it exits, the parent exits with the same status.
    """
    reading, writing = os.pipe()
    if child := os.fork():
        os.close(writing)
        sys.exit(_await(child, reading))
    os.close(reading)

    def ready() -> None:
        os.setsid()
        # A script that captures the output waits until every copy of its pipe is closed.
        nothing = os.open(os.devnull, os.O_RDWR)
        for stream in range(3):
            os.dup2(nothing, stream)
        os.close(nothing)
        os.write(writing, b"!")
        os.close(writing)

    return ready


def _await(child: int, reading: int) -> int:
    if not is_readable(reading, _READY_S):
        os.kill(child, signal.SIGKILL)
        raise CommandFailed(f"not ready after {_READY_S:.0f} s; run the command without --background to see why")
    if os.read(reading, 1):
        return 0
    return max(1, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
