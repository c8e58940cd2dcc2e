"""The choice of transport between nodes, from what they registered: logged, shown, and changed during transfers.

These tests run real processes with a fake verbs library in place of libibverbs; devices and coordinator get the same
requests as with a real one. `make test-rdma` tests with real verbs.
"""

import json
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import weft
from harness.waiting import wait_until
from tests.process.conftest import run_command
from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import COORDINATOR, OWN_SETTINGS

pytestmark = pytest.mark.process

PROGRAM = Path(__file__).parents[1] / "programs" / "member.py"
SIZE = 4 << 20
DEADLINE_S = 30.0


class Cluster:
    """A coordinator with a cluster of no nodes, and members as processes."""

    def __init__(self, crew: Crew, secret: str) -> None:
        self.crew = crew
        self.url = start_coordinator(crew, {"WEFT_ENCRYPTION": "off"})
        self.api = weft.connect(self.url, secret=secret, holder="tests")
        self.api.ask(self.api.coordinator.found("tests"))
        self.secret = secret

    def join(self, name: str, **settings: str) -> "MemberProcess":
        child = self.crew.start(name, str(PROGRAM), name, str(SIZE), environment={COORDINATOR: self.url, **settings})
        return MemberProcess(child, child.line_with(f"member {name} ", DEADLINE_S).split()[2])

    def node(self, name: str, objects: Path, **settings: str) -> Child:
        """Start a node that keeps objects and lends 8 MiB."""
        arguments = ("--name", name, "--coordinator", self.url, "--objects", str(objects))
        lending = ("--lend", "8MiB", "--drain-ms", "0")
        child = self.crew.start(name, "-m", "weft.agent", *arguments, *lending, environment=settings)
        child.line_with(f"weft node {name} ", DEADLINE_S)
        return child

    def status(self) -> dict[str, Any]:
        """Return what `weft status --json` shows of every node."""
        shown = json.loads(run_command(self.url, self.secret, "status", "--json").stdout)
        return {member["node_id"]: member for member in shown["cluster"]["members"]}


class MemberProcess:
    """The process of a member."""

    def __init__(self, child: Child, advert: str) -> None:
        self.child, self.advert = child, advert

    def ask(self, line: str) -> str:
        self.child.say(line)
        return self.child.line_with(f"answer {line.split()[0]} ", DEADLINE_S).split(" ", 2)[2].strip()

    def route(self, peer: str) -> dict[str, Any]:
        """Return how the member reaches a peer."""
        [route] = [route for route in json.loads(self.ask("ways")) if route["name"] == peer]
        return dict(route)

    def wait_for_traffic(self, peer: str, transport: str) -> dict[str, Any]:
        """Wait until more than SIZE bytes went to a peer by this transport."""
        before = self.route(peer)["moved_bytes"].get(transport, 0)
        return wait_until(
            lambda: route if (route := self.route(peer))["moved_bytes"].get(transport, 0) > before + SIZE else None
        )

    def log_lines(self, part: str) -> list[str]:
        """Return the lines of its log that contain a text."""
        return [line for line in self.child.lines if line.startswith("log ") and part in line]

    def wait_for_log(self, part: str) -> None:
        """Wait for a line of its log that contains a text."""
        wait_until(
            lambda: self.log_lines(part),
            describe_failure=lambda: "\n".join(line[:400] for line in self.child.lines[-30:]),
        )


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    secret = secrets.token_hex(32)
    with Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS | {"WEFT_TRANSPORT", "WEFT_RDMA"}) as crew:
        made = Cluster(crew, secret)
        with made.api:
            yield made


def test_local_peers_use_ipc_and_status_shows_it(cluster: Cluster) -> None:
    owner, other = cluster.join("owner"), cluster.join("other")
    assert other.ask(f"load owner {owner.advert}") == "begun"
    assert other.wait_for_traffic("owner", "ipc")["transport"] == "ipc"
    assert other.ask("settled").endswith("0 failed []")
    assert other.log_lines("owner is reached by ipc")

    def result() -> Any:
        peers = cluster.status()["other"]["peers"]
        return peers and peers[0]["moved_bytes"].get("ipc", 0) > SIZE and peers[0]

    shown = wait_until(result)
    assert (shown["node_id"], shown["transport"], shown["reasons"]) == ("owner", "ipc", [])


