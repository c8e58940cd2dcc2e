"""The processes of `weft job`: services whose output it reads, and the user's program."""

import os
import queue
import signal
import subprocess
import threading
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Final

import click

from weft.jobs.slurm.allocation import is_ending
from weft.runtime.child_process import end_with_parent
from weft.runtime.command_failed import CommandFailed
from weft.runtime.signal_relay import FORWARDED, SignalRelay
from weft.runtime.start_state import keep_child_statuses, restore_before_exec, restore_locale
from weft.runtime.wrapped_program import Ending, await_ending

START_S: Final = 600.0
"""For each step of the start. Python can take minutes to load from a busy shared file system."""
_STOP_S: Final = 15.0
"""Half of the time that Slurm allows by default between SIGTERM and SIGKILL."""
_LINES_MAX: Final = 65_536
"""Unread lines: more than a job has nodes. Once they have started, lines are not read any more."""
_NOTICE_S: Final = 20.0
"""A wait that takes longer is reported."""
FOR_PROGRAM: Final = FORWARDED - {signal.SIGCHLD, signal.SIGSEGV, signal.SIGBUS}
"""The signals with which a job may be warned or stopped. Services handle the others themselves."""


class Service:
    """A background process that ends with this one. Raises CommandFailed if it cannot be started."""

    def __init__(
        self,
        name: str,
        command: Sequence[str],
        env: Mapping[str, str],
        *,
        shown: str = "weft job: ",
        is_shielded: bool = False,
    ) -> None:
        """Lines of its output that contain `shown` are printed. If it `is_shielded`, it ignores `FOR_PROGRAM`."""
        self._name, self._shown, self._last_line = name, shown, "it printed nothing"
        self._lines: queue.Queue[str] = queue.Queue(_LINES_MAX)
        try:
            self._process = subprocess.Popen(  # noqa: S603 - this Python, or Slurm's own command
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                env=env,
                text=True,
                errors="replace",
                # Ctrl-C is for the user's program.
                process_group=0,
                preexec_fn=partial(_prepare_service, os.getpid(), is_shielded=is_shielded),
            )
        except OSError as error:
            raise CommandFailed(f"cannot start {name}: {error.strerror}; is it on the PATH?") from error
        # The thread inherits the mask, and so leaves these signals to `run_command`.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, FORWARDED)
        threading.Thread(target=self._read, name=f"output of {name}", daemon=True).start()
        signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def line_with(self, markers: Sequence[str], limit_s: float, *, awaited: str) -> str:
        """The next line with one of the markers, from that on. Raises CommandFailed if it exits or is silent first."""
        try:
            while line := self._next_line(limit_s, awaited):
                for marker in markers:
                    if marker in line:
                        return line[line.index(marker) :].strip()
        except queue.Empty:
            raise CommandFailed(f"{self._name} is not ready after {limit_s:.0f} s: {self._last_line}") from None
        raise CommandFailed(f"{self._name} exited: {self._last_line}")

    def _next_line(self, limit_s: float, awaited: str) -> str:
        with suppress(queue.Empty):
            return self._lines.get(timeout=min(limit_s, _NOTICE_S))
        click.echo(f"weft job: still waiting for {awaited}; {self._name}: {self._last_line}", err=True)
        return self._lines.get(timeout=max(0, limit_s - _NOTICE_S))

    def tell(self, line: str) -> None:
        """Write a line to its input. If it has exited, `line_with` reports that."""
        assert self._process.stdin is not None
        with suppress(BrokenPipeError):
            os.write(self._process.stdin.fileno(), f"{line}\n".encode())

    def close_input(self) -> None:
        """Stop a process that exits at the end of its input."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._wait()

    def kill(self) -> None:
        """Stop a process that has nothing to save."""
        self._process.kill()
        self._wait()

    def _wait(self) -> None:
        try:
            self._process.wait(_STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait(_STOP_S)

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self._last_line = line.strip() or self._last_line
            if self._shown in line:
                click.echo(line, nl=False, err=True)
            with suppress(queue.Full):
                self._lines.put_nowait(line)
        with suppress(queue.Full):
            self._lines.put_nowait("")


def run_command(command: Sequence[str], env: Mapping[str, str]) -> Ending:
    """Run the user's program, pass signals on to it, and return how it has ended.

    The signals stay blocked afterwards, so that one cannot interrupt the cleanup or replace the status.
    """
    keep_child_statuses()
    signal.pthread_sigmask(signal.SIG_BLOCK, FORWARDED)
    parent, env = os.getpid(), dict(env)
    restore_locale(env)

    def prepare() -> None:
        restore_before_exec()
        end_with_parent(signal.SIGTERM, parent)

    try:
        program = subprocess.Popen(command, env=env, preexec_fn=prepare, close_fds=False)  # noqa: S603 - the user's
    except OSError as error:
        click.echo(f"weft job: cannot run {command[0]}: {error.strerror}", err=True)
        return Ending(127 if isinstance(error, FileNotFoundError) else 126)
    is_srun = Path(command[0]).name == "srun"

    def forward(arrived: signal.struct_siginfo) -> None:
        # When a job ends, Slurm sends SIGTERM to the tasks of all steps. srun would answer ours with SIGKILL.
        if not (is_srun and arrived.si_signo == signal.SIGTERM and is_ending(env)):
            relay.forward(arrived)

    with closing(SignalRelay(program.pid)) as relay:
        ending = await_ending(program.pid, relay, on_signal=forward)
    program.wait()
    return ending


def _prepare_service(parent: int, *, is_shielded: bool) -> None:
    end_with_parent(signal.SIGKILL if is_shielded else signal.SIGTERM, parent)
    if is_shielded:
        # Unlike SIG_IGN, this also holds after the process has installed handlers.
        signal.pthread_sigmask(signal.SIG_BLOCK, FOR_PROGRAM)
