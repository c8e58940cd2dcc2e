"""Members: programs that join the cluster as named nodes and leave it."""

import os
import secrets
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import weft
from harness.waiting import wait_until
from weft.api.client.endpoint_list import Directory
from weft.api.endpoints import EndpointList
from weft.api.nodes import NodeBody
from weft.cli.demo.cluster import start_coordinator
from weft.cli.demo.crew import Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.model.errors import ClusterNotFound, EndpointNotFound, IncarnationRetired, InvalidField

pytestmark = pytest.mark.process


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[weft.Cluster]:
    for variable in ("WEFT_TRANSPORT", "WEFT_RDMA"):
        monkeypatch.delenv(variable, raising=False)
    secret = secrets.token_hex(32)
    with (
        Crew({"WEFT_SECRET": secret}, without=OWN_SETTINGS) as crew,
        weft.connect(start_coordinator(crew), secret=secret, holder="tests") as connected,
    ):
        yield connected


@pytest.fixture
def founded(cluster: weft.Cluster) -> weft.Cluster:
    cluster.ask(cluster.coordinator.found("tests"))
    return cluster


def test_join_requires_existing_cluster(cluster: weft.Cluster) -> None:
    with pytest.raises(ClusterNotFound):
        cluster.join("a")


def test_member_registers_and_leaves(founded: weft.Cluster) -> None:
    with founded.join("a") as member:
        [seen] = founded.describe().members
        assert (seen.node_id, seen.cpu_count, seen.memory_mb, seen.lend_bytes) == ("a", 0, 0, 0)
        record = founded.endpoints().endpoints["a"]
        assert (record.tcp_addr, record.tcp_port) == member.endpoint.address
    assert founded.describe().members == []
    member.close()


EXITING = """
import os, sys, weft
cluster = weft.connect(sys.argv[1])
member = cluster.join("a")
if not os.fork():
    sys.exit()
os.wait()
print(len(cluster.describe().members), flush=True)
eval(sys.argv[2])
"""


@pytest.mark.parametrize("ending", ["None", "os._exit(0)"])
def test_member_leaves_when_its_program_exits(founded: weft.Cluster, ending: str) -> None:
    environment = os.environ | {"WEFT_SECRET": founded.secret.decode()}
    command = [sys.executable, "-c", EXITING, founded.url, ending]
    assert subprocess.check_output(command, env=environment, timeout=60) == b"1\n", "a child removes nothing"
    assert founded.describe().members == []


def test_member_waits_for_a_peer_to_join(founded: weft.Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    with founded.join("a") as member, ThreadPoolExecutor() as threads:
        with pytest.raises(EndpointNotFound):
            member.peer("late", timeout=0.2)
        lookups, refresh = [], member._refresh_records
        monkeypatch.setattr(member, "_refresh_records", lambda: lookups.append(refresh()) or lookups[-1])
        waiting = threads.submit(member.peer, "late", timeout=60)
        wait_until(lambda: len(lookups) > 1)
        with founded.join("late"):
            assert waiting.result().name == "late"


def test_member_asks_again_for_endpoints_that_a_follower_lacked(
    founded: weft.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    take_in, answers_with_newcomer = Directory._take_in, list[EndpointList]()

    def lag_once(directory: Directory, answer: EndpointList) -> EndpointList:
        if "late" in answer.endpoints:
            answers_with_newcomer.append(answer)
        return directory._listed if len(answers_with_newcomer) == 1 else take_in(directory, answer)

    monkeypatch.setattr(Directory, "_take_in", lag_once)
    late = NodeBody(node_id="late", hostname="late", ip_address="127.0.0.1", cpu_count=1, memory_mb=0)
    with founded.join("a") as member:
        wait_until(lambda: member._endpoints_version)
        founded.ask(founded.coordinator.join(late))
        founded.ask(founded.coordinator.register_endpoint("late", *member.endpoint.address))
        wait_until(lambda: len(answers_with_newcomer) == 2)


def test_member_beside_the_coordinator_announces_what_others_reach(
    founded: weft.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = "127.0.0.7"
    monkeypatch.setattr("weft.client.connection.announced_address.reachable_address", lambda: host)
    far = NodeBody(node_id="far", hostname="far", ip_address="192.0.2.1", cpu_count=1, memory_mb=0)
    founded.ask(founded.coordinator.join(far))
    founded.ask(founded.coordinator.register_endpoint("far", "192.0.2.1", 50051))
    with founded.join("a") as a, founded.join("b") as b:
        assert founded.endpoints().endpoints["a"].tcp_addr == "127.0.0.7"
        assert a.peer("b").name == "b"
        host = "127.0.0.8"
        wait_until(lambda: founded.endpoints().endpoints["b"].tcp_addr == "127.0.0.8")
        assert b.peer("a").name == "a"


def test_running_members_name_is_refused(founded: weft.Cluster) -> None:
    with founded.join("a") as first:
        # Only a node whose heartbeat is waiting at the coordinator has an age of 0 each time.
        wait_until(lambda: all(founded.describe().members[0].last_beat_ms_ago == 0 for _ in range(5)))
        with pytest.raises(IncarnationRetired):
            founded.join("a")
        assert founded.endpoints().endpoints["a"].tcp_port == first.endpoint.address[1], "the first member was replaced"
    with founded.join("a") as second:
        assert founded.endpoints().endpoints["a"].tcp_port == second.endpoint.address[1]


def test_invalid_member_name_is_rejected(founded: weft.Cluster) -> None:
    with pytest.raises(InvalidField):
        founded.join("no name")


def test_members_exchange_messages_by_name(founded: weft.Cluster) -> None:
    with founded.join("a") as a, founded.join("b") as b:
        to_b = a.peer("b")
        to_a = b.accept(timeout=5)
        assert to_a is not None
        assert to_a.name == "a"
        into = bytearray(9)
        coming = to_a.recv(into, tag=7)
        assert to_b.send(b"some data", tag=7).wait() == 9
        assert (coming.wait(), bytes(into)) == (9, b"some data")
        with pytest.raises(EndpointNotFound):
            a.peer("c")


def test_removed_member_registers_again(founded: weft.Cluster) -> None:
    with founded.join("a"), founded.join("b") as b:
        founded.ask(founded.coordinator.leave("a"))
        wait_until(lambda: "a" in founded.endpoints().endpoints)
        assert b.peer("a").name == "a"


def test_member_of_a_large_cluster_follows_only_its_peers(
    founded: weft.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.client.transfers.member.ALL_ENDPOINTS_MAX", 0)
    with founded.join("a") as first, founded.join("b") as second, founded.join("stranger"):
        monkeypatch.setattr(Directory, "refresh", lambda *_: pytest.fail("all endpoints were fetched"))
        monkeypatch.setattr(first._transports, "maintain", lambda: None)  # It would switch the transport later.
        peers = second.peer("a"), first.accept(timeout=10)
        assert [(peer.name, peer.transport) for peer in peers] == [("a", "ipc"), ("b", "ipc")]
        assert [report.name for report in first.transports()] == ["b"]
        for name in ("nobody", "a/b", "..", "b?"):
            with pytest.raises(EndpointNotFound):
                first.peer(name)
        assert not first._transports.knows("stranger")
