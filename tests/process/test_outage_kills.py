"""Kills the coordinator at every step of shipping its log, before, during and after an outage of the primary layer.

Real processes: a coordinator, and two servers that keep blobs as its primary and its secondary layer. The primary is

killed and restarted; the coordinator kills itself at the step and is restarted on its disk.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx
import pytest

from tests.process.failpoints import SHIPPING_STEPS
from tests.process.test_coordinator_process import environment, processor_s
from tests.waiting import wait_until

pytestmark = pytest.mark.process

PROGRAM = Path(__file__).parent / "programs" / "killed_shipper.py"
RESTART_S_MAX = 2.0
COUNTS = {"ship": 6, "fall": 2, "bring": 3}


class Server:
    """A server that keeps blobs, and can be killed and restarted."""

    def __init__(self, directory: Path, port: int = 0) -> None:
        self.directory = directory
        self.child = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "weft.availability.server",
                "emergency",
                "--port",
                str(port),
                "--data",
                str(directory),
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=environment(),
        )
        assert self.child.stdout is not None
        self.url = self.child.stdout.readline().strip().rpartition(" ")[2]
        self.port = int(re.findall(r":(\d+)$", self.url)[0])


class Coordinator:
    """A coordinator with two servers as layers. It may kill itself at a step."""

    def __init__(self, directory: Path, primary: str, secondary: str, step: str = "-", count: int = 1) -> None:
        env = {
            "TEST_PRIMARY_URL": primary,
            "TEST_SECONDARY_URL": secondary,
            "WEFT_DA_CHECK_INTERVAL_MS": "100",
            "WEFT_DA_FAILURE_THRESHOLD": "2",
            "RECONCILE_RETRY_DELAY_MS": "50",
            "RECONCILE_BATCH_SIZE": "3",
        }
        self.child = subprocess.Popen(
            [sys.executable, str(PROGRAM), step, str(count), "--port", "0", "--data-dir", str(directory)],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env={**environment(), **env, "PATH": os.environ["PATH"]},
        )
        assert self.child.stdout is not None
        url = self.child.stdout.readline().strip().removeprefix("weft coordinator listening on ")
        self.client = httpx.Client(base_url=url, timeout=10, trust_env=False)

    def get(self, path: str) -> Any:
        return self.client.get(path).json()

    def register(self, names: list[str]) -> list[str]:
        """Register nodes one by one until the coordinator dies, and return those acknowledged."""
        done = []
        for name in names:
            body = {"id": name, "zone": "a", "addr": "127.0.0.1:1", "capacity_gb": 1}
            try:
                if self.client.post("/register", json=body, headers={"weft-request-id": name}).status_code == 200:
                    done.append(name)
            except httpx.HTTPError:
                break
        return done

    def is_at_rest(self) -> bool:
        """Return whether the primary is healthy and has everything."""
        now = self.get("/ledger")
        return (now["da_state"], now["pending"], now["unshipped"]) == ("healthy", 0, 0)

    @property
    def is_alive(self) -> bool:
        return self.child.poll() is None


@pytest.fixture
def started() -> Iterator[list[Any]]:
    """Processes to end after the test."""
    processes: list[Any] = []
    yield processes
    for process in processes:
        if process.child.poll() is None:
            process.child.kill()
        process.child.communicate(timeout=20)
        if isinstance(process, Coordinator):
            process.client.close()


@pytest.mark.parametrize("step", SHIPPING_STEPS)
def test_kill_while_shipping_loses_no_acknowledged_write(tmp_path: Path, step: str, started: list[Any]) -> None:
    primary, secondary = Server(tmp_path / "primary"), Server(tmp_path / "secondary")
    disk = tmp_path / "disk"
    doomed = Coordinator(disk, primary.url, secondary.url, step, COUNTS[step.partition(".")[0]])
    started += [primary, secondary, doomed]
    acknowledged = doomed.register([f"before-{number}" for number in range(6)])
    primary.child.kill()
    acknowledged += doomed.register([f"during-{number}" for number in range(8)])
    primary = Server(tmp_path / "primary", primary.port)
    started.append(primary)
    wait_until(lambda: not doomed.is_alive)
    assert doomed.child.wait(timeout=5) == -9, "the coordinator did not end at the step"

    again = Coordinator(disk, primary.url, secondary.url)
    started.append(again)
    assert processor_s(again.child) < RESTART_S_MAX
    acknowledged += again.register(["after"])

    wait_until(again.is_at_rest)
    assert {node["id"] for node in again.get("/nodes")} >= set(acknowledged)
    assert len(acknowledged) >= 5
    rebuilt = again.client.post("/state/rebuild", json={"from": "primary"}).json()
    assert (rebuilt["same"], rebuilt["behind"]) == (True, 0), "the primary lacks a part of the log"
    report = again.get("/fallback/consistency")
    assert (report["is_consistent"], report["details"]) == (True, [])