def test_log_and_status_explain_missing_transports(cluster: Cluster) -> None:
    owner, other = cluster.join("owner", WEFT_TRANSPORT="tcp"), cluster.join("other")
    other.ask(f"load owner {owner.advert}")
    route = other.wait_for_traffic("owner", "tcp")
    reasons = [
        "ipc not used with owner: owner does not accept same-host IPC",
        "rdma not used with owner: other registered none",
    ]
    assert (route["transport"], route["reasons"]) == ("tcp", reasons)
    assert other.log_lines(f"owner is reached by tcp; {'; '.join(reasons)}")
    wait_until(lambda: (peers := cluster.status()["other"]["peers"]) and peers[0]["reasons"] == reasons)
    assert other.ask("settled").endswith("0 failed []")


def test_transfers_survive_switches_between_tcp_and_rdma(
    cluster: Cluster, slot: dict[str, str], tmp_path: Path
) -> None:
    owner, other = cluster.join("owner", **slot), cluster.join("other", **slot)
    other.ask(f"load owner {owner.advert}")
    assert other.wait_for_traffic("owner", "tcp")["transport"] == "tcp"

    # Both machines get adapters; first one member registers RDMA, then the other.
    (tmp_path / "device").touch()
    other.ask("rdma")
    other.wait_for_log("rdma not used with owner: owner registered none")
    owner.ask("rdma")
    assert other.wait_for_traffic("owner", "rdma")["transport"] == "rdma"
    wait_until(lambda: (peers := cluster.status()["other"]["peers"]) and peers[0]["transport"] == "rdma")

    # The owner registers TCP again.
    owner.ask("tcp")
    other.wait_for_log("rdma not used with owner: owner registered tcp after it")
    assert other.wait_for_traffic("owner", "tcp")["transport"] == "tcp"

    # The owner registers RDMA again, then its adapter is pulled out: it registers TCP by itself.
    owner.ask("rdma")
    assert other.wait_for_traffic("owner", "rdma")["transport"] == "rdma"
    owner.ask("pull")
    assert other.wait_for_traffic("owner", "tcp")["transport"] == "tcp"
    wait_until(lambda: cluster.api.endpoints().endpoints["owner"].transport_type == "tcp")
    wait_until(lambda: other.route("owner")["reasons"][-1] == "rdma not used with owner: owner registered tcp after it")

    rounds, failed = other.ask("settled").split(",", 1)
    assert failed.strip() == "0 failed []"
    assert int(rounds.split()[0]) > 20
    assert [one.ask("violations") for one in (owner, other)] == ["0", "0"]


def test_restarted_peer_without_rdma_is_reached_by_tcp(cluster: Cluster, slot: dict[str, str], tmp_path: Path) -> None:
    (tmp_path / "device").touch()
    owner, other = cluster.join("owner", **slot), cluster.join("other", **slot)
    other.ask(f"load owner {owner.advert}")
    assert other.wait_for_traffic("owner", "rdma")["transport"] == "rdma"
    other.ask("settled")
    owner.child.kill()
    back = cluster.join("owner", WEFT_TRANSPORT="tcp")
    record = cluster.api.endpoints().endpoints["owner"]
    assert (record.transport_type, record.rdma_qpn) == ("tcp", None), "the record has the old process's queue pair"
    other.wait_for_log("closing the connection to")
    assert other.ask(f"load owner {back.advert}") == "begun"
    route = other.wait_for_traffic("owner", "tcp")
    assert route["reasons"][-1] == "rdma not used with owner: owner registered none"
    assert other.ask("settled").endswith("0 failed []")


def test_node_registers_tcp_when_adapter_is_removed(cluster: Cluster, slot: dict[str, str], tmp_path: Path) -> None:
    del slot["WEFT_TRANSPORT"]
    (tmp_path / "device").touch()
    node = cluster.node("a", tmp_path / "objects", **slot)
    assert cluster.api.endpoints().endpoints["a"].transport_type == "rdma"
    (tmp_path / "device").unlink()
    wait_until(lambda: cluster.api.endpoints().endpoints["a"].transport_type == "tcp")
    assert node.line_with("RDMA has failed, so memory is now lent over TCP only: ", DEADLINE_S)


