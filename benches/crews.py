"""Crews that run any build of Weft, in any network namespace. `WEFT_BENCH_PYTHON` names the build's Python."""

import json
import os
import secrets
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from types import MappingProxyType

from benches.rounds import Sample
from harness import network
from weft.cli.demo.cluster import COORDINATOR, OWN_SETTINGS, start_coordinator, start_node
from weft.cli.demo.crew import Child, Crew

# Children start in another directory. `absolute` keeps the symbolic link that makes a Python a virtual environment's.
PYTHON = str(Path(os.environ.get("WEFT_BENCH_PYTHON") or sys.executable).absolute())
DEADLINE_S = 600.0
_EXEC = "import os, sys; os.execvp(sys.argv[1], sys.argv[1:])"
_NOT_INHERITED = OWN_SETTINGS | {"WEFT_CHECKSUMS", "WEFT_TCP_CONGESTION", "WEFT_TRANSFER_THREADS"}


class Host(Crew):
    """The processes of one host: a network namespace or, without one, this machine."""

    def __init__(self, settings: Mapping[str, str], namespace: str | None = None) -> None:
        super().__init__(settings, without=_NOT_INHERITED)
        self.namespace = namespace
        self.settings = {"WEFT_DATA_DIR": str(self.folder)}

    def start(self, name: str, *arguments: str, environment: Mapping[str, str] = MappingProxyType({})) -> Child:
        return self.run(name, PYTHON, "-u", *arguments, environment=environment)

    def run(self, name: str, *command: str, environment: Mapping[str, str] = MappingProxyType({})) -> Child:
        """Starts any program."""
        placed = network.on(self.namespace, *command) if self.namespace else command
        return super().start(name, "-c", _EXEC, *placed, environment={**self.settings, **environment})

    def measure(self, module: str, *arguments: object) -> Sample:
        """Runs a measuring program until it exits."""
        child = self.start(module, "-m", f"benches.{module}", *map(str, arguments))
        sample = reply(child)
        child.wait(DEADLINE_S)
        return sample


def cluster_settings(**changes: str) -> dict[str, str]:
    """The environment of a new cluster: encrypted, over TCP, and with extents that stay where they were placed."""
    return {
        "WEFT_SECRET": secrets.token_hex(32),
        "WEFT_ENCRYPTION": "on",
        "WEFT_TRANSPORT": "tcp",
        "WEFT_MIGRATE": "off",
        "OPENBLAS_NUM_THREADS": "1",
        "PYTHONPATH": str(Path(__file__).parents[1]),
    } | changes


@contextmanager
def loopback_cluster(
    count: int, mib: int, namespace: str | None = None, **changes: str
) -> Iterator[tuple[Host, dict[str, int]]]:
    """One host with `count` lenders of this size each. Yields it, and the lenders' process ids by name."""
    with Host(cluster_settings(**changes), namespace) as host:
        url = host.settings[COORDINATOR] = start_coordinator(host)
        nodes = [start_node(host, f"lender{number}", url, mib << 20, host="127.0.0.1") for number in range(count)]
        yield host, {node.name: node.child.pid for node in nodes}


def reply(child: Child) -> Sample:
    """The next JSON object that a child prints."""
    return json.loads(child.line_with('{"', DEADLINE_S))
