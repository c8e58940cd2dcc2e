"""Processes that can be killed and restarted. Like the demo's, each is killed when the thread that started it exits."""

import ctypes
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Self

from weft.cli.demo.crew import Child, spawn
from weft.config.cluster_variables import OWN_SETTINGS

ROOT = Path(__file__).parents[1]
DEADLINE_S = 60.0
_PIDFD_OPEN = 434


class Service:
    """A command and its current process. A restart repeats the command, so it keeps its port and its disk."""

    def __init__(
        self, name: str, command: Sequence[str], variables: Mapping[str, str], ready: str = "", cwd: Path | None = None
    ) -> None:
        """The process prints a line that contains `ready` when it has started. Nothing is started yet."""
        self.name, self._ready = name, ready
        self._command, self._variables, self._cwd = command, variables, cwd
        self._runs: list[Child] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    @property
    def current(self) -> Child:
        return self._runs[-1]

    @property
    def child(self) -> "subprocess.Popen[str]":
        return self.current.process

    @property
    def is_alive(self) -> bool:
        return bool(self._runs) and self.child.poll() is None

    @property
    def is_ready(self) -> bool:
        return self.is_alive and any(self._ready in line for line in list(self.current.lines))

    @property
    def log(self) -> str:
        """The last lines of each run."""
        return "".join(f"{line}\n" for run in self._runs for line in list(run.lines))

    def launch(self) -> None:
        """Start the process unless it is running, and do not wait for it."""
        if not self.is_alive:
            if self._runs:
                self.current.end()
            self._runs.append(spawn(self.name, self._command, self._variables, self._cwd))

    def start(self) -> str:
        """Start the process, and return the line that reports it as ready."""
        self.launch()
        return self.current.line_with(self._ready, DEADLINE_S) if self._ready else ""

    def kill(self) -> None:
        """Send SIGKILL and reap the process. Killing it twice is harmless."""
        if self._runs:
            self.child.kill()
            self.end()

    def end(self, deadline_s: float = DEADLINE_S) -> tuple[int, str]:
        """Wait for the exit, and return the status and the log."""
        status = self.child.wait(deadline_s)
        self.current.end()
        return status, self.log


def environment(**env: str) -> dict[str, str]:
    """Return this process's environment without Weft's settings, and with these."""
    clean = {
        name: value for name, value in os.environ.items() if not (name.startswith("WEFT_") or name in OWN_SETTINGS)
    }
    return {**clean, "PYTHONPATH": os.pathsep.join((str(ROOT), str(ROOT / "python"))), **env}


def run_module(module: str, *arguments: str, **env: str) -> subprocess.CompletedProcess[str]:
    """Run a module of Weft to its end, with only these settings."""
    command = [sys.executable, "-m", module, *arguments]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=DEADLINE_S, check=False, env=environment(**env)
    )


def open_process(pid: int) -> int:
    """A descriptor of a process. Pythons built against old kernel headers, such as conda's, lack `os.pidfd_open`."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open")
    return descriptor


def cpu_s_of(process: int | str) -> float:
    """The CPU time that a process has used, in user mode and in the kernel. The name before them may have spaces."""
    fields = Path(f"/proc/{process}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