@pytest.mark.parametrize(
    ("transport", "settings", "reasons"),
    [
        ("ipc", {}, ()),
        (
            "tcp",
            {"WEFT_TRANSPORT": "tcp"},
            ("ipc not used with a: b does not accept same-host IPC", "rdma not used with a: b registered none"),
        ),
    ],
)
def test_status_shows_transport_of_object_copies(
    cluster: Cluster, tmp_path: Path, transport: str, settings: dict[str, str], reasons: tuple[str, ...]
) -> None:
    content = secrets.token_bytes(3 << 20)
    cluster.node("a", tmp_path / "a", **settings)
    wait_until(lambda: cluster.api.ask(cluster.api.coordinator.objects(limit=1)).stores == 1)
    name = cluster.api.put(content, replicas=2)
    # The first node copies the object to the second.
    second = cluster.node("b", tmp_path / "b", **settings)
    wait_until(lambda: len(cluster.api.objects.locate(name).replicas) == 2)
    # Two nodes of one machine use ipc unless they are restricted to TCP.
    assert second.line_with(f"a is reached by {transport}", DEADLINE_S)

    def result() -> Any:
        peers = cluster.status()["b"]["peers"]
        return peers and peers[0]["moved_bytes"].get(transport, 0) >= len(content) and peers[0]

    shown = wait_until(result)
    assert (shown["node_id"], shown["transport"]) == ("a", transport)
    assert [reason for reason in reasons if reason not in shown["reasons"]] == []


def test_status_shows_transport_before_first_connection(cluster: Cluster, tmp_path: Path) -> None:
    cluster.node("a", tmp_path / "a")
    cluster.node("b", tmp_path / "b", WEFT_TRANSPORT="tcp")
    cluster.node("c", tmp_path / "c")

    def result() -> Any:
        [peers] = [member.peers for member in cluster.api.describe().members if member.node_id == "a"]
        return len(peers) == 2 and {peer.node_id: peer for peer in peers}

    peers = wait_until(result)
    assert {name: (peer.transport, peer.moved_bytes) for name, peer in peers.items()} == {
        "b": ("tcp", {}),
        "c": ("ipc", {}),
    }
    assert peers["b"].reasons[0] == "ipc not used with b: b does not accept same-host IPC"


@pytest.mark.parametrize(
    ("node", "program", "sentence", "rdma"),
    [
        ({}, {}, "a is reached by ipc", False),
        ({"WEFT_TRANSPORT": "rdma"}, {}, "a is reached by rdma; ipc not used with a: ", True),
        (
            {"WEFT_TRANSPORT": "rdma"},
            {"WEFT_TRANSPORT": "tcp"},
            "WEFT_TRANSPORT restricts this process to tcp; rdma not used with a: WEFT_TRANSPORT restricts this process",
            False,
        ),
        ({"WEFT_TRANSPORT": "rdma", "WEFT_RDMA": "off"}, {"WEFT_TRANSPORT": "rdma"}, "a: a registered none", False),
    ],
)
def test_program_uses_transport_its_nodes_registered(
    cluster: Cluster,
    slot: dict[str, str],
    tmp_path: Path,
    node: dict[str, str],
    program: dict[str, str],
    sentence: str,
    rdma: bool,
) -> None:
    del slot["WEFT_TRANSPORT"]
    (tmp_path / "device").touch()
    cluster.node("a", tmp_path / "objects", **slot, **node)
    wait_until(lambda: cluster.api.ask(cluster.api.coordinator.objects(limit=1)).stores == 1)
    path = str(PROGRAM.parent / "reaches.py")
    child = cluster.crew.start("program", path, environment={COORDINATOR: cluster.url, **slot, **program})
    report = json.loads(child.line_with("reached {", DEADLINE_S).split(" ", 1)[1])
    log_lines = [line for line in child.lines if line.startswith("log weft.") and "is reached by" in line]
    assert [line.split(" ")[1] for line in log_lines] == [
        "weft.dataplane.connector",
        *["weft.client.region_transports"] * 3,
    ]
    assert [line for line in log_lines if sentence not in line] == []
    # Without an RDMA record there is not even an attempt to upgrade.
    assert (report.get("upgrades", 0) > 0) == rdma
    assert report.get("fallbacks", 0) == 0
    assert (report["near_read_bytes"] > 0) == (sentence == "a is reached by ipc")
