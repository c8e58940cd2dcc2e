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
import math
import os
import re
import select
import signal
import subprocess
import time
from collections.abc import Callable, Sequence, Set
from pathlib import Path
from typing import Final

FORWARDED: Final = frozenset(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP})
"""Every signal that can be caught. Blocking them does not keep a fault from killing the wrapper."""
STOPPING: Final = frozenset({signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU})
_QUEUED: Final = -1
"""`SI_QUEUE`: sent by `sigqueue`, which carries a value and reaches only one process."""
_BURST_MAX: Final = 4096
"""Instances of a real-time signal that are handled together."""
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
        self._noted = set[int]()
        """Signals that an earlier bystander got, and that are still pending here."""
        self.was_group_interrupted = False
        """Whether a SIGINT has gone to the whole process group."""

    @property
    def own_processes(self) -> frozenset[int]:
        """The children of this process that belong to the relay."""
        return frozenset({self._bystander.pid} if self._bystander and self._bystander.returncode is None else ())

    def wait(self, timeout_s: float | None = None) -> signal.struct_siginfo | None:
        """Take the next signal; None after the timeout."""
        ends_s = math.inf if timeout_s is None else time.monotonic() + timeout_s
        while True:
            self._drop_stray_signals()
            self._noted &= signal.sigpending()
            if (arrived := signal.sigtimedwait(FORWARDED, 0)) is not None:
                return arrived
            if (left_s := ends_s - time.monotonic()) <= 0:
                return None
            _await_pending(FORWARDED, min(left_s, _LOOKED_S))

    def forward(self, arrived: signal.struct_siginfo, receivers: Sequence[int] | None = None) -> None:
        """Send a signal that `wait` has returned to the program, or to other `receivers`, unless they got it too."""
        if is_about_wrapper(arrived):
            return
        burst = [arrived, *_take_queued(arrived.si_signo)]
        went_to_group = self._went_to_group(burst)
        self.was_group_interrupted |= went_to_group and arrived.si_signo == signal.SIGINT
        if _is_overtaken(arrived.si_signo):
            return
        for process in (self._program,) if receivers is None else receivers:
            # It may have exited, or changed its user.
            with contextlib.suppress(ProcessLookupError, PermissionError):
                has_it = went_to_group and os.getpgid(process) == os.getpgrp()
                for one in burst:
                    if one.si_code == _QUEUED or not has_it:
                        _send(process, one)

    def close(self) -> None:
        """Stop the bystander."""
        _stop(self._bystander)
        self._bystander = None

    def _went_to_group(self, burst: list[signal.struct_siginfo]) -> bool:
        """Whether this signal had other receivers. Further instances that are taken meanwhile join the `burst`."""
        number = burst[0].si_signo
        if all(one.si_code == _QUEUED for one in burst):
            return False
        if number in self._noted:
            self._noted.remove(number)
            return True
        if not _is_usable(self._bystander):
            return burst[0].si_code == _FROM_KERNEL
        if number not in _pending(self._bystander):
            time.sleep(_OTHERS_S)
        if number not in _pending(self._bystander):
            return False
        burst += self._replace_bystander({number})
        return True

    def _drop_stray_signals(self) -> None:
        """Forget signals that the bystander got and this process did not, as from `pkill cat`."""
        if stray := _pending(self._bystander) - signal.sigpending():
            time.sleep(_OTHERS_S)
            if stray - signal.sigpending():
                self._replace_bystander(frozenset())

    def _replace_bystander(self, handled: Set[int]) -> list[signal.struct_siginfo]:
        """Clear its pending signals, which cannot be done from outside. Takes and returns those that are `handled`."""
        taken = list[signal.struct_siginfo]()
        for _ in range(_ROUNDS_MAX):
            earlier, self._bystander = self._bystander, _start_bystander(self._place)
            pending = _pending(earlier)
            self._noted |= (pending - handled) & signal.sigpending()
            for number in pending & handled:
                taken += filter(None, [signal.sigtimedwait({number}, 0), *_take_queued(number)])
            _stop(earlier)
            if not _pending(self._bystander) & handled:
                break
        return taken


def is_about_wrapper(arrived: signal.struct_siginfo) -> bool:
    """Whether the kernel reports an event of this process: a child's change of state, a failed write or a limit."""
    if arrived.si_signo in (signal.SIGCHLD, signal.SIGXCPU):
        return arrived.si_code > 0
    return arrived.si_signo in (signal.SIGPIPE, signal.SIGXFSZ) and arrived.si_pid == os.getpid()


def _take_queued(number: int) -> list[signal.struct_siginfo]:
    """The pending instances of a real-time signal. Other signals are not queued."""
    taken = list[signal.struct_siginfo]()
    while number >= signal.SIGRTMIN and len(taken) < _BURST_MAX and (one := signal.sigtimedwait({number}, 0)):
        taken.append(one)
    return taken


def _is_overtaken(number: int) -> bool:
    """Whether a later signal has cancelled this one. SIGCONT and the stop signals discard each other."""
    pending = signal.sigpending()
    return signal.SIGCONT in pending if number in STOPPING else number == signal.SIGCONT and bool(STOPPING & pending)


def _send(process: int, arrived: signal.struct_siginfo) -> None:
    if arrived.si_code == _QUEUED:
        # `si_status` has the place of the value's `sival_int`.
        ctypes.CDLL(None).sigqueue(process, arrived.si_signo, ctypes.c_long(arrived.si_status))
    else:
        os.kill(process, arrived.si_signo)


def _await_pending(awaited: Set[int], limit_s: float) -> None:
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
