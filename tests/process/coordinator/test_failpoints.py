"""Kills the coordinator at every step of appending, acknowledging, snapshots and compaction."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest

from harness.servers import Coordinator
from tests.api_client import node_body
from tests.process.failpoints import STEPS

pytestmark = pytest.mark.process

PROGRAM = Path(__file__).parents[1] / "programs" / "killed_coordinator.py"
RESTART_S_MAX = 2.0
NODES = 130
"""Enough for thirty appends, even if each batch has four nodes."""


class KilledCoordinator(Coordinator):
    """A coordinator that kills itself at a step."""

    def register_nodes(self) -> set[int]:
        """Register nodes, four at a time, until the coordinator dies, and return those acknowledged."""
        answered: set[int] = set()

        def register(number: int) -> None:
            headers = {"weft-request-id": f"load-{number}"}
            try:
                answer = self.post("/nodes", node_body(number), **headers)
            except httpx.HTTPError:
                return
            if answer.status_code == 200:
                answered.add(number)

        with ThreadPoolExecutor(4) as pool:
            self.post("/cluster", {"name": "c"})
            list(pool.map(register, range(NODES)))
        return answered


SAME_FILES = ("name.before", "sync.before", "remove.before")
"""A kill at one of these steps leaves the files that a kill after the previous step leaves."""


@pytest.mark.parametrize("step", [pytest.param(s, marks=pytest.mark.long) if s in SAME_FILES else s for s in STEPS])
def test_kill_loses_no_acknowledged_write(tmp_path: Path, step: str) -> None:
    count = 30 if step.startswith("append") else 3 if not step.startswith("trim") else 1
    doomed = KilledCoordinator(tmp_path, program=(str(PROGRAM), step, str(count)))
    answered = doomed.register_nodes()
    assert doomed.child.wait(timeout=20) == -9, "the coordinator did not end at the step"
    again = Coordinator(tmp_path)
    assert again.processor_s() < RESTART_S_MAX
    nodes = {int(member["node_id"]) for member in again.get("/cluster")["members"]}
    assert answered <= nodes
    assert len(answered) > 5
    assert again.client.post("/state/rebuild", json={}).json()["same"]
    for number in {*range(5), *(set(range(NODES)) - answered)}:
        repeat = again.post("/nodes", node_body(number), **{"weft-request-id": f"load-{number}"})
        assert repeat.status_code == 200, "a retried request was refused"
    assert again.get("/cluster")["nodes"] == NODES
