"""Starts, watches and ends the demo's processes.

Every process has its own session, so Ctrl-C reaches only the demo, which then ends the others in order. The crew is a
context manager. However its block ends, each child is asked to end, then killed, then reaped, and their folder is
removed. If the demo itself is killed, the kernel kills the children, because each requests this with its parent-death
signal.
"""

import contextlib
import os
import queue
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Self

from weft.cli.demo.interrupt import stop_repeating
from weft.cli.demo.ports import PortBlock
from weft.runtime.child_process import end_with_parent
from weft.runtime.command_failed import CommandFailed

# How long a child may take to end after SIGTERM before it is killed.
STOP_S = 3.0
# How many of a child's last lines are stored for error messages.
_LINES_KEPT = 400
# How many of them are shown when a child does not exit.
_LINES_SHOWN = 10


class Child:
    """One process and its output. Standard output and error are one stream, so their order is preserved."""

    def __init__(self, name: str, process: subprocess.Popen[str]) -> None:
        self.name = name
        self.process = process
        self.lines: list[str] = []
        self._arriving: queue.Queue[str | None] = queue.Queue()
        self._reader = threading.Thread(target=self._collect, name=f"lines of {name}", daemon=True)
        self._reader.start()

    @property
    def pid(self) -> int:
        """The process id."""
        return self.process.pid

    def line_with(self, part: str, deadline_s: float) -> str:
        """Wait for a line that contains `part`, and return it.

        Raises CommandFailed with the child's last line when it ends first, or after the deadline.
        """
        ends_at = time.monotonic() + deadline_s
        while True:
            try:
                line = self._arriving.get(timeout=max(0.0, ends_at - time.monotonic()))
            except queue.Empty:
                raise CommandFailed(
                    f"{self.name} did not print {part!r} within {deadline_s:.0f} s; its last line: {self.last_line}"
                ) from None
            if line is None:
                self._arriving.put(None)
                raise CommandFailed(
                    f"{self.name} exited ({self.ended_by(deadline_s)}); its last line: {self.last_line}"
                )
            if part in line:
                return line

    @property
    def last_line(self) -> str:
        """The last non-empty line, or "(none)"."""
        return next((line for line in reversed(self.lines) if line.strip()), "(none)")

    def say(self, line: str) -> None:
        """Write a line to the child's standard input."""
        assert self.process.stdin is not None
        try:
            self.process.stdin.write(line + "\n")
            self.process.stdin.flush()
        except OSError as error:
            raise CommandFailed(f"{self.name} no longer reads its input; its last line: {self.last_line}") from error

    def wait(self, deadline_s: float) -> int:
        """Wait for the end and return the exit status, negative for a signal. `lines` is complete then."""
        try:
            status = self.process.wait(timeout=deadline_s)
        except subprocess.TimeoutExpired as error:
            last = "".join(f"\n  {line}" for line in self.lines[-_LINES_SHOWN:]) or " (none)"
            raise CommandFailed(f"{self.name} did not exit within {deadline_s:.0f} s; its last lines:{last}") from error
        while self._arriving.get(timeout=deadline_s) is not None:
            pass
        self._arriving.put(None)
        return status

    def ended_by(self, deadline_s: float) -> str:
        """Describe how the process ended."""
        return describe_status(self.wait(deadline_s))

    def kill(self) -> None:
        """Kill the process with SIGKILL and reap it."""
        self.process.kill()
        self.process.wait(timeout=STOP_S)

    def end(self) -> None:
        """Ask the process to end, kill it if it does not, and close its pipes. Ending twice is harmless."""
        if self.process.poll() is None:
            self.process.terminate()
            try:
                self.process.wait(timeout=STOP_S)
            except subprocess.TimeoutExpired:
                self.kill()
        # Unwritten input no longer matters after the process has ended.
        with contextlib.suppress(OSError):
            if self.process.stdin is not None:
                self.process.stdin.close()
        # A grandchild may keep the output open; the reader thread is a daemon and may outlive this process.
        self._reader.join(STOP_S)

    def _collect(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as output:
            for line in output:
                self.lines.append(line.rstrip("\n"))
                del self.lines[:-_LINES_KEPT]
                self._arriving.put(self.lines[-1])
        self._arriving.put(None)


def spawn(name: str, command: Sequence[str], environment: Mapping[str, str], folder: Path | None) -> Child:
    """Start a process that the kernel kills when the calling thread exits. The caller must end it."""
    process = subprocess.Popen(  # noqa: S603 - the command is the caller's own
        command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env=environment,
        cwd=folder,
        text=True,
        encoding="utf-8",
        errors="replace",
        start_new_session=True,
        preexec_fn=partial(end_with_parent, signal.SIGKILL, os.getpid()),
    )
    return Child(name, process)


class Crew:
    """The processes of one demo, their folder and their environment."""

    def __init__(self, environment: Mapping[str, str], without: Collection[str] = ()) -> None:
        """Children get this process's environment without `without`, updated with `environment`."""
        inherited = {name: value for name, value in os.environ.items() if name not in without}
        self._environment = {**inherited, **environment}
        self._folder = tempfile.TemporaryDirectory(prefix="weft-demo-", ignore_cleanup_errors=True)
        self._children: list[Child] = []
        self._ports: PortBlock | None = None

    @property
    def ports(self) -> PortBlock:
        """The ports of this crew's nodes.

        Raises CommandFailed when other crews use all ports.
        """
        if self._ports is None:
            self._ports = PortBlock()
        return self._ports

    @property
    def folder(self) -> Path:
        """The children's folder, removed at the end."""
        return Path(self._folder.name)

    def start(self, name: str, *arguments: str, environment: Mapping[str, str] = MappingProxyType({})) -> Child:
        """Start this Python with these arguments, usually `-m` and a module."""
        return self.run(name, sys.executable, "-u", *arguments, environment=environment)

    def run(self, name: str, *command: str, environment: Mapping[str, str] = MappingProxyType({})) -> Child:
        """Start any program."""
        child = spawn(name, command, {**self._environment, **environment}, self.folder)
        self._children.append(child)
        return child

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        # A second Ctrl-C during the clean-up must not leave anything behind.
        stop_repeating()
        previous = signal.signal(signal.SIGINT, signal.SIG_IGN)
        try:
            self.stop()
        finally:
            signal.signal(signal.SIGINT, previous)

    def stop(self) -> None:
        """End every process, the latest first, free the ports, and remove the folder."""
        # Nodes deregister with the coordinator, which was started first and is ended last.
        for child in reversed(self._children):
            child.end()
        if self._ports is not None:
            self._ports.close()
        self._folder.cleanup()


def describe_status(status: int) -> str:
    """Describe an exit status."""
    if status >= 0:
        return f"exit status {status}"
    return f"{signal.Signals(-status).name}, {signal.strsignal(-status)}"
