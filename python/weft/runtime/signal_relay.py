"""Forwards signals from a wrapper to its program, except those that the program has received itself.

A signal to the process group reaches both, and so does one from a terminal or to a whole cgroup. A second SIGINT would
abort the cleanup that the first one starts. The kernel does not say whether a signal had other receivers, so a
*bystander* stays in the process group with all these signals blocked: one that is pending there went to everybody.
The bystander is `cat` and not Python, so that `pkill weft` or `pkill python` does not look like such a signal.
Without a usable bystander, all signals are forwarded except those from the kernel.

The program stays in the wrapper's process group, because job control and pipelines depend on that.
"""

import contextlib
import ctypes
import os
import re
import select
import signal
import subprocess
import time
from collections.abc import Callable, Set
from pathlib import Path
from typing import Final

FORWARDED: Final = frozenset(
    {
        signal.SIGINT,
        signal.SIGQUIT,
        signal.SIGTERM,
        signal.SIGHUP,
        signal.SIGUSR1,
        signal.SIGUSR2,
        signal.SIGALRM,
        signal.SIGCONT,
        signal.SIGWINCH,
    }
)
_FROM_KERNEL: Final = 128
"""`SI_KERNEL`, which a terminal's signals have."""
_OTHERS_S: Final = 0.05
"""systemd and Slurm signal the processes of a cgroup one by one, so the bystander may get its signal a little later."""
_LOOKED_S: Final = 0.5
"""How long a signal that only the bystander got may stay pending there, and hide one to this process."""
_ROUNDS_MAX: Final = 100
"""Replacements of the bystander for one signal. Only a flood of signals needs more than two."""
_PENDING: Final = re.compile(rb"^ShdPnd:\s*([0-9a-f]+)", re.MULTILINE)


class SignalRelay:
    """For a program that has just been started. `FORWARDED` must be blocked in all threads of this process."""

    def __init__(self, program: int, place: Callable[[int], None] = lambda _: None) -> None:
        """`place` moves a process into the program's cgroup, if that is not the cgroup of this process."""
        self._program, self._place = program, place
        self._bystander = _start_bystander(place)

    @property
    def own_processes(self) -> frozenset[int]:
        """The children of this process that belong to the relay."""
        return frozenset({self._bystander.pid} if self._bystander and self._bystander.returncode is None else ())

    def wait(self, awaited: Set[signal.Signals]) -> signal.struct_siginfo:
        """Take the next of these blocked signals."""
        while True:
            self._drop_stray_signals()
            if (arrived := signal.sigtimedwait(awaited, 0)) is not None:
                return arrived
            _await_pending(awaited, _LOOKED_S)

    def forward(self, arrived: signal.struct_siginfo) -> None:
        """Send the program a signal that `wait` has returned, unless it got that too."""
        if not self._reached_program(arrived):
            os.kill(self._program, arrived.si_signo)

    def close(self) -> None:
        """Stop the bystander."""
        _stop(self._bystander)
        self._bystander = None

    def _reached_program(self, arrived: signal.struct_siginfo) -> bool:
        if not _is_usable(self._bystander) or os.getpgid(self._program) != os.getpgrp():
            return arrived.si_code == _FROM_KERNEL
        if arrived.si_signo not in _pending(self._bystander):
            time.sleep(_OTHERS_S)
        if arrived.si_signo not in _pending(self._bystander):
            return False
        self._replace_bystander()
        return True

    def _drop_stray_signals(self) -> None:
        """Forget signals that the bystander got and this process did not, as from `pkill cat`."""
        if stray := _pending(self._bystander) - signal.sigpending():
            time.sleep(_OTHERS_S)
            if stray := stray - signal.sigpending():
                self._replace_bystander(stray)

    def _replace_bystander(self, stray: Set[int] = frozenset()) -> None:
        """Clear its pending signals, which cannot be done from outside. All but `stray` are taken here too."""
        for _ in range(_ROUNDS_MAX):
            earlier, self._bystander = self._bystander, _start_bystander(self._place)
            for number in _pending(earlier) - stray:
                signal.sigtimedwait({number}, 0)
            _stop(earlier)
            if not _pending(self._bystander):
                break
            stray = frozenset()


def _await_pending(awaited: Set[signal.Signals], limit_s: float) -> None:
    """Wait until one of these signals is pending, without taking it.

    Python's `sigtimedwait` returns an uninitialized result if the process is stopped for longer than the timeout.
    """
    mask = (ctypes.c_uint64 * 16)(sum(1 << number - 1 for number in awaited))
    descriptor = ctypes.CDLL(None).signalfd(-1, mask, os.O_CLOEXEC)
    if descriptor < 0:
        time.sleep(_OTHERS_S)
        return
    try:
        poller = select.poll()
        poller.register(descriptor, select.POLLIN)
        poller.poll(limit_s * 1000)
    finally:
        os.close(descriptor)


def _start_bystander(place: Callable[[int], None]) -> "subprocess.Popen[bytes] | None":
    """It inherits the blocked signals, and exits with this process. None if it cannot be started."""
    try:
        bystander = subprocess.Popen(
            ["cat"],  # noqa: S607 - its path differs between systems
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            cwd="/",
            env={"PATH": f"{os.defpath}:{os.environ.get('PATH', '')}"},
        )
    except OSError:
        return None
    try:
        place(bystander.pid)
    except OSError:
        _stop(bystander)
        return None
    return bystander


def _is_usable(bystander: "subprocess.Popen[bytes] | None") -> bool:
    return _pending_mask(bystander) is not None


def _pending(bystander: "subprocess.Popen[bytes] | None") -> set[int]:
    mask = _pending_mask(bystander) or 0
    return {number for number in FORWARDED if mask >> number - 1 & 1}


def _pending_mask(bystander: "subprocess.Popen[bytes] | None") -> int | None:
    """None if there is no bystander, it has ended, or the kernel does not show its signals."""
    if bystander is not None and bystander.poll() is None:
        with contextlib.suppress(OSError):
            if found := _PENDING.search(Path(f"/proc/{bystander.pid}/status").read_bytes()):
                return int(found[1], 16)
    return None


def _stop(bystander: "subprocess.Popen[bytes] | None") -> None:
    if bystander is not None:
        with bystander:
            bystander.kill()
