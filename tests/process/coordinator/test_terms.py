"""Two coordinators on one journal, as processes: one writes, and the other takes over when it is killed or stopped."""

import contextlib
import itertools
import os
import secrets
import signal
import threading
import time
from collections.abc import Callable
from pathlib import Path

import httpx
import pytest

from harness.journal_servers import NatsServer, PostgresServer
from harness.servers import Coordinator, attempt
from harness.waiting import seconds_until, wait_until
from tests.api_client import node_body
from weft.client import Client

pytestmark = pytest.mark.process

LEASE_MS = 1_000
# Four leases, and what a busy machine adds.
TAKEOVER_S_MAX = 10.0
"""One lease, one check of the log and one append, with space for a machine with two processors and other work."""
on_one_journal = pytest.mark.parametrize(
    "start", ["nats", pytest.param("postgres", marks=pytest.mark.long)], indirect=True
)
"""For rules in which the kind of journal plays no part."""
_names = iter(f"terms{number}" for number in range(1_000))


class Candidate(Coordinator):
    """A coordinator process on a shared journal."""

    def writes(self) -> bool:
        """Return whether it accepts commands. Removing a node that does not exist changes nothing."""
        with contextlib.suppress(httpx.HTTPError):
            return self.client.delete("/nodes/nobody").status_code == 404
        return False

    def nodes(self) -> set[str]:
        return {str(member["node_id"]) for member in self.get("/cluster")["members"]}

    def position(self) -> int:
        return int(self.client.get("/health").headers["weft-position"])


@pytest.fixture(params=["nats", "postgres"])
def start(request: pytest.FixtureRequest, tmp_path: Path) -> Callable[..., Candidate]:
    """Starts coordinators, each with a directory of its own, on one journal."""
    server: NatsServer | PostgresServer = request.getfixturevalue(f"{request.param}_server")
    name = next(_names)
    journal = server.journal(name) if isinstance(server, NatsServer) else f"{server.url}?schema={name}"
    settings, numbers = {"WEFT_JOURNAL": journal, "WEFT_SECRET": secrets.token_hex(32)}, itertools.count()

    def begin(lease_ms: int = LEASE_MS) -> Candidate:
        return Candidate(tmp_path / str(next(numbers)), WEFT_TERM_LEASE_MS=str(lease_ms), **settings)

    return begin


class Load:
    """Registers nodes in turn at any coordinator that answers. Request ids make retries harmless."""

    def __init__(self, urls: list[str]) -> None:
        self.urls = urls
        self.acknowledged: dict[int, float] = {}
        self._stop = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(turn,)) for turn in range(4)]
        for thread in self._threads:
            thread.start()

    def _run(self, turn: int) -> None:
        number = turn
        with httpx.Client(timeout=2, trust_env=False) as client:
            while not self._stop.is_set():
                for url in self.urls:
                    try:
                        answer = client.post(
                            f"{url}/nodes", json=node_body(number), headers={"weft-request-id": f"load-{number}"}
                        )
                    except httpx.HTTPError:
                        continue
                    if answer.status_code == 200:
                        self.acknowledged[number] = time.monotonic()
                        number += len(self._threads)
                        break
                    assert answer.status_code == 503, answer.text
                else:
                    time.sleep(0.01)

    def end(self) -> set[str]:
        self._stop.set()
        for thread in self._threads:
            thread.join(timeout=20)
            assert not thread.is_alive()
        return {str(number) for number in self.acknowledged}


@on_one_journal
def test_follower_names_writer_and_rejects_writes(start: Callable[[], Candidate]) -> None:
    first, second = start(), start()
    assert first.post("/cluster", {"name": "c"}).status_code == 201
    answer = first.post("/nodes", node_body(7))
    position = int(answer.headers["weft-position"])
    seen = second.client.get("/nodes/7/endpoint", params={"at_least": position})
    assert (seen.status_code, seen.json()["code"]) == (404, "ENDPOINT_NOT_FOUND")
    assert second.client.get("/cluster", params={"at_least": position}).json()["nodes"] == 1
    refused = second.post("/v2/placements", {"model": "m"})
    assert (refused.status_code, refused.json()["code"]) == (503, "NOT_THE_WRITER")
    assert first.url in second.post("/nodes", node_body(8)).json()["detail"]
    assert [each.client.get("/ready").status_code for each in (first, second)] == [200, 503]
    health = second.get("/health")
    assert (health["status"], health["role"], health["writer"]) == ("healthy (following)", "follower", first.url)
    with Client(second.url) as client:
        client.register_storage_node(id="n9", zone="a", addr="10.0.0.1:50051", capacity_gb=1)
    assert "n9" in first.nodes(), "the client did not go on to the writer"
    assert "weft_reigns 0" in second.client.get("/metrics", headers={"accept": "text/plain"}).text


