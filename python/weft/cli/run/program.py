"""Runs the program, passes signals on to it, and returns its status."""

import contextlib
import ctypes
import errno
import os
import resource
import shutil
import signal
import sys
import time
from collections.abc import Callable, Sequence, Set
from pathlib import Path
from typing import Final

from weft.cli.run.process_tree import children, descendants
from weft.cli.run.unservable_programs import SHELL, is_shell_script
from weft.runtime.signal_relay import FORWARDED, SignalRelay

# <linux/prctl.h>
_SET_DEATH_SIGNAL: Final = 1
_SET_CHILD_SUBREAPER: Final = 36
# What a shell returns for a program that it cannot start.
_NOT_FOUND, _NOT_EXECUTABLE = 127, 126
# How long what the program left in the background may take to end by itself.
_ENDS_S: Final = 2.0
_LOOKED_S: Final = 0.02
_HEAD_BYTES: Final = 64
_OPEN_FILES: Final = resource.getrlimit(resource.RLIMIT_NOFILE)
"""The user's limit, before a connection to the cluster raises it."""


def run(
    command: Sequence[str],
    prepare: Callable[[], None],
    started: Callable[[], None] = lambda: None,
    *,
    place: Callable[[int], None] = lambda _: None,
    on_stop: Callable[[], None] = lambda: None,
) -> int:
    """Run the program and return its exit status, or 128 and the number of the signal that ended it.

    `prepare` is called in the new process before it becomes the program, `started` here once there is that process.
    If `prepare` changes the cgroup, `place` must move the process with a given id there too.
    `on_stop` is called for SIGINT and SIGTERM, which the program gets too.
    What the program leaves running in the background ends with it, because its memory does.
    """
    waited_for = {*FORWARDED, signal.SIGCHLD}
    before = signal.pthread_sigmask(signal.SIG_BLOCK, waited_for)
    # Processes whose parent has ended become children of this one, so that none is missed at the end.
    ctypes.CDLL(None).prctl(_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    parent, others = os.getpid(), frozenset(children(os.getpid()))
    child = os.fork()
    if child == 0:
        _become(command, prepare, parent, before)
    try:
        with contextlib.closing(SignalRelay(child, place)) as relay:
            started()
            return _await_end(child, relay, others, waited_for, on_stop)
    finally:
        _end_background(others)
        signal.pthread_sigmask(signal.SIG_SETMASK, before)


def _await_end(
    child: int, relay: SignalRelay, others: Set[int], waited_for: set[signal.Signals], on_stop: Callable[[], None]
) -> int:
    while True:
        arrived = relay.wait(waited_for)
        if arrived.si_signo != signal.SIGCHLD:
            relay.forward(arrived)
            if arrived.si_signo in (signal.SIGINT, signal.SIGTERM):
                on_stop()
            continue
        ended, status = os.waitpid(child, os.WNOHANG | os.WUNTRACED)
        if ended and os.WIFSTOPPED(status):
            if _is_job_of_shell():
                # The shell waits for this process, so it has to stop as well. `fg` continues both.
                os.kill(os.getpid(), signal.SIGSTOP)
        elif ended:
            code = os.waitstatus_to_exitcode(status)
            return code if code >= 0 else 128 - code
        _forget_ended(others | {child} | relay.own_processes)


def _is_job_of_shell() -> bool:
    """Whether a shell with job control waits for this process in a terminal."""
    try:
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    finally:
        os.close(terminal)


def _forget_ended(others: Set[int]) -> None:
    """Take the status of processes whose own parent has ended. The kernel keeps it until then."""
    for process in children(os.getpid()):
        if process not in others:
            with contextlib.suppress(ChildProcessError):
                os.waitpid(process, os.WNOHANG)


def _end_background(others: Set[int]) -> None:
    """End the processes that the program has left. `others` are children that do not belong to it."""
    ends_at = time.monotonic() + _ENDS_S
    told: set[int] = set()
    while left := set(descendants(os.getpid(), others)):
        is_late = time.monotonic() > ends_at
        for process in left if is_late else left - told:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL if is_late else signal.SIGTERM)
        told |= left
        _forget_ended(others)
        time.sleep(_LOOKED_S)


def _become(command: Sequence[str], prepare: Callable[[], None], parent: int, mask: set[signal.Signals | int]) -> None:
    """Turn this new process into the program. Never returns."""
    status = _NOT_EXECUTABLE
    try:
        prepare()
        _undo_own_settings()
        # The program must not go on without `weft run`, which removes its memory.
        ctypes.CDLL(None).prctl(_SET_DEATH_SIGNAL, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:
            os._exit(status)
        for ignored_by_python in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(ignored_by_python, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        _execute(command)
    except FileNotFoundError:
        what = "no such program" if shutil.which(command[0]) is None else "its interpreter was not found"
        print(f"weft: {command[0]}: {what}", file=sys.stderr, flush=True)  # noqa: T201
        status = _NOT_FOUND
    except OSError as error:
        print(f"weft: {command[0]} could not be started: {error.strerror}", file=sys.stderr, flush=True)  # noqa: T201
    finally:
        os._exit(status)


def _undo_own_settings() -> None:
    """Give the program the limit and the locale that `weft run` was started with."""
    with contextlib.suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_NOFILE, _OPEN_FILES)
    # In the C locale, Python sets this variable for itself (PEP 538). The kernel still has the original.
    with contextlib.suppress(OSError):
        variables = dict(one.partition(b"=")[::2] for one in Path("/proc/self/environ").read_bytes().split(b"\0"))
        if b"LC_CTYPE" in variables:
            os.environb[b"LC_CTYPE"] = variables[b"LC_CTYPE"]
        else:
            os.environb.pop(b"LC_CTYPE", None)


def _execute(command: Sequence[str]) -> None:
    """Execute the program. A script that names no interpreter is one for the shell, as shells and `env` have it."""
    try:
        os.execvp(command[0], list(command))  # noqa: S606 - the user's program, no shell
    except OSError as error:
        path = Path(shutil.which(command[0]) or command[0])
        with path.open("rb") as file:
            is_for_shell = error.errno == errno.ENOEXEC and is_shell_script(file.read(_HEAD_BYTES))
        if not is_for_shell:
            raise
        os.execv(SHELL, [str(SHELL), str(path), *command[1:]])  # noqa: S606 - the user's script
