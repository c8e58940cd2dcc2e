"""Coordinators and lenders on any machine. `WEFT_BENCH_PYTHON` names the Python of another build to run them."""

import json
import os
import secrets
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import MappingProxyType
from typing import Self

from harness import network
from harness.machines import Machine
from harness.processes import ROOT
from weft.cli.demo.cluster import DemoNode, start_coordinator, start_node
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS

# Children start in another directory. `absolute` keeps the symbolic link that makes a Python a virtual environment's.
PYTHON = str(Path(os.environ.get("WEFT_BENCH_PYTHON") or sys.executable).absolute())
DEADLINE_S = 600.0
# An extent that moves to another lender would take part of the speed.
STEADY = {"WEFT_TRANSPORT": "tcp", "WEFT_MIGRATE": "off", "WEFT_ENCRYPTION": "off"}
ENCRYPTED = STEADY | {"WEFT_ENCRYPTION": "on", "OPENBLAS_NUM_THREADS": "1"}
_NOT_INHERITED = OWN_SETTINGS | {"WEFT_CHECKSUMS", "WEFT_TCP_CONGESTION", "WEFT_TRANSFER_THREADS"}


class Host(Crew):
    """The processes of one simulated machine or, without one, of this machine."""

    def __init__(self, settings: Mapping[str, str], machine: Machine | None = None) -> None:
        paths = filter(None, (str(ROOT), os.environ.get("PYTHONPATH")))
        super().__init__({"PYTHONPATH": os.pathsep.join(paths), **settings}, without=_NOT_INHERITED)
        self.machine = machine
        self.settings = {"WEFT_DATA_DIR": str(self.folder)}

    @property
    def children(self) -> list[Child]:
        return self._children

    def start(self, name: str, *arguments: str, environment: Mapping[str, str] = MappingProxyType({})) -> Child:
        return self.run(name, PYTHON, "-u", *arguments, environment=environment)

    def run(self, name: str, *command: str, environment: Mapping[str, str] = MappingProxyType({})) -> Child:
        placed = self.machine.command(*command) if self.machine else command
        return super().run(name, *placed, environment={**self.settings, **environment})

    def measure(self, module: str, *arguments: object) -> dict[str, float]:
        """Run a measuring program until it exits, and return its reply."""
        child = self.start(module, "-m", module, *map(str, arguments))
        sample = reply(child)
        child.wait(DEADLINE_S)
        return sample


class Cluster(Host):
    """A host with a coordinator and `count` lenders of `mib` each. They run for the duration of a `with` block."""

    def __init__(
        self,
        settings: Mapping[str, str],
        count: int,
        mib: int,
        machine: Machine | None = None,
        *,
        address: str = "127.0.0.1",
        drain_ms: int = 0,
    ) -> None:
        self.secret = secrets.token_hex(32)
        super().__init__({"WEFT_SECRET": self.secret, **settings}, machine)
        self.nodes: dict[str, DemoNode] = {}
        self._count, self._mib, self._address, self._drain_ms = count, mib, address, drain_ms

    def __enter__(self) -> Self:
        with ExitStack() as on_failure:
            on_failure.callback(self.stop)
            self.url = self.settings[COORDINATOR] = start_coordinator(self, host=self._address)
            for number in range(self._count):
                self.lend(f"lender{number}")
            on_failure.pop_all()
        return self

    def lend(self, name: str) -> None:
        """Start a lender, or restart one with its port and its disk."""
        port = self.nodes[name].port if name in self.nodes else None
        self.nodes[name] = start_node(
            self, name, self.url, self._mib << 20, port=port, host=self._address, drain_ms=self._drain_ms
        )


@contextmanager
def lenders(mib: int, count: int = 2, machine: Machine | None = None, **changes: str) -> Iterator[dict[str, str]]:
    """Lenders of this size each, on a machine or on loopback. Yields the environment of programs that use them."""
    settings = STEADY | changes
    with Cluster(settings, count, mib, machine, address=machine.address if machine else "127.0.0.1") as cluster:
        yield {COORDINATOR: cluster.url, "WEFT_SECRET": cluster.secret, "WEFT_TRANSPORT": settings["WEFT_TRANSPORT"]}


@contextmanager
def hosts_on_switch(count: int, megabits: int) -> Iterator[tuple[str, dict[str, Host]]]:
    """An encrypted cluster without lenders, whose coordinator runs on the switch. Yields its URL, and the hosts by
    address."""
    members = [Machine(f"host{number}", number) for number in range(1, count + 1)]
    with network.switch(members, megabits), ExitStack() as stack:
        cluster = stack.enter_context(Cluster(ENCRYPTED, 0, 0, network.SWITCH, address=network.SWITCH.address))
        settings = ENCRYPTED | {COORDINATOR: cluster.url, "WEFT_SECRET": cluster.secret}
        yield cluster.url, {one.address: stack.enter_context(Host(settings, one)) for one in members}


def reply(child: Child) -> dict[str, float]:
    """The next JSON object that a child prints."""
    sample: dict[str, float] = json.loads(child.line_with('{"', DEADLINE_S))
    return sample
