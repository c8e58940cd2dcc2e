"""Cloud-profile nodes and a coordinator as real processes: killed, stopped, restarted and drained."""

import json
import os
import signal
import socket
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import httpx
import pytest

from harness.waiting import seconds_until, wait_until
from weft.cli.demo.crew import Child, Crew
from weft.config.cluster_variables import OWN_SETTINGS
from weft.runtime.engines.handoff_files import Handoff, write_handoff

pytestmark = pytest.mark.process

DEADLINE_S = 20.0
TIMEOUT_MS = 1_500
BEAT_S = 1
OLD, NEW = "old-" + "x" * 32, "new-" + "y" * 32
CLOUD = {
    "ORCHESTRATORD_CLOUD_PROFILE": "true",
    "ORCHESTRATORD_NODE_TIMEOUT_MS": str(TIMEOUT_MS),
    "ORCHESTRATORD_STALE_CHECK_INTERVAL_SECS": "1",
    "POOL_MANAGERD_CLOUD_PROFILE": "true",
    "POOL_MANAGERD_ADDRESS": "http://127.0.0.1:9200",
    "HEARTBEAT_INTERVAL_SECS": str(BEAT_S),
    "WATCH_INTERVAL_MS": "100",
    "WEFT_SECRET": "a secret for tests",
}


@dataclass
class Cloud:
    """A coordinator on a fixed port, and its nodes."""

    crew: Crew
    folder: Path
    port: int
    environment: dict[str, str]
    token: str | None = None
    coordinator: Child | None = None
    nodes: dict[str, Child] = field(default_factory=dict)

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def start_coordinator(self, **environment: str) -> Child:
        """Start or restart the coordinator."""
        self.coordinator = self.crew.start(
            "coordinator",
            *("-m", "weft.coordinator", "--port", str(self.port), "--data-dir", str(self.folder)),
            environment={**self.environment, **environment},
        )
        self.coordinator.line_with("listening", DEADLINE_S)
        return self.coordinator

    def start_without_waiting(self, name: str, **environment: str) -> Child:
        """Start a node without waiting for it."""
        own = {
            **self.environment,
            "ORCHESTRATORD_URL": self.url,
            "POOL_MANAGERD_NODE_ID": name,
            "POOL_MANAGERD_RUNTIME_DIR": str(self.engines(name)),
            **environment,
        }
        arguments = ("-m", "weft.agent", "--lend", "0", "--objects", "none", *self.crew.ports.flags())
        self.nodes[name] = self.crew.start(name, *arguments, environment=own)
        return self.nodes[name]

    def start(self, name: str, **environment: str) -> Child:
        """Start a node and wait until it is up."""
        child = self.start_without_waiting(name, **environment)
        child.line_with(f"weft node {name} lending", DEADLINE_S)
        return child

    def engines(self, name: str) -> Path:
        return self.folder / "engines" / name

    def engine(self, name: str, **fields: Any) -> Path:
        return write_handoff(
            self.engines(name),
            Handoff(url="http://127.0.0.1:8081", pool_id="pool-0", slots_total=4, health_check=False, **fields),
        )

    def ask(self, method: str, path: str, body: Any = None) -> httpx.Response:
        headers = {"authorization": f"Bearer {self.token}"} if self.token else {}
        return httpx.request(method, self.url + path, headers=headers, json=body, timeout=5, trust_env=False)

    def nodes_by_id(self) -> dict[str, Any]:
        return {node["node_id"]: node for node in self.ask("GET", "/v2/nodes").json()["nodes"]}

    def status(self, name: str) -> str | None:
        node = self.nodes_by_id().get(name)
        return None if node is None else str(node["status"])


@pytest.fixture
def cloud(tmp_path: Path) -> Iterator[Cloud]:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
    with Crew({}, without=OWN_SETTINGS) as crew:
        made = Cloud(crew, tmp_path, port, dict(CLOUD))
        yield made
        # Nodes that still run would otherwise wait to deregister from a coordinator that has ended.
        for child in made.nodes.values():
            if child.process.poll() is None:
                child.kill()


def test_killed_node_goes_offline_and_can_rejoin(cloud: Cloud) -> None:
    cloud.start_coordinator()
    cloud.start("a").kill()
    wait_until(lambda: cloud.status("a") == "Offline")
    cloud.start("a")
    assert cloud.status("a") == "Online"


@pytest.mark.parametrize("pause_s", [0.35, *(pytest.param(s, marks=pytest.mark.long) for s in (0.0, 0.2, 0.5))])
def test_node_killed_during_registration_can_rejoin(cloud: Cloud, pause_s: float) -> None:
    cloud.start_coordinator()
    child = cloud.start_without_waiting("a")
    began_s = time.monotonic()
    wait_until(lambda: time.monotonic() - began_s >= pause_s)
    child.kill()
    cloud.start("a")
    wait_until(lambda: cloud.status("a") == "Online")
    assert list(cloud.nodes_by_id()) == ["a"]


