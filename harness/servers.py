"""Coordinators and witnesses as processes, each with an HTTP client. Those that a test leaves are killed after it."""

import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar

import httpx

ROOT = Path(__file__).parents[1]
COORDINATOR = ("-m", "weft.coordinator")


class Server:
    """A Python program whose first line ends with the URL at which it listens."""

    running: ClassVar[list["Server"]] = []

    def __init__(self, *arguments: str, **env: str) -> None:
        self.settings = env
        self._log = tempfile.TemporaryFile("w+")  # noqa: SIM115 - `end` closes it.
        self.child = subprocess.Popen(
            [sys.executable, *arguments], stdout=subprocess.PIPE, stderr=self._log, text=True, env=environment(**env)
        )
        self.client = httpx.Client(timeout=10, trust_env=False, verify=False)  # Loads no authorities.
        self.running.append(self)
        assert self.child.stdout is not None
        line = self.child.stdout.readline()
        assert " listening on http://" in line, (line, self.end())
        self.client.base_url = self.url = line.split()[-1]

    def get(self, path: str) -> Any:
        return self.client.get(path).json()

    def post(self, path: str, body: Any, **headers: str) -> httpx.Response:
        return self.client.post(path, json=body, headers=headers)

    def kill(self) -> None:
        """Kill the process. Killing it twice is harmless."""
        if self in self.running:
            self.child.kill()
            self.end()

    def end(self) -> tuple[int, str]:
        """Wait for the end, and return the exit status and the log."""
        self.child.communicate(timeout=20)
        self.running.remove(self)
        self.client.close()
        with self._log as log:
            log.seek(0)
            return self.child.returncode, log.read()

    def processor_s(self) -> float:
        """Return the processor time so far: the cost of its start, independent of the machine's other load."""
        fields = Path(f"/proc/{self.child.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


class Coordinator(Server):
    """A coordinator on a free port. `program` may be one that kills itself at a step."""

    def __init__(self, directory: Path, *flags: str, program: Sequence[str] = COORDINATOR, **env: str) -> None:
        super().__init__(*program, "--port", "0", "--data-dir", str(directory), *flags, **env)
        self.directory = directory


def emergency_server(directory: Path, port: int = 0) -> Server:
    """Start a server that keeps blobs."""
    return Server("-m", "weft.availability.server", "emergency", "--port", str(port), "--data", str(directory))


def environment(**env: str) -> dict[str, str]:
    """Return this process's environment without Weft's settings, and with these."""
    clean = {
        name: value for name, value in os.environ.items() if not name.startswith(("WEFT_", "COORDINATOR_", "ORCHD_"))
    }
    return {**clean, "PYTHONPATH": os.pathsep.join((str(ROOT), str(ROOT / "python"))), **env}


def run_module(module: str, *arguments: str, **env: str) -> subprocess.CompletedProcess[str]:
    """Run a module of Weft to its end, with only these settings."""
    command = [sys.executable, "-m", module, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, env=environment(**env))


def attempt(*flags: str, **env: str) -> subprocess.CompletedProcess[str]:
    """Run a coordinator that is expected to fail at its start."""
    return run_module("weft.coordinator", *flags, **env)
