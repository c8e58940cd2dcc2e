"""`weft ledger`: rebuilds a coordinator's log from the emergency server or from the journal."""

import asyncio
import os
import secrets
import signal
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from harness.fakes import FakeClock
from harness.processes import environment, run_module
from harness.servers import Coordinator, attempt, emergency_server
from tests.api_client import node_body
from tests.availability.lab import list_as_earlier_version
from tests.process.conftest import run_command
from weft.ledger.availability.layers import EmergencyLayer, HttpxHttp
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.envelope import Kind, wrap
from weft.model.ids import Position
from weft.model.signing_keys import Domain, SigningKey

pytestmark = pytest.mark.process

SECRET = secrets.token_hex(32)
KEY = SigningKey.from_secret(SECRET.encode(), Domain.PUBLISHER)
weft = partial(run_module, "weft.cli")


@pytest.fixture
def server(tmp_path: Path) -> str:
    """The URL of an emergency server."""
    return emergency_server(tmp_path / "blobs").url


def layer_settings(url: str) -> dict[str, str]:
    return {
        "WEFT_SECRET": SECRET,
        "USE_MOCK_DA": "true",
        "ENABLE_FALLBACK": "true",
        "FALLBACK_DA_TYPE": "emergency",
        "EMERGENCY_DA_URL": url,
    }


def publish(directory: Path, url: str, upto: int | None = None) -> int:
    """Put the log of a coordinator that has ended onto the server."""

    async def put_all() -> int:
        journal, http = SqliteJournal(directory), HttpxHttp()
        layer = EmergencyLayer(http, FakeClock(), url, None)
        log = (await journal.read(Position(0), 10_000))[:upto]
        for sealed in log:
            await layer.put(wrap(KEY, sealed.batch.cluster_id, Kind.BATCH, sealed.batch.position, sealed.body))
        await journal.close()
        await layer.close()
        await http.close()
        return len(log)

    return asyncio.run(put_all())


def run_coordinator(directory: Path, count: int = 40) -> tuple[dict[str, Any], dict[str, Any]]:
    """Run a coordinator that registers nodes, kill it, and return its last state and cluster."""
    first = Coordinator(directory, WEFT_SECRET=SECRET)
    first.post("/cluster", {"name": "c"})
    for number in range(count):
        first.post("/nodes", node_body(number))
    answers = first.get("/state"), first.get("/cluster")
    first.kill()
    return answers


def restart_and_verify(directory: Path) -> tuple[dict[str, Any], dict[str, Any]]:
    again = Coordinator(directory, WEFT_SECRET=SECRET)
    verified = run_command(again.url, SECRET, "ledger", "verify")
    assert (verified.exit_code, verified.stderr) == (0, "")
    assert "matches the live state" in verified.stdout
    shown = run_command(again.url, SECRET, "ledger", "state")
    answers = again.get("/state"), again.get("/cluster")
    assert answers[0]["state_digest"] in shown.stdout
    again.kill()
    return answers


def is_unchanged(before: dict[str, Any], after: dict[str, Any]) -> bool:
    """Return whether nothing changed except for the new term and its batch."""
    moved = ("position", "events", "term")
    assert [after[name] for name in moved] == [before[name] + 1 for name in moved]
    return bool(after["counts"] == before["counts"] and after["cluster_id"] == before["cluster_id"])


def test_rebuild_from_layer_restores_wiped_disk(tmp_path: Path, server: str) -> None:
    disk = tmp_path / "disk"
    state, cluster = run_coordinator(disk)
    count = publish(disk, server)
    fresh = tmp_path / "fresh"
    rebuilt = weft("ledger", "rebuild", "--from", "emergency", "--data-dir", str(fresh), **layer_settings(server))
    assert rebuilt.returncode == 0, rebuilt.stderr
    assert f"rebuilt up to position {count}" in rebuilt.stdout
    assert state["state_digest"] in rebuilt.stdout
    after, members = restart_and_verify(fresh)
    assert is_unchanged(state, after)
    assert members | {"position": 0} == cluster | {"position": 0}


