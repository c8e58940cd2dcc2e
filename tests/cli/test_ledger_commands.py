"""`weft ledger status|layers|pending|stuck`, on a coordinator with layers in memory."""

import asyncio
import json
import threading
from collections.abc import Iterator
from typing import Any

import pytest
import uvicorn
from click.testing import CliRunner, Result

from harness.fakes import FakeClock
from tests.api_client import running_coordinator
from tests.availability.lab import ALL, Rng
from weft.cli.__main__ import weft
from weft.ledger.availability.layers import MemoryLayer
from weft.model.availability import AvailabilityPolicy, Role
from weft.testing.faults import Fault

MANUAL = AvailabilityPolicy(interval_ms=10**9)


class RunningCoordinator:
    """A coordinator with layers in memory, on a local port, in its own thread."""

    def __init__(self) -> None:
        self.layers = {role: MemoryLayer(FakeClock(), Rng(role)) for role in ALL}
        self.url = ""
        self._up, self._down = threading.Event(), asyncio.Event()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()), daemon=True)
        self._thread.start()
        assert self._up.wait(20)

    async def _serve(self) -> None:
        self._loop = asyncio.get_running_loop()
        async with running_coordinator(layers=self.layers, availability=MANUAL) as client:
            self.availability = client.coordinator.availability
            await self.availability.state.until(lambda now: now.unshipped == 0)
            config = uvicorn.Config(client.coordinator.app, port=0, lifespan="off", log_config=None, ws="none")
            server = uvicorn.Server(config)
            serving = asyncio.create_task(server.serve())
            while not server.started:  # noqa: ASYNC110 — uvicorn has no event for it.
                await asyncio.sleep(0.01)
            self.url = f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}"
            self._up.set()
            await self._down.wait()
            server.should_exit = True
            await serving

    def do(self, coroutine: Any) -> Any:
        """Run a coroutine in the coordinator's event loop."""
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(20)

    def stop(self) -> None:
        self._loop.call_soon_threadsafe(self._down.set)
        self._thread.join(20)

    async def cause_outage(self) -> None:
        self.layers[Role.PRIMARY].is_down = True
        for _ in range(3):
            await self.availability.monitor.check(Role.PRIMARY)
        await self.availability.posted.post(b"hello world", within_ms=5_000)

    async def make_blob_stuck(self) -> None:
        primary = self.layers[Role.PRIMARY]
        primary.is_down, primary.fails_before = False, Fault.lasting()
        await self.availability.notes.put({}, ("UPDATE pending SET is_stuck = 1, last_error = 'the layer refused'", ()))
        await self.availability.posted.count()
        for _ in range(2):
            await self.availability.monitor.check(Role.PRIMARY)


@pytest.fixture
def coordinator() -> Iterator[RunningCoordinator]:
    one = RunningCoordinator()
    yield one
    one.stop()


def run(coordinator: RunningCoordinator, *arguments: str) -> Result:
    return CliRunner().invoke(weft, ["ledger", *arguments, "--coordinator", coordinator.url])


def test_commands_show_outage(coordinator: RunningCoordinator) -> None:
    healthy = run(coordinator, "status")
    assert "availability is healthy" in healthy.output, healthy.output
    assert "nothing is pending" in run(coordinator, "pending").output
    assert "nothing is stuck" in run(coordinator, "stuck").output
    coordinator.do(coordinator.cause_outage())
    assert "availability is degraded" in run(coordinator, "status").output
    shown = run(coordinator, "layers").output
    assert "secondary" in shown
    assert "here" in next(line for line in shown.splitlines() if "secondary" in line)
    (pending,) = json.loads(run(coordinator, "pending", "--json").output)
    assert (pending["source"], pending["size_bytes"], pending["stuck"]) == ("secondary", 11, False)
    assert pending["commitment"][:16] in run(coordinator, "pending").output
    status = json.loads(run(coordinator, "status", "--json").output)
    assert (status["da_state"], status["pending"], len(status["layers"])) == ("degraded", 1, 3)
    assert [layer["role"] for layer in json.loads(run(coordinator, "layers", "--json").output)] == [*ALL]


def test_stuck_blob_is_listed_and_retried(coordinator: RunningCoordinator) -> None:
    coordinator.do(coordinator.cause_outage())
    coordinator.do(coordinator.make_blob_stuck())
    listed = run(coordinator, "stuck")
    assert "(stuck)" in listed.output
    assert "the layer" in " ".join(listed.output.split())
    failed = run(coordinator, "stuck", "--retry")
    assert failed.exit_code == 1
    assert "1 blobs failed" in failed.output
    coordinator.layers[Role.PRIMARY].fails_before = None
    done = run(coordinator, "stuck", "--retry")
    assert (done.exit_code, "1 of 1 blobs copied to the primary" in done.output) == (0, True), done.output
    assert "nothing is stuck" in run(coordinator, "stuck").output
    assert "availability is healthy" in run(coordinator, "status").output
