"""A coordinator and nodes that keep objects, as real processes, whose stores tests can read and change."""

import hashlib
import os
import secrets
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import weft
from harness.waiting import wait_until
from tests.agent.incoming import leftovers_in
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.ledger.core.silent_nodes import NODE_LOST_MS

# Every condition of these tests holds in a second or two; exceeding this means a defect.
DEADLINE_S = 40.0
# The node timeout of tests that wait for a dead node to be offline.
OFFLINE_MS = 2_000


@dataclass
class ObjectCluster:
    """The cluster, and access to the files of each node."""

    crew: Crew
    coordinator: Child
    url: str
    cluster: weft.Cluster
    nodes: dict[str, Child] = field(default_factory=dict)

    def start(self, name: str, *flags: str, objects: Path | None = None) -> Child:
        """Start a node, or restart it on its disk."""
        arguments = ("--name", name, "--coordinator", self.url, "--objects", str(objects or self.store_of(name)))
        child = self.crew.start(name, "-m", "weft.agent", *arguments, *self.crew.ports.flags(), *flags)
        child.line_with(f"weft node {name} ", DEADLINE_S)
        self.nodes[name] = child
        wait_until(lambda: self.cluster.ask(self.cluster.coordinator.objects(limit=1)).stores == len(self.nodes))
        return child

    def kill(self, *names: str) -> None:
        """Kill nodes, as a power cut would."""
        for name in names:
            self.nodes.pop(name).kill()

    def kill_coordinator(self) -> None:
        """Kill the coordinator, as a power cut would, and restart it on its disk and port."""
        self.coordinator.kill()
        self.coordinator, _ = start_coordinator(self.crew, self.url.rpartition(":")[2])

    def command(self, *arguments: str) -> "subprocess.CompletedProcess[bytes]":
        """Run a `weft` command about this cluster, as a process."""
        environment = {**os.environ, "WEFT_SECRET": self.cluster.secret.decode(), "WEFT_COORDINATOR": self.url}
        command = [sys.executable, "-m", "weft.cli", *arguments]
        return subprocess.run(command, env=environment, capture_output=True, timeout=DEADLINE_S, check=False)

    def store_of(self, name: str) -> Path:
        return self.crew.folder / "objects" / name

    def file_of(self, name: str, object_hash: str) -> Path:
        """Return the path of an object on a node."""
        return self.store_of(name) / "objects" / object_hash[:2] / object_hash

    def content_of(self, name: str, object_hash: str) -> bytes | None:
        """Return the bytes of an object's file on a node, or None without a file."""
        try:
            return self.file_of(name, object_hash).read_bytes()
        except FileNotFoundError:
            return None

    def holders(self, object_hash: str) -> list[str]:
        return self.cluster.objects.locate(object_hash).replicas

    def all_holders(self) -> list[list[str]]:
        """Return the holders of each object."""
        return [one.replicas for one in self.cluster.ask(self.cluster.coordinator.objects(limit=1_000)).objects]

    def is_at_rest(self, object_hash: str) -> bool:
        """Return whether every node holds an object and none is receiving it again.

        A node may be asked to copy an object that a program is just putting there; the later of the two replaces the
        other.
        """
        incoming = [path for name in self.nodes for path in leftovers_in(self.store_of(name))]
        return self.holders(object_hash) == sorted(self.nodes) and not incoming


def start_coordinator(crew: Crew, port: str = "0") -> tuple[Child, str]:
    """Return the process and its URL."""
    flags = ("--host", "127.0.0.1", "--port", port, "--data-dir", str(crew.folder))
    child = crew.start("coordinator", "-m", "weft.coordinator", *flags)
    return child, child.line_with("listening on http://", DEADLINE_S).split()[-1]


@contextmanager
def object_cluster(*names: str, flags: tuple[str, ...] = (), offline_ms: int = NODE_LOST_MS) -> Iterator[ObjectCluster]:
    """A coordinator that takes a node for offline after a silence of `offline_ms`, and these nodes."""
    secret = secrets.token_hex(32)
    environment = {"WEFT_SECRET": secret, "ORCHESTRATORD_NODE_TIMEOUT_MS": str(offline_ms)}
    with Crew(environment, without=OWN_SETTINGS) as crew:
        coordinator, url = start_coordinator(crew)
        with weft.connect(url, secret=secret, holder="tests") as cluster:
            made = ObjectCluster(crew, coordinator, url, cluster)
            for name in names:
                made.start(name, *flags)
            yield made


def sha256_of(path: Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()