def test_follower_takes_over_without_losing_acknowledged_writes(
    start: Callable[[], Candidate],
) -> None:
    first, second = start(), start()
    first.post("/cluster", {"name": "c"})
    load = Load([first.url, second.url])
    wait_until(lambda: len(load.acknowledged) > 100)
    first.child.kill()
    killed_s = time.monotonic()
    wait_until(lambda: any(at_s > killed_s + 0.2 for at_s in load.acknowledged.values()))
    gap_s = min(at_s for at_s in load.acknowledged.values() if at_s > killed_s + 0.2) - killed_s
    assert gap_s < TAKEOVER_S_MAX
    wait_until(second.writes)
    count = len(load.acknowledged)
    wait_until(lambda: len(load.acknowledged) > count + 50)
    acknowledged = load.end()
    nodes = second.nodes()
    assert acknowledged <= nodes
    third = start()
    assert third.nodes() == nodes, "coordinators on one journal have different nodes"
    events = second.client.get("/events", params={"from": "0", "follow": "false"}).text
    registered = [line for line in events.splitlines() if '"kind":"NodeRegistered"' in line.replace(" ", "")]
    assert len(registered) == len(nodes), "a retried request was applied twice"


def test_resumed_writer_becomes_follower(start: Callable[[], Candidate]) -> None:
    first, second = start(), start()
    first.post("/cluster", {"name": "c"})
    first.post("/nodes", node_body(1))
    os.kill(first.child.pid, signal.SIGSTOP)
    took_s = seconds_until(second.writes)
    assert took_s < TAKEOVER_S_MAX
    assert second.post("/nodes", node_body(2)).status_code == 200
    os.kill(first.child.pid, signal.SIGCONT)
    # A command that changes nothing is refused as well, because its answer would come from an old state.
    for answer in (first.post("/nodes", node_body(3)), first.client.delete("/nodes/nobody")):
        assert answer.status_code == 503, answer.text
        assert second.url in answer.json()["detail"]
    wait_until(lambda: first.position() == second.position())
    assert first.nodes() == second.nodes() == {"1", "2"}


def test_idle_writer_keeps_its_term(start: Callable[[], Candidate]) -> None:
    first, second = start(), start()
    first.post("/cluster", {"name": "c"})
    position = first.position()
    time.sleep(3 * LEASE_MS / 1_000)
    assert first.writes()
    assert not second.writes()
    assert first.position() == second.position() == position


def test_follower_takes_over_at_once_after_sigterm(start: Callable[..., Candidate]) -> None:
    # A lease so long that the test would fail if the follower waited for its end.
    lease_ms = 60_000
    first, second = start(lease_ms), start(lease_ms)
    first.post("/cluster", {"name": "c"})
    first.child.send_signal(signal.SIGTERM)
    first.child.wait(timeout=20)
    wait_until(second.writes)


def test_only_one_follower_takes_over(start: Callable[[], Candidate]) -> None:
    coordinators = [start() for _ in range(3)]
    coordinators[0].post("/cluster", {"name": "c"})
    coordinators[0].child.kill()
    left = coordinators[1:]
    wait_until(lambda: any(each.writes() for each in left))
    time.sleep(LEASE_MS / 1_000)
    assert sum(each.writes() for each in left) == 1
    assert left[0].position() == left[1].position() == 3, "more than one term began"


@on_one_journal
def test_coordinators_cannot_share_directory(start: Callable[..., Candidate]) -> None:
    first = start()
    refused = attempt("--port", "0", "--data-dir", str(first.directory), **first.settings)
    assert refused.returncode == 2
    assert f"process {first.child.pid}" in refused.stderr
