"""Machines for tests: network namespaces on one bridge, each with a hostname, a home directory and an address."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest
from tests.process.conftest import state_of

from weft.cli.demo.cluster import OWN_SETTINGS

DEADLINE_S = 60.0
_ENTER = 'hostname "$1" && shift && exec "$@"'


class Machine:
    """One machine. Commands run there as a user would type them."""

    def __init__(self, name: str, address: str, namespace: str, home: Path) -> None:
        self.name = name
        self.address = address
        self.home = home
        self.namespace = namespace
        inherited = {name: value for name, value in os.environ.items() if name not in OWN_SETTINGS}
        path = f"{Path(sys.executable).parent}:{inherited['PATH']}"
        self._environment = {**inherited, "HOME": str(home), "PATH": path}
        self._enter = ("ip", "netns", "exec", namespace, "unshare", "--uts", "sh", "-c", _ENTER, "sh", name)

    def try_run(self, *command: str) -> "subprocess.CompletedProcess[str]":
        """Run a command to its end; `weft` is the one of this checkout."""
        return subprocess.run(
            [*self._enter, *command],
            capture_output=True,
            text=True,
            timeout=DEADLINE_S,
            check=False,
            cwd=self.home,
            env=self._environment,
        )

    def start(self, *command: str) -> "subprocess.Popen[str]":
        """Start a command, which the caller must end."""
        pipe = subprocess.PIPE
        return subprocess.Popen(
            [*self._enter, *command], stdin=pipe, stdout=pipe, text=True, cwd=self.home, env=self._environment
        )

    def run(self, *command: str) -> str:
        """Run a command that must succeed, and return its output."""
        done = self.try_run(*command)
        assert done.returncode == 0, f"{self.name}: {' '.join(command)}: {done.stdout}{done.stderr}"
        return done.stdout


def set_connected(machine: Machine, is_connected: bool, *, is_silent: bool = True) -> None:
    """Change a machine's port at the switch. Unless that `is_silent`, the machine sees its link go down."""
    switch, port = machine.namespace.removesuffix(f"-{machine.name}"), f"port{machine.address.rpartition('.')[2]}"
    change = ("master", "bridge", "up") if is_connected else ("nomaster",) if is_silent else ("down",)
    _ip("-n", switch, "link", "set", port, *change)


def set_addresses(machine: Machine, *addresses: str) -> None:
    """Give a machine these addresses instead of those it has."""
    for family in ("-4", "-6"):
        machine.run("ip", family, "address", "flush", "dev", "eth0", "scope", "global")
    for address in addresses:
        machine.run("ip", "address", "add", address, "dev", "eth0", *(["nodad"] if ":" in address else []))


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
    program = Path(__file__).parents[1] / "tests/process/programs/typed.py"
    with machine.start(sys.executable, "-P", str(program)) as process:
        made = Shell(machine, process)
        try:
            yield made
        finally:
            made.end_background()
            assert process.stdin is not None
            process.stdin.close()
            process.wait(DEADLINE_S)


@contextmanager
def machines(folder: Path, *names: str) -> Iterator[list[Machine]]:
    """Machines that reach only each other. `weft down` runs on each at the end."""
    if os.geteuid() != 0 or not shutil.which("ip") or not shutil.which("unshare"):
        pytest.skip("needs root, ip and unshare to make machines of network namespaces")
    tag = f"weft{os.getpid()}"
    namespaces = [f"{tag}-{name}" for name in names]
    made: list[Machine] = []
    try:
        _ip("netns", "add", tag)
        _ip("-n", tag, "link", "add", "bridge", "type", "bridge")
        _ip("-n", tag, "link", "set", "bridge", "up")
        for number, (name, namespace) in enumerate(zip(names, namespaces, strict=True), start=1):
            _ip("netns", "add", namespace)
            _ip("-n", namespace, "link", "add", "eth0", "type", "veth", "peer", "name", f"port{number}", "netns", tag)
            _ip("-n", tag, "link", "set", f"port{number}", "master", "bridge", "up")
            _ip("-n", namespace, "link", "set", "lo", "up")
            _ip("-n", namespace, "address", "add", f"10.77.0.{number}/24", "dev", "eth0")
            _ip("-n", namespace, "link", "set", "eth0", "up")
            (home := folder / name).mkdir()
            made.append(Machine(name, f"10.77.0.{number}", namespace, home))
        yield made
    finally:
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda machine: machine.try_run("weft", "down", "--force"), made))
        for namespace in [*namespaces, tag]:
            # A failed test may have left processes on its machines.
            left = subprocess.run(["ip", "netns", "pids", namespace], check=False, capture_output=True, text=True)
            for process in left.stdout.split():
                with suppress(ProcessLookupError):
                    os.kill(int(process), signal.SIGKILL)
            subprocess.run(["ip", "netns", "delete", namespace], check=False, capture_output=True)


def _ip(*arguments: str) -> None:
    done = subprocess.run(["ip", *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        pytest.skip(f"no network namespaces here: ip {' '.join(arguments)}: {done.stderr.strip()}")