def test_stopped_node_comes_back_online(cloud: Cloud) -> None:
    cloud.start_coordinator()
    child = cloud.start("a")
    os.kill(child.pid, signal.SIGSTOP)
    wait_until(lambda: cloud.status("a") == "Offline")
    began_s = time.monotonic()
    wait_until(lambda: time.monotonic() - began_s >= 2 * TIMEOUT_MS / 1_000)
    assert cloud.status("a") == "Offline"
    os.kill(child.pid, signal.SIGCONT)
    wait_until(lambda: cloud.status("a") == "Online")
    assert child.process.poll() is None


def test_nodes_reregister_after_log_loss(cloud: Cloud) -> None:
    cloud.start_coordinator()
    for name in ("a", "b"):
        cloud.start(name)
        cloud.engine(name)
    wait_until(lambda: all(node["pool_status"][0]["ready"] for node in cloud.nodes_by_id().values()))
    pids = {name: child.pid for name, child in cloud.nodes.items()}
    assert cloud.coordinator is not None
    cloud.coordinator.kill()
    for path in cloud.folder.glob("journal.sqlite*"):
        path.unlink()
    cloud.start_coordinator()
    wait_until(lambda: [cloud.status(name) for name in ("a", "b")] == ["Online", "Online"])
    wait_until(
        lambda: all(node["pool_status"] and node["pool_status"][0]["ready"] for node in cloud.nodes_by_id().values())
    )
    assert {name: child.pid for name, child in cloud.nodes.items() if child.process.poll() is None} == pids


def test_restarted_coordinator_keeps_its_nodes(cloud: Cloud) -> None:
    coordinator = cloud.start_coordinator()
    cloud.start("a")
    before = cloud.nodes_by_id()["a"]
    coordinator.kill()
    cloud.start_coordinator()
    wait_until(lambda: cloud.status("a") == "Online")
    wait_until(lambda: cloud.nodes_by_id()["a"]["last_heartbeat_age_ms"] < TIMEOUT_MS)
    assert cloud.nodes_by_id()["a"]["registered_at_ms"] == before["registered_at_ms"]


def test_node_waits_for_coordinator_to_start(cloud: Cloud) -> None:
    child = cloud.start_without_waiting("a")
    child.line_with("trying again", DEADLINE_S)
    cloud.start_coordinator()
    child.line_with("weft node a lending", DEADLINE_S)
    wait_until(lambda: cloud.status("a") == "Online")


def test_sigterm_drains_and_removes_node(cloud: Cloud) -> None:
    cloud.start_coordinator()
    child = cloud.start("a")
    cloud.engine("a", slots_free=3)
    wait_until(lambda: cloud.nodes_by_id()["a"]["pool_status"][0]["ready"])
    child.process.terminate()
    wait_until(lambda: cloud.status("a") == "Draining")
    cloud.engine("a", slots_free=4)
    assert child.wait(DEADLINE_S) == 0
    assert cloud.nodes_by_id() == {}


def test_node_killed_while_draining_rejoins_undrained(cloud: Cloud) -> None:
    cloud.start_coordinator()
    child = cloud.start("a")
    cloud.engine("a", slots_free=0)
    wait_until(lambda: cloud.nodes_by_id()["a"]["pool_status"][0]["ready"])
    child.process.terminate()
    wait_until(lambda: cloud.status("a") == "Draining")
    child.kill()
    wait_until(lambda: cloud.status("a") == "Offline")
    cloud.start("a")
    wait_until(lambda: cloud.status("a") == "Online")


def test_engine_start_and_death_are_noticed(cloud: Cloud) -> None:
    cloud.start_coordinator()
    cloud.start("a", WATCH_INTERVAL_MS="1000")
    with Crew({}) as others:
        engine = others.start("engine", "-c", "import time; time.sleep(60)")
        cloud.engine("a", pid=engine.pid)
        assert seconds_until(lambda: len(cloud.nodes_by_id()["a"]["bindings"]) == 1) < 2.0
        engine.kill()
        assert seconds_until(lambda: cloud.nodes_by_id()["a"]["bindings"] == []) < 2.0