def test_rebuild_keeps_damaged_journal_aside(tmp_path: Path, server: str) -> None:
    disk = tmp_path / "disk"
    state, cluster = run_coordinator(disk)
    publish(disk, server)
    path = disk / "journal.sqlite"
    content = bytearray(path.read_bytes())
    content[len(content) // 2] ^= 1
    path.write_bytes(bytes(content))
    rebuilt = weft("ledger", "rebuild", "--from", "layers", "--data-dir", str(disk), **layer_settings(server))
    assert rebuilt.returncode == 0, rebuilt.stderr
    assert "journal.sqlite.before-1" in rebuilt.stdout
    after, members = restart_and_verify(disk)
    assert is_unchanged(state, after)
    assert members | {"position": 0} == cluster | {"position": 0}


def test_rebuild_from_empty_layer_changes_nothing(tmp_path: Path, server: str) -> None:
    disk = tmp_path / "disk"
    state, _ = run_coordinator(disk, 5)
    refused = weft("ledger", "rebuild", "--from", "emergency", "--data-dir", str(disk), **layer_settings(server))
    assert refused.returncode == 1
    assert "no part of this cluster's log" in refused.stderr
    after, _ = restart_and_verify(disk)
    assert is_unchanged(state, after)


def test_rebuild_without_acknowledged_batch_needs_force(tmp_path: Path, server: str) -> None:
    disk = tmp_path / "disk"
    state, _ = run_coordinator(disk, 5)
    count = publish(disk, server, state["position"] - 1)

    asyncio.run(list_as_earlier_version(disk, {count + 1: "ab" * 32}))
    arguments = ("ledger", "rebuild", "--from", "emergency", "--data-dir", str(disk))
    refused = weft(*arguments, **layer_settings(server))
    assert refused.returncode == 1
    assert "rebuilt up to" not in refused.stdout
    assert "--force" in refused.stderr
    assert is_unchanged(state, restart_and_verify(disk)[0])
    forced = weft(*arguments, "--force", **layer_settings(server))
    assert forced.returncode == 0, forced.stderr
    assert f"rebuilt up to position {count}" in forced.stdout
    assert "availability.sqlite.before-1" in forced.stdout


def test_rebuild_from_journal_without_snapshot(tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    state, _ = run_coordinator(disk, 5)
    rebuilt = weft("ledger", "rebuild", "--from", "journal", "--data-dir", str(disk), WEFT_SECRET=SECRET)
    assert rebuilt.returncode == 0, rebuilt.stderr
    assert state["state_digest"] in rebuilt.stdout
    after, _ = restart_and_verify(disk)
    assert is_unchanged(state, after)


def test_rebuild_shows_progress_on_terminal(tmp_path: Path, server: str) -> None:
    disk = tmp_path / "disk"
    run_coordinator(disk, 5)
    count = publish(disk, server)
    for source in ("journal", "emergency"):
        terminal, stderr_end = os.openpty()
        done = subprocess.run(
            [sys.executable, "-m", "weft.cli", "ledger", "rebuild", "--from", source, "--data-dir", str(disk)],
            stdout=subprocess.PIPE,
            stderr=stderr_end,
            text=True,
            timeout=60,
            check=False,
            env=environment(**layer_settings(server), TERM="xterm", COLUMNS="100"),
        )
        os.close(stderr_end)
        drawn = os.read(terminal, 1 << 16).decode()
        os.close(terminal)
        assert done.returncode == 0, drawn
        assert f"batches from {source}" in drawn
        assert f"{count} of {count}" in drawn
        assert "/s" in drawn
        assert done.stdout.startswith(f"weft ledger: rebuilt up to position {count}"), (
            "progress is mixed into the result"
        )


def test_rebuild_beside_running_coordinator_is_refused(tmp_path: Path, server: str) -> None:
    running = Coordinator(tmp_path / "disk", WEFT_SECRET=SECRET)
    refused = weft(
        "ledger", "rebuild", "--from", "emergency", "--data-dir", str(tmp_path / "disk"), **layer_settings(server)
    )
    running.kill()
    assert refused.returncode == 2
    assert "is held by process" in refused.stderr


@pytest.mark.parametrize("kills", [2, pytest.param(6, marks=pytest.mark.long)])
def test_killed_rebuild_leaves_no_partial_log(tmp_path: Path, server: str, kills: int) -> None:
    disk, fresh = tmp_path / "disk", tmp_path / "fresh"
    state, cluster = run_coordinator(disk, 120)
    publish(disk, server)
    arguments = [sys.executable, "-m", "weft.coordinator", "--rebuild-from", "emergency", "--data-dir", str(fresh)]
    for _ in range(kills):
        child = subprocess.Popen(arguments, stdout=subprocess.DEVNULL, env=environment(**layer_settings(server)))
        deadline_s = time.monotonic() + 20
        while not (fresh / "rebuilding" / "journal.sqlite").exists() and child.poll() is None:
            assert time.monotonic() < deadline_s
            time.sleep(0.001)
        os.kill(child.pid, signal.SIGKILL)
        child.wait(timeout=20)
        if child.returncode != 0 and (fresh / "rebuilding").exists():
            started = attempt("--port", "0", "--data-dir", str(fresh), WEFT_SECRET=SECRET)
            assert started.returncode == 1
            assert "a rebuild" in started.stderr
    rebuilt = weft("ledger", "rebuild", "--from", "emergency", "--data-dir", str(fresh), **layer_settings(server))
    assert rebuilt.returncode == 0, rebuilt.stderr
    after, members = restart_and_verify(fresh)
    assert is_unchanged(state, after)
    assert members | {"position": 0} == cluster | {"position": 0}


def test_restart_on_empty_disk_restores_log(tmp_path: Path, server: str) -> None:
    disk = tmp_path / "disk"
    state, cluster = run_coordinator(disk, 5)
    publish(disk, server)
    after = Coordinator(tmp_path / "empty", **layer_settings(server))
    assert is_unchanged(state, after.get("/state"))
    assert after.get("/cluster")["members"] == cluster["members"]
    after.kill()
    listed = weft("ledger", "rebuild", "--list", "--data-dir", str(tmp_path / "empty"), **layer_settings(server))
    assert f"cluster {state['cluster_id']}: up to position {state['position']}" in listed.stdout, listed.stderr
    begun = weft("ledger", "begin", "--data-dir", str(tmp_path / "new"), **layer_settings(server))
    assert begun.returncode == 0, begun.stderr
    new = Coordinator(tmp_path / "new", **layer_settings(server))
    assert new.client.get("/cluster").status_code == 404
    new.kill()
