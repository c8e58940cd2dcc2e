"""Single keys for a screen that is redrawn."""

import os
import termios
import time
import tty
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from weft.runtime.readable import is_readable

_INPUT: Final = 0


@contextmanager
def keyboard() -> Iterator[Callable[[bytes, float], bool]]:
    """Read keys without Enter or an echo. Yields a function that waits some seconds for one of the given keys."""
    saved = None
    # A background process would be stopped for touching the terminal.
    with suppress(OSError, termios.error):
        if os.tcgetpgrp(_INPUT) == os.getpgrp():
            saved = termios.tcgetattr(_INPUT)

    def is_pressed(keys: bytes, timeout_s: float) -> bool:
        deadline_s = time.monotonic() + timeout_s
        if saved is not None:
            # Each time, because the shell resets the terminal after Ctrl-Z.
            tty.setcbreak(_INPUT, termios.TCSANOW)
            while is_readable(_INPUT, deadline_s - time.monotonic()):
                if set(typed := os.read(_INPUT, 64)) & set(keys):
                    return True
                if not typed or time.monotonic() > deadline_s:
                    break
        time.sleep(max(0.0, deadline_s - time.monotonic()))
        return False

    try:
        yield is_pressed
    finally:
        if saved is not None:
            with suppress(termios.error):
                termios.tcsetattr(_INPUT, termios.TCSANOW, saved)
