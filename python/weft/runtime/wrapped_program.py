"""Waits for the program of a wrapper, and makes the wrapper stop and exit as the program does."""

import os
import signal
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, NoReturn

from weft.runtime.signal_relay import STOPPING, SignalRelay

TERMINATING: Final = frozenset({signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT})
"""The signals with which a user or a scheduler asks a job to exit."""
_REACTION_S: Final = 10.0
"""A program that exits within this time after SIGINT or SIGTERM is taken to have exited because of it. The other two
must kill it, because programs also use them to reload or to print their state."""
_POLL_S: Final = 0.05
_CHANGES: Final = os.WEXITED | os.WSTOPPED | os.WNOHANG | os.WNOWAIT


class Ending(NamedTuple):
    """How a program has ended."""

    status: int
    """Its exit status, or 128 plus the number of the signal that killed it."""
    was_asked: bool = False
    """Whether it exited in response to one of `TERMINATING`."""
    is_interrupt: bool = False
    """Whether it died of a SIGINT to the whole process group, such as Ctrl-C."""
    skips_finalization: bool = False
    """Whether the wrapper exits without exit handlers and without freeing its modules, which takes about 10 ms."""

    def exit(self) -> NoReturn:
        """Exit with the status. A shell continues its script after Ctrl-C unless its child dies of the signal."""
        if self.is_interrupt:
            _raise_with_default_action(signal.SIGINT)
        if self.skips_finalization:
            os._exit(self.status)
        sys.exit(self.status)


def await_ending(
    program: int,
    relay: SignalRelay,
    *,
    on_signal: Callable[[signal.struct_siginfo], None],
    may_stop: Callable[[float], bool] = lambda _: True,
) -> Ending:
    """Wait until this child exits, and leave it to the caller to reap. `on_signal` forwards each signal.

    When job control stops the program, this process stops too, because the shell waits for it. It first waits until
    `may_stop` agrees, which gets the time at which the program stopped.
    """
    received_s: dict[int, float] = {}
    stopped_s: float | None = None
    is_stop_requested, timeout_s = False, None
    while True:
        arrived = relay.wait(timeout_s)
        if arrived is not None:
            on_signal(arrived)
            received_s[arrived.si_signo] = time.monotonic()
            if arrived.si_signo in STOPPING or arrived.si_signo == signal.SIGCONT:
                is_stop_requested, stopped_s = arrived.si_signo in STOPPING, None
        change, timeout_s = os.waitid(os.P_PID, program, _CHANGES), None
        if change is None:
            stopped_s = None
        elif change.si_code != os.CLD_STOPPED:
            # The signal that killed the program may still be pending here.
            if not signal.sigpending() & TERMINATING:
                return _ending(change, received_s, relay)
        elif is_stop_requested or _is_in_foreground():
            stopped_s, timeout_s = stopped_s or time.monotonic(), _POLL_S
            if may_stop(stopped_s):
                stop_until_continued(change.si_status)


def stop_until_continued(number: int) -> None:
    """Stop this process with one of the stop signals, unless a SIGCONT has overtaken it."""
    if signal.SIGCONT in signal.sigpending():
        return
    if number == signal.SIGSTOP:
        signal.raise_signal(number)
    else:
        _raise_with_default_action(number)


def _ending(change: "os.waitid_result", received_s: dict[int, float], relay: SignalRelay) -> Ending:
    killer = None if change.si_code == os.CLD_EXITED else change.si_status
    since_s = time.monotonic() - _REACTION_S
    heeded = (one for one in (signal.SIGINT, signal.SIGTERM) if signal.getsignal(one) != signal.SIG_IGN)
    has_reacted = any(received_s.get(one, since_s) > since_s for one in heeded)
    return Ending(
        status=change.si_status if killer is None else 128 + killer,
        was_asked=has_reacted or killer in TERMINATING & received_s.keys(),
        is_interrupt=killer == signal.SIGINT and relay.was_group_interrupted,
    )


def _raise_with_default_action(number: int) -> None:
    """Take the default action of a blocked signal."""
    before = signal.signal(number, signal.SIG_DFL)
    signal.raise_signal(number)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    signal.pthread_sigmask(signal.SIG_BLOCK, {number})
    signal.signal(number, before)


def _is_in_foreground() -> bool:
    """Whether this process is in the foreground job of its parent, which is then a shell that waits for it to stop."""
    with suppress(OSError):
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
        try:
            return os.tcgetpgrp(terminal) == os.getpgrp() != os.getpgid(os.getppid()) and os.getsid(0) != os.getpgrp()
        finally:
            os.close(terminal)
    return False
