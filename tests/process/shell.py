"""Types `weft` commands on a machine without starting a new Python for each."""

import json
import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.machines import DEADLINE_S, Machine
from tests.process.conftest import PROGRAMS, state_of

LONG_RUNNING = {"coordinator": "listening on", "node": " lending ", "events": "NodeRegistered"}
"""Commands that run until they are ended, and what they print when they are ready."""


class Shell:
    """A shell on a machine that runs only `weft` commands."""

    def __init__(self, machine: Machine, process: "subprocess.Popen[str]") -> None:
        self.machine = machine
        self._process = process
        self._background: list[int] = []

    def type(self, arguments: Sequence[str], *, status: int = 0) -> str:
        """Run a command that must end with this status, and return its output."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        until = LONG_RUNNING.get(arguments[0]) if arguments[1:2] not in (["drain"], ["resume"]) else None
        self._process.stdin.write(json.dumps({"arguments": arguments, "until": until}) + "\n")
        self._process.stdin.flush()
        answer: dict[str, Any] = json.loads(self._process.stdout.readline())
        expected = status if until is None else None
        assert answer["status"] == expected, f"weft {shlex.join(arguments)}: {answer['status']}: {answer['told']}"
        if until is not None:
            self._background.append(answer["process"])
        return str(answer["told"])

    def end_background(self) -> None:
        """End the background commands, the last one first."""
        while self._background:
            process = self._background.pop()
            os.kill(process, signal.SIGTERM)
            ends_at = time.monotonic() + DEADLINE_S
            # The shell does not reap the process.
            while state_of(Path(f"/proc/{process}")) != "Z":
                assert time.monotonic() < ends_at, f"process {process} does not end"
                time.sleep(0.01)


@contextmanager
def shell(machine: Machine) -> Iterator[Shell]:
    program = PROGRAMS / "typed.py"
    with machine.start(sys.executable, "-P", str(program)) as process:
        made = Shell(machine, process)
        try:
            yield made
        finally:
            made.end_background()
            assert process.stdin is not None
            process.stdin.close()
            process.wait(DEADLINE_S)
