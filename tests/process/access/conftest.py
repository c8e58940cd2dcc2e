"""Machines on loopback, each of which is a data directory."""

import secrets
import time

import pytest

from harness.waiting import wait_until
from tests.process.conftest import DEADLINE_S, MIB
from weft import config
from weft.cli.demo.cluster import start_node
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.config.machine_key import read_machine_key
from weft.model.access import fingerprint


class Site:
    """Every machine begins with the secret `old` in its directory, and `ada` has the coordinator."""

    def __init__(self, crew):
        self.crew, self.old = crew, secrets.token_hex(32)
        self.url = f"http://127.0.0.1:{crew.ports.first}"
        self.settings = {"WEFT_COORDINATOR": self.url, "WEFT_ENCRYPTION": "on", "WEFT_DISCOVERY": "off"}
        self.coordinator = None

    def directory(self, machine):
        if not (directory := self.crew.folder / machine).exists():
            config.keep_secret(directory, self.old)
        return directory

    def environment(self, machine, **more):
        return {**self.settings, "WEFT_DATA_DIR": str(self.directory(machine)), **more}

    def secret(self, machine="ada"):
        return config.find_secret({}, self.directory(machine)).decode()

    def start(self, machine, *arguments, **more):
        return self.crew.start(machine, *arguments, environment=self.environment(machine, **more))

    def launch_coordinator(self, machine="ada", *flags, number=0, **more):
        """An empty WEFT_TOKENS makes it require the derived token, also on loopback."""
        port = str(self.crew.ports.first + number)
        return self.start(machine, "-m", "weft.coordinator", "--port", port, *flags, **{"WEFT_TOKENS": "", **more})

    def coordinate(self, *arguments, **more):
        self.coordinator = self.launch_coordinator(*arguments, **more)
        self.coordinator.line_with("listening on", DEADLINE_S)
        return self.coordinator

    def lend(self, machine, name=None, **more):
        """Returns when the node has presented its key."""
        node = start_node(
            self.crew, name or machine, self.url, 256 * MIB, environment=self.environment(machine, **more)
        )
        wait_until(lambda: self.weft(machine, "secret status").count(self.key(machine)) > 1 or time.sleep(0.2))
        return node

    def key(self, machine):
        wait_until((self.directory(machine) / "machine.key").exists)
        return fingerprint(read_machine_key(self.directory(machine)).public.hex())

    def weft(self, machine, command, *, status=0, typed=None, **more):
        child = self.start(machine, "-m", "weft.cli", *command.split(), **more)
        if typed is not None:
            child.say(typed)
        child.process.stdin.close()
        assert child.wait(3 * DEADLINE_S) == status, "\n".join(child.lines)
        return "\n".join(child.lines)

    def rotate(self, flags="--yes", **more):
        return self.weft("ada", f"secret rotate {flags}", **more)


@pytest.fixture
def site(tmp_path, monkeypatch):
    monkeypatch.setenv("WEFT_DATA_DIR", str(tmp_path))  # This process is on none of the machines.
    with Crew({}, without=OWN_SETTINGS) as crew:
        yield Site(crew)
        for child in crew._children:
            print(f"--- {child.name}", *child.lines[-12:], sep="\n")
