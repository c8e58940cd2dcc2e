"""Small operations on objects cost few requests, no new connections and few bytes."""

import multiprocessing
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import httpx
import pytest

from harness.waiting import wait_until
from tests.process.object_cluster import DEADLINE_S, ObjectCluster, object_cluster
from weft.api.client.flow import Flow, Send
from weft.api.client.interfaces import Request
from weft.client.filesystem import WeftFileSystem
from weft.client.objects import kept_holders
from weft.dataplane.connector import Connector
from weft.dataplane.peer import Peer
from weft.model.constants import MIB
from weft.model.grant import http_token
from weft.model.object import BLOCK_BYTES

pytestmark = pytest.mark.process


@dataclass
class Costs:
    """This process's requests to the coordinator, and its connections to nodes."""

    requests: list[str] = field(default_factory=list)
    response_bytes: int = 0
    peers: list[Peer] = field(default_factory=list)
    message_bytes: int = 0

    @property
    def fetched_bytes(self) -> int:
        return self.message_bytes + sum(sum(peer.moved_bytes.values()) for peer in self.peers)


@pytest.fixture
def costs(monkeypatch: pytest.MonkeyPatch) -> Costs:
    counted, send, connect, ask = Costs(), httpx.Client.send, Connector.connect, Peer.ask

    def counted_send(client: httpx.Client, request: httpx.Request, **options: Any) -> httpx.Response:
        response = send(client, request, **options)
        counted.requests.append(f"{request.method} {request.url.path}")
        counted.response_bytes += len(response.content)
        return response

    def counted_connect(connector: Connector, name: str) -> Peer:
        counted.peers.append(peer := connect(connector, name))
        return peer

    def counted_ask(*arguments: Any, **options: Any) -> bytes:
        answer = ask(*arguments, **options)
        counted.message_bytes += len(answer)
        return answer

    monkeypatch.setattr(httpx.Client, "send", counted_send)
    monkeypatch.setattr(Connector, "connect", counted_connect)
    monkeypatch.setattr(Peer, "ask", counted_ask)
    monkeypatch.setattr(kept_holders, "_KEPT_S", 3_600)
    monkeypatch.setattr("weft.dataplane.object_store_client.CONNECT_MS_MAX", 1_000 * DEADLINE_S)
    return counted


@pytest.fixture(scope="module")
def pool() -> Iterator[ObjectCluster]:
    with object_cluster("a") as made:
        yield made


@pytest.fixture
def files(pool: ObjectCluster) -> Iterator[WeftFileSystem]:
    """A file system without connections."""
    made = WeftFileSystem(pool.url, secret=pool.cluster.secret.decode(), skip_instance_cache=True)
    with made._cluster:
        yield made


def test_small_objects_share_a_connection(files: WeftFileSystem, costs: Costs) -> None:
    contents = {f"small/{number}": os.urandom(1_000) for number in range(20)}
    files.pipe("first", b"1")
    costs.requests.clear()
    for name, content in contents.items():
        files.pipe(name, content)
    assert len(costs.requests) == 3 * len(contents), costs.requests
    costs.requests.clear()
    assert {name: files.cat_file(name) for name in contents} == contents
    assert len(costs.requests) == len(contents), costs.requests
    assert len(costs.peers) == 1


def heartbeat_count(pool: ObjectCluster) -> Flow[float]:
    headers = {"accept": "text/plain", "authorization": f"Bearer {http_token(pool.cluster.secret)}"}
    response = yield Send(Request(method="GET", target="/metrics", headers=headers, body=None), DEADLINE_S)
    return next(float(line.split()[1]) for line in response.body.splitlines() if line.startswith(b"weft_beats_total"))


def test_put_is_recorded_without_a_new_heartbeat(pool: ObjectCluster) -> None:
    before = pool.cluster.ask(heartbeat_count(pool))
    for _ in range(40):
        assert pool.holders(pool.cluster.put(os.urandom(1_000))) == ["a"]
    assert pool.cluster.ask(heartbeat_count(pool)) - before < 20


def test_small_reads_fetch_little_and_a_scan_fetches_once(
    pool: ObjectCluster, files: WeftFileSystem, costs: Costs
) -> None:
    content = os.urandom(40 * MIB)
    pool.cluster.put(content, name="large")
    before = costs.fetched_bytes
    with files.open("large") as file:
        for offset in range(0, len(content), 4 * MIB):
            file.seek(offset)
            assert file.read(4_096) == content[offset : offset + 4_096]
    assert 10 * 4_096 <= costs.fetched_bytes - before < 11 * BLOCK_BYTES
    before = costs.fetched_bytes
    with files.open("large") as file:
        assert b"".join(iter(lambda: file.read(100_000), b"")) == content
    assert len(content) <= costs.fetched_bytes - before < 1.1 * len(content)


def test_listing_skips_the_files_of_subfolders(pool: ObjectCluster, files: WeftFileSystem, costs: Costs) -> None:
    cluster = pool.cluster
    kept, deleted = cluster.put(b"kept"), cluster.put(b"deleted")
    names = {f"tree/{folder}/{number}": kept for folder in ("a", "a-b", "b") for number in range(30)}
    names |= {"tree/a": kept, "tree/a0": kept, "tree/gone/1": deleted, "tree/late/4": kept}
    names |= {f"tree/late/{number}": deleted for number in range(4)}
    for name, object_hash in names.items():
        cluster.ask(cluster.coordinator.name_object(name, object_hash))
    cluster.objects.remove(deleted)
    assert files.isdir("tree/late")
    assert not files.exists("tree/gone")
    costs.requests.clear()
    costs.response_bytes = 0

    assert files.isdir("tree/b")
    assert [(one["name"], one["type"][0]) for one in files.ls("tree")] == [
        ("tree/a", "f"),
        ("tree/a", "d"),
        ("tree/a-b", "d"),
        ("tree/a0", "f"),
        ("tree/b", "d"),
        ("tree/late", "d"),
    ]
    assert len(costs.requests) == 2
    assert costs.response_bytes < 3_000


def test_idle_connections_are_closed(files: WeftFileSystem, costs: Costs, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kept_holders, "_KEPT_S", 0.01)
    files.pipe("idle", b"idle")
    wait_until(lambda: costs.peers[0].is_closed)
    assert files.cat_file("idle") == b"idle"


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_forked_child_leaves_its_parents_connection(files: WeftFileSystem, costs: Costs) -> None:
    files.pipe("parent", b"parent")
    child = multiprocessing.get_context("fork").Process(target=files.pipe, args=("child", b"child"))
    child.start()
    child.join(DEADLINE_S)
    assert child.exitcode == 0
    assert files.cat_file("child") == b"child"
    assert len(costs.peers) == 1


def test_kept_connection_to_restarted_node_is_replaced(costs: Costs) -> None:
    with object_cluster("a") as pool:
        object_hash = pool.cluster.put(b"stays")
        pool.kill("a")
        pool.start("a")
        assert pool.cluster.get(object_hash) == b"stays"
        assert len(costs.peers) == 2
