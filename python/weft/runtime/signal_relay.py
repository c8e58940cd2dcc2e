"""Forwards signals from a wrapper to its program, except those that the program has received itself.

A signal to the process group reaches both, and so does one from a terminal or to a whole cgroup. A second SIGINT would
abort the cleanup that the first one starts. The kernel does not say whether a signal had other receivers, so a
*bystander* stays in the process group with all these signals blocked: one that is pending there went to everybody.
The bystander is `cat` and not Python, so that `pkill weft` or `pkill python` does not look like such a signal.

The program stays in the wrapper's process group, because job control and pipelines depend on that.
"""

import contextlib
import os
import re
import signal
import subprocess
import time
from collections.abc import Callable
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
        return frozenset() if self._bystander is None else frozenset({self._bystander.pid})

    def forward(self, arrived: signal.struct_siginfo) -> None:
        """Send the program a signal that `sigwaitinfo` has returned, unless it got that too."""
        if not self._reached_program(arrived):
            os.kill(self._program, arrived.si_signo)

    def close(self) -> None:
        """Stop the bystander."""
        _stop(self._bystander)
        self._bystander = None

    def _reached_program(self, arrived: signal.struct_siginfo) -> bool:
        if self._bystander is None or os.getpgid(self._program) != os.getpgrp():
            return arrived.si_code == _FROM_KERNEL
        if arrived.si_signo not in _pending(self._bystander):
            time.sleep(_OTHERS_S)
        if arrived.si_signo not in _pending(self._bystander):
            return False
        # A pending signal cannot be cleared from outside, so the bystander is replaced.
        for _ in range(_ROUNDS_MAX):
            earlier, self._bystander = self._bystander, _start_bystander(self._place)
            for number in _pending(earlier):
                signal.sigtimedwait({number}, 0)
            _stop(earlier)
            if not _pending(self._bystander):
                break
        return True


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


def _pending(bystander: "subprocess.Popen[bytes] | None") -> set[int]:
    if bystander is not None:
        with contextlib.suppress(OSError):
            if found := _PENDING.search(Path(f"/proc/{bystander.pid}/status").read_bytes()):
                return {number for number in FORWARDED if int(found[1], 16) >> number - 1 & 1}
    return set()


def _stop(bystander: "subprocess.Popen[bytes] | None") -> None:
    if bystander is not None:
        with bystander:
            bystander.kill()
