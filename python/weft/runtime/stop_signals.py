"""The signals that stop a process which holds data: the first begins an orderly stop, and a later one ends it."""

import asyncio
import signal
from collections.abc import Callable
from typing import Final

REPEAT_S: Final = 1.0
"""Signals within this time are one request. A supervisor, `timeout` and the kernel may each send their own."""


def handle_stop_signals(stop: Callable[[], None], force: Callable[[], None]) -> None:
    """Install handlers in the running loop. SIGHUP never forces, and stays ignored under `nohup`."""
    loop, first_s = asyncio.get_running_loop(), None

    def handle(number: int) -> None:
        nonlocal first_s
        if first_s is None:
            first_s = loop.time()
            stop()
        elif number != signal.SIGHUP and loop.time() > first_s + REPEAT_S:
            force()

    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:
            loop.add_signal_handler(number, handle, number)