@pytest.mark.parametrize("by_signal", [False, True])
def test_tokens_rotate_without_restart(cloud: Cloud, tmp_path: Path, by_signal: bool) -> None:
    tokens = tmp_path / "tokens"
    tokens.write_text(OLD)
    cloud.environment["LLORCH_API_TOKEN_FILE"] = str(tokens)
    cloud.token = OLD
    coordinator = cloud.start_coordinator()
    node = cloud.start("a")
    assert cloud.status("a") == "Online"

    def put(text: str) -> None:
        draft = tmp_path / "draft"
        draft.write_text(text)
        draft.replace(tokens)
        if by_signal:
            coordinator.process.send_signal(signal.SIGHUP)

    def accepts(token: str) -> bool:
        cloud.token = token
        return cloud.ask("GET", "/v2/nodes").status_code == 200

    put(f"{OLD},{NEW}")
    wait_until(lambda: accepts(NEW))
    assert accepts(OLD)
    put(NEW)
    wait_until(lambda: not accepts(OLD))
    assert accepts(NEW)
    wait_until(lambda: cloud.nodes_by_id()["a"]["last_heartbeat_age_ms"] < TIMEOUT_MS)
    assert (coordinator.process.poll(), node.process.poll()) == (None, None)
    lines = "\n".join(coordinator.lines + node.lines)
    assert OLD not in lines
    assert NEW not in lines
    assert "token:" in lines


def test_cloud_requires_token_for_public_bind(cloud: Cloud) -> None:
    child = cloud.crew.start(
        "coordinator",
        *("-m", "weft.coordinator", "--host", "0.0.0.0", "--port", "0", "--data-dir", str(cloud.folder)),
        environment=cloud.environment,
    )
    assert child.wait(DEADLINE_S) == 2
    assert "LLORCH_API_TOKEN" in child.last_line


def test_home_profile_rejects_v2_and_binds_local_engines(cloud: Cloud) -> None:
    engines = cloud.folder / "home-engines"
    cloud.environment = {"WEFT_SECRET": "s", "ORCHD_RUNTIME_DIR": str(engines)}
    coordinator = cloud.start_coordinator()
    assert cloud.ask("GET", "/v2/nodes").status_code == 503
    write_handoff(engines, Handoff(url="http://127.0.0.1:8081", health_check=False))
    coordinator.line_with("adapter bound", DEADLINE_S)
    assert len(cloud.ask("GET", "/engines").json()["engines"]) == 1


def test_cloud_ignores_coordinators_own_engine_directory(cloud: Cloud) -> None:
    engines = cloud.folder / "ignored-engines"
    write_handoff(engines, Handoff(url="http://127.0.0.1:8081"))
    cloud.start_coordinator(ORCHD_RUNTIME_DIR=str(engines), ORCHD_HANDOFF_WATCH_INTERVAL_MS="10")
    cloud.start("a")
    assert cloud.ask("GET", "/engines").json() == {"engines": []}


def test_stopped_coordinator_takes_no_node_offline(cloud: Cloud) -> None:
    coordinator = cloud.start_coordinator()
    names = ("a", "b", "c")
    for name in names:
        cloud.start(name)
    os.kill(coordinator.pid, signal.SIGSTOP)
    began_s = time.monotonic()
    wait_until(lambda: time.monotonic() - began_s >= 2 * TIMEOUT_MS / 1_000)
    os.kill(coordinator.pid, signal.SIGCONT)
    assert [cloud.status(name) for name in names] == ["Online"] * 3, "a node is offline in the first answer"
    wait_until(lambda: all(node["last_heartbeat_age_ms"] < TIMEOUT_MS / 3 for node in cloud.nodes_by_id().values()))
    assert [cloud.status(name) for name in names] == ["Online"] * 3
    events = [json.loads(line)["event"] for line in coordinator.lines if line.startswith("{")]
    assert "node offline" not in events


def test_requests_queued_at_stopped_coordinator_see_nodes_online(cloud: Cloud) -> None:
    coordinator = cloud.start_coordinator()
    cloud.start("a")
    cloud.engine("a", slots_free=1)
    wait_until(lambda: cloud.nodes_by_id()["a"]["pool_status"] and cloud.nodes_by_id()["a"]["pool_status"][0]["ready"])
    placement = cloud.ask("POST", "/v2/placements", {}).json()["placement_id"]
    with socket.create_connection(("127.0.0.1", cloud.port), timeout=DEADLINE_S) as queued:
        os.kill(coordinator.pid, signal.SIGSTOP)
        began_s = time.monotonic()
        queued.sendall(
            f"GET /v2/placements/{placement} HTTP/1.1\r\nHost: localhost\r\n\r\n"
            "GET /placement/k HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode()
        )
        wait_until(lambda: time.monotonic() - began_s >= 2 * TIMEOUT_MS / 1_000)
        os.kill(coordinator.pid, signal.SIGCONT)
        answers = b"".join(iter(lambda: queued.recv(65_536), b"")).decode()
    assert answers.count("HTTP/1.1 200") == 2, answers
    assert '["a"]' in answers
    assert cloud.status("a") == "Online"
