"""The coordinator as a real process: started with wrong settings, killed, stopped and restarted."""

import contextlib
import json
import signal
import socket
import sqlite3
import stat
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import httpx
import pytest

from harness.processes import environment
from harness.servers import Coordinator, attempt
from harness.waiting import wait_until
from tests.api_client import node_body
from weft.cli.demo.crew import Crew

pytestmark = pytest.mark.process


@pytest.fixture
def start(tmp_path: Path) -> Callable[..., Coordinator]:
    """Starts coordinators on one data directory."""
    return partial(Coordinator, tmp_path)


def test_request_can_be_retried_after_kill(start: Any) -> None:
    first = start()
    body = {"name": "c", "nodes": [node_body(0)]}
    answer = first.post("/cluster", body, **{"Weft-Request-Id": "once"})
    first.kill()
    again = start().post("/cluster", body, **{"Weft-Request-Id": "once"})
    assert (again.status_code, again.json()) == (201, answer.json())


def test_sigterm_answers_pending_requests(start: Any) -> None:
    process = start()
    process.post("/cluster", {"name": "c", "nodes": [node_body(0)]})
    beat = {"incarnation": "00000000000000a1", "generation": 0}
    beat["generation"] = process.post("/nodes/0/beat", beat).json()["generation"]
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(process.post, "/nodes/0/beat", {**beat, "wait_ms": 30_000})
        metrics = {"accept": "text/plain"}
        while "weft_beats_waiting 1" not in process.client.get("/metrics", headers=metrics).text:
            pass
        process.child.send_signal(signal.SIGTERM)
        assert waiting.result(timeout=10).status_code == 200
    status, log = process.end()
    assert status == 0
    lines = [json.loads(line) for line in log.splitlines() if not line.endswith(f"listening on {process.url}")]
    assert [lines[0]["event"], lines[-1]["event"]] == ["log followed", "stopped"]


def test_second_coordinator_on_directory_is_refused(start: Any, tmp_path: Path) -> None:
    first = start()
    second = attempt("--port", "0", "--data-dir", str(tmp_path))
    assert second.returncode == 2
    assert str(tmp_path) in second.stderr
    assert f"process {first.child.pid}" in second.stderr
    assert second.stderr.count("\n") == 1
    assert first.client.get("/health").status_code == 200


def test_port_in_use_is_reported(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        outcome = attempt("--port", port, "--data-dir", str(tmp_path))
    assert outcome.returncode == 2
    assert f"127.0.0.1:{port}" in outcome.stderr
    assert "--port" in outcome.stderr
    assert outcome.stdout == ""


def test_damaged_journal_is_reported_with_position(start: Any, tmp_path: Path) -> None:
    start().kill()
    with sqlite3.connect(tmp_path / "journal.sqlite") as connection:
        connection.execute("UPDATE batches SET body = zeroblob(10) WHERE position = 1")
    connection.close()
    outcome = attempt("--port", "0", "--data-dir", str(tmp_path))
    assert outcome.returncode == 1
    assert "position 1" in outcome.stderr
    assert "Traceback" not in outcome.stderr


def test_secret_is_created_once_with_private_mode(start: Any, tmp_path: Path) -> None:
    start().kill()
    path = tmp_path / "secret"
    secret = path.read_text()
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert len(secret.strip()) == 64
    start()
    assert path.read_text() == secret
    assert sorted(one.name for one in tmp_path.iterdir() if one.name.startswith("secret")) == ["secret"]


def test_public_bind_requires_secret_and_checks_tokens(start: Any, tmp_path: Path) -> None:
    refused = attempt("--host", "0.0.0.0", "--port", "0", "--data-dir", str(tmp_path))
    assert refused.returncode == 2
    assert "WEFT_SECRET" in refused.stderr
    process = start("--host", "0.0.0.0", WEFT_TOKENS="let-me-in-at-once")
    local = process.url.replace("0.0.0.0", "127.0.0.1")
    assert httpx.get(f"{local}/health", trust_env=False).status_code == 200
    assert httpx.get(f"{local}/metrics", trust_env=False).status_code == 401
    token = {"authorization": "Bearer let-me-in-at-once"}
    assert httpx.get(f"{local}/cluster", headers=token, trust_env=False).status_code == 404


def test_memory_journal_writes_no_file(start: Any, tmp_path: Path) -> None:
    process = start("--memory")
    assert process.post("/cluster", {"name": "c"}).status_code == 201
    process.kill()
    assert start("--memory").client.get("/cluster").status_code == 404
    assert not (tmp_path / "journal.sqlite").exists()


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("ORCHESTRATORD_NODE_TIMEOUT_MS", "soon"),
        ("ORCHESTRATORD_PLACEMENT_STRATEGY", "fastest"),
        ("COORDINATOR_PORT", "many"),
        ("ORCHD_ADDR", "nowhere"),
    ],
)
def test_invalid_setting_is_reported_by_variable(tmp_path: Path, variable: str, value: str) -> None:
    outcome = attempt("--data-dir", str(tmp_path), **{variable: value})
    assert outcome.returncode == 2
    assert variable in outcome.stderr
    assert outcome.stderr.count("\n") == 1


def test_conflicting_variables_are_both_reported(tmp_path: Path) -> None:
    outcome = attempt("--data-dir", str(tmp_path), COORDINATOR_PORT="8081", ORCHD_ADDR="127.0.0.1:8082")
    assert outcome.returncode == 2
    assert "COORDINATOR_PORT=8081" in outcome.stderr
    assert "ORCHD_ADDR=127.0.0.1:8082" in outcome.stderr


def test_coordinator_runs_without_space_for_its_log(tmp_path: Path) -> None:
    with Path("/dev/full").open("w") as full, socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
        free.close()
        child = subprocess.Popen(
            [sys.executable, "-m", "weft.coordinator", "--port", str(port), "--data-dir", str(tmp_path)],
            stdout=full,
            stderr=full,
            env=environment(),
        )
    with httpx.Client(base_url=f"http://127.0.0.1:{port}", trust_env=False) as client:

        def is_registered() -> bool:
            with contextlib.suppress(httpx.TransportError):
                # Each registration is logged.
                return client.post("/register", json={"id": "a", "zone": "z", "addr": "10.0.0.1:1"}).is_success
            assert child.poll() is None, "the coordinator ended"
            return False

        wait_until(is_registered)
        assert client.get("/nodes").json()[0]["id"] == "a"
    child.terminate()
    assert child.wait(20) == 0


def test_quoted_secret_creates_a_cluster_with_a_warning(crew: Crew, tmp_path: Path) -> None:
    command = ("coordinator", "-m", "weft.coordinator", "--port", "0", "--data-dir", str(tmp_path / "data"))
    child = crew.start(*command, environment={"WEFT_SECRET": '"a secret"'})
    child.line_with("WEFT_SECRET has quotes around it", 60)
    child.line_with("listening on", 60)
