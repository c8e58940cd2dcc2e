"""Kills the coordinator at every step of shipping its log, before, during and after an outage of the primary layer.

Real processes: a coordinator, and two servers that keep blobs as its primary and its secondary layer. The primary is

killed and restarted; the coordinator kills itself at the step and is restarted on its disk.
"""

from pathlib import Path

import httpx
import pytest

from harness.servers import Coordinator, emergency_server
from harness.waiting import wait_until
from tests.process.failpoints import SHIPPING_STEPS

pytestmark = pytest.mark.process

PROGRAM = Path(__file__).parents[1] / "programs" / "killed_shipper.py"
RESTART_S_MAX = 2.0
COUNTS = {"ship": 6, "fall": 2, "bring": 3}


class Shipper(Coordinator):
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
        super().__init__(directory, program=(str(PROGRAM), step, str(count)), **env)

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


# A kill after a put is the harder case: the layer has a batch that its cursor does not know of.
@pytest.mark.parametrize(
    "step", [s if "after" in s else pytest.param(s, marks=pytest.mark.long) for s in SHIPPING_STEPS]
)
def test_kill_while_shipping_loses_no_acknowledged_write(tmp_path: Path, step: str) -> None:
    primary, secondary = emergency_server(tmp_path / "primary"), emergency_server(tmp_path / "secondary")
    disk = tmp_path / "disk"
    doomed = Shipper(disk, primary.url, secondary.url, step, COUNTS[step.partition(".")[0]])
    acknowledged = doomed.register([f"before-{number}" for number in range(6)])
    primary.child.kill()
    acknowledged += doomed.register([f"during-{number}" for number in range(8)])
    primary = emergency_server(tmp_path / "primary", primary.client.base_url.port)
    wait_until(lambda: not doomed.is_alive)
    assert doomed.child.wait(timeout=5) == -9, "the coordinator did not end at the step"

    again = Shipper(disk, primary.url, secondary.url)
    assert again.processor_s() < RESTART_S_MAX
    acknowledged += again.register(["after"])

    wait_until(again.is_at_rest)
    assert {node["id"] for node in again.get("/nodes")} >= set(acknowledged)
    assert len(acknowledged) >= 5
    rebuilt = again.client.post("/state/rebuild", json={"from": "primary"}).json()
    assert (rebuilt["same"], rebuilt["behind"]) == (True, 0), "the primary lacks a part of the log"
    report = again.get("/fallback/consistency")
    assert (report["is_consistent"], report["details"]) == (True, [])
