"""Interrupting a demo at any moment."""

import os
import signal
import subprocess
import sys
import time

import pytest

from weft.cli.demo.interrupt import handle_interrupts
from weft.runtime.command_failed import CommandFailed

DEADLINE_S = 20.0

# Python ignores exceptions that are raised in a destructor.
PROGRAM = """
import os, signal, time
from weft.cli.demo.interrupt import handle_interrupts
from weft.cli.failure import CommandFailed

class Ending:
    def __del__(self):
        os.kill(os.getpid(), signal.SIGINT)
        time.sleep(0.01)

try:
    with handle_interrupts():
        Ending()
        time.sleep(15)
except CommandFailed as stopped:
    print(stopped)
"""


def test_interrupt_ignored_by_python_is_raised_again() -> None:
    started = time.monotonic()
    ended = subprocess.run(
        [sys.executable, "-c", PROGRAM],
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert ended.stdout.startswith("interrupted; all demo processes"), ended.stderr
    assert "Exception ignored" in ended.stderr
    assert time.monotonic() - started < 10


def interrupt(number: signal.Signals) -> None:
    with handle_interrupts():
        os.kill(os.getpid(), number)
        time.sleep(5)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_interrupted_demo_ends_with_message(number: signal.Signals) -> None:
    before = {one: signal.getsignal(one) for one in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGALRM)}
    try:
        with pytest.raises(CommandFailed, match="interrupted; all demo processes"):
            interrupt(number)
        assert signal.getitimer(signal.ITIMER_REAL) == (0.0, 0.0)
    finally:
        for one, handler in before.items():
            signal.signal(one, handler)
