"""The processes of `weft job`: services whose output it reads, and the user's program."""

import os
import queue
import signal
import subprocess
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import click

from weft.cli.failure import CommandFailed
from weft.runtime.child_process import end_with_parent

_STOP_S: Final = 15.0
"""Half of the time that Slurm allows by default between SIGTERM and SIGKILL."""
_LINES_MAX: Final = 65_536
"""Unread lines: more than a job has nodes. Once they have started, lines are not read any more."""
_FORWARDED: Final = (signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


class Service:
    """A background process that ends with this one. Raises CommandFailed if it cannot be started."""

    def __init__(self, name: str, command: Sequence[str], env: Mapping[str, str], *, shown: str = "weft job: ") -> None:
        """Lines of its output that contain `shown` are printed."""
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
                preexec_fn=partial(end_with_parent, signal.SIGTERM, os.getpid()),
            )
        except OSError as error:
            raise CommandFailed(f"cannot start {name}: {error.strerror}; is it on the PATH?") from error
        threading.Thread(target=self._read, name=f"output of {name}", daemon=True).start()

    def line_with(self, markers: Sequence[str], limit_s: float) -> str:
        """The next line with one of the markers, from that on. Raises CommandFailed if it exits or is silent first."""
        try:
            while line := self._lines.get(timeout=limit_s):
                for marker in markers:
                    if marker in line:
                        return line[line.index(marker) :].strip()
        except queue.Empty:
            raise CommandFailed(f"{self._name} is not ready after {limit_s:.0f} s: {self._last_line}") from None
        raise CommandFailed(f"{self._name} exited: {self._last_line}")

    def close_input(self) -> None:
        """Stop a process that exits at the end of its input."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        self._wait()

    def terminate(self) -> None:
        """Stop it with SIGTERM."""
        self._process.terminate()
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


def run_command(command: Sequence[str], env: Mapping[str, str]) -> int:
    """Run the user's program, pass signals on to it, and return its status as a shell would."""
    try:
        program = subprocess.Popen(  # noqa: S603 - the user's own command
            command,
            env=env,
            preexec_fn=partial(end_with_parent, signal.SIGTERM, os.getpid()),
        )
    except OSError as error:
        click.echo(f"weft job: cannot run {command[0]}: {error.strerror}", err=True)
        return 127 if isinstance(error, FileNotFoundError) else 126
    # A terminal sends SIGINT to the program itself.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    for number in _FORWARDED:
        signal.signal(number, lambda number, _: program.send_signal(number))
    status = program.wait()
    return status if status >= 0 else 128 - status
