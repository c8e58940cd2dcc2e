"""HTTP servers as processes, each with a client: coordinators, witnesses and the floors of benchmarks."""

import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any, ClassVar

import httpx

from harness.processes import DEADLINE_S, Service, cpu_s_of, environment, run_module

COORDINATOR = ("-m", "weft.coordinator")
LISTENING = "listening on http://"


class Server(Service):
    """A running program that has printed its URL. Those that a test leaves in `running` are killed after it."""

    running: ClassVar[set["Server"]] = set()

    def __init__(self, *command: str, **env: str) -> None:
        super().__init__(" ".join(command[:3]), command, environment(**env), LISTENING)
        self.settings = env
        self.client = httpx.Client(timeout=10, trust_env=False, verify=False)  # Loads no authorities.
        self.running.add(self)
        self.url = self.start().split()[-1]
        self.client.base_url = httpx.URL(self.url)
        self.port = int(self.url.partition("#")[0].rpartition(":")[2])

    def get(self, path: str) -> Any:
        return self.client.get(path).json()

    def post(self, path: str, body: Any, **headers: str) -> httpx.Response:
        return self.client.post(path, json=body, headers=headers)

    def end(self, deadline_s: float = DEADLINE_S) -> tuple[int, str]:
        outcome = super().end(deadline_s)
        self.running.discard(self)
        self.client.close()
        return outcome

    def processor_s(self) -> float:
        """Return the CPU time so far, which does not depend on the machine's other load."""
        return cpu_s_of(self.child.pid)


class Coordinator(Server):
    """A coordinator, by default on a free port. `program` may be one that kills itself at a step."""

    def __init__(self, directory: Path, *flags: str, program: Sequence[str] = COORDINATOR, **env: str) -> None:
        super().__init__(sys.executable, *program, "--port", "0", "--data-dir", str(directory), *flags, **env)
        self.directory = directory


def emergency_server(directory: Path, port: int = 0) -> Server:
    """Start a server that keeps blobs."""
    flags = ("--port", str(port), "--data", str(directory))
    return Server(sys.executable, "-m", "weft.ledger.availability.server", "emergency", *flags)


def attempt(*flags: str, **env: str) -> subprocess.CompletedProcess[str]:
    """Run a coordinator that is expected to fail at its start."""
    return run_module("weft.coordinator", *flags, **env)
