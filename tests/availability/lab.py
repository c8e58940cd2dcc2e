"""A coordinator with three layers in memory that fail on demand, in virtual time."""

import asyncio
import io
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from harness.core import register_node
from harness.fakes import SECRET
from weft.coordinator.app import Coordinator
from weft.coordinator.limits import Limits
from weft.coordinator.writer.idempotency import CommandResult
from weft.ledger.availability.layer import Commitment
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.notes import Notes
from weft.ledger.availability.service import LogAvailability
from weft.ledger.core.state import state_digest
from weft.ledger.journal import MemoryJournal
from weft.ledger.journal.envelope import Kind, unwrap
from weft.ledger.publisher_key import PublisherKey
from weft.model.availability import AvailabilityPolicy, LayerStanding, ReconcilePolicy, Role, Thresholds
from weft.model.batch import SealedBatch
from weft.model.commands import Command, FoundCluster
from weft.model.ids import Cause, ClusterId, Position, RequestId
from weft.model.keyring import Keyring
from weft.runtime.telemetry import Log, Metrics
from weft.testing.clock import ProcessClock
from weft.testing.coordinators import make_coordinator
from weft.testing.loop import SimulatedLoop

INTERVAL_MS = 1_000
POLICY = AvailabilityPolicy(interval_ms=INTERVAL_MS, thresholds=Thresholds(), reconcile=ReconcilePolicy())
MANUAL = POLICY.__class__(interval_ms=10**9)
"""A policy under which only the test checks the layers."""
KEY = PublisherKey(Keyring((SECRET,)))
CLUSTER = ClusterId(bytes(16))
ALL = (Role.PRIMARY, Role.SECONDARY, Role.EMERGENCY)


class Rng:
    def __init__(self, seed: object) -> None:
        self._random = random.Random(f"lab {seed}")

    def draw(self, size_bytes: int) -> bytes:
        return self._random.randbytes(size_bytes)


class KeptJournal(MemoryJournal):
    """A journal that survives its coordinator."""

    async def close(self) -> None:
        pass


class Lab:
    """A clock, layers, a journal, and a directory for the cursors."""

    def __init__(
        self,
        *,
        roles: Sequence[Role] = ALL,
        directory: Path | None = None,
        seed: int = 0,
        is_shared: bool = False,
    ) -> None:
        self.loop = SimulatedLoop(seed)
        self.clock = ProcessClock(self.loop, started_s=500.0)
        self.layers = {role: MemoryLayer(self.clock, Rng((seed, role))) for role in roles}
        self.journal = KeptJournal()
        self.directory = directory
        self.log = io.StringIO()
        self.lives = 0
        self.secret = SECRET
        self.availability: LogAvailability = None  # type: ignore[assignment]  # until one is started
        self.coordinator: Coordinator = None  # type: ignore[assignment]
        self._seed = seed
        self._is_shared = is_shared

    @property
    def primary(self) -> MemoryLayer:
        return self.layers[Role.PRIMARY]

    @property
    def standing(self) -> LayerStanding:
        return self.availability.state.now.standing

    async def watch(self, policy: AvailabilityPolicy = POLICY) -> LogAvailability:
        """Watch the layers, without a coordinator and without a log to ship."""
        log = Log(self.log, self.clock.now_ms)
        self.availability = LogAvailability(
            self.layers, self.directory, MemoryJournal(), KEY, policy, self.clock, log, Metrics()
        )
        await self.availability.begin(Position(0), CLUSTER)
        return self.availability

    async def serve(self, policy: AvailabilityPolicy = POLICY, limits: Limits | None = None) -> Coordinator:
        """Start a coordinator on the journal, with the layers."""
        self.lives += 1
        self.coordinator = make_coordinator(
            self.journal,
            self.clock,
            Rng((self._seed, self.lives)),
            Log(self.log, self.clock.now_ms),
            secret=self.secret,
            name=f"lab-{self.lives}",
            limits=limits or Limits(sweep_ms=3_600_000),
            layers=self.layers,
            availability=policy,
            directory=self.directory,
            shared=self.journal if self._is_shared else None,
        )
        await self.coordinator.start()
        assert self.coordinator.availability is not None
        self.availability = self.coordinator.availability
        return self.coordinator

    async def serve_cluster(self, policy: AvailabilityPolicy = POLICY, limits: Limits | None = None) -> None:
        """Start a coordinator, and create a cluster."""
        await self.serve(policy, limits)
        await self.create_cluster()

    async def fail_over(self) -> None:
        """Take the primary down, and wait until the secondary takes the writes."""
        self.primary.is_down = True
        await until(self, LayerStanding.DEGRADED)

    async def recover(self) -> None:
        """Bring the primary back, and wait until it has everything."""
        self.primary.is_down = False
        await until(self, LayerStanding.HEALTHY)

    async def kill(self) -> None:
        """End the coordinator as `kill -9` does: none of its tasks runs on, and nothing is closed in order."""
        assert self.availability._task is not None
        tasks = [task for task in (*self.coordinator._tasks, self.availability._task) if not task.done()]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self.availability.notes.close_files()
        self.coordinator = None  # type: ignore[assignment]

    async def create_cluster(self) -> None:
        await self.write(FoundCluster(name="c", nodes=()), "found")

    async def write(self, command: Command, request: str) -> CommandResult:
        return await self.coordinator.writer.submit(command, Cause(RequestId(request), named=True))

    async def register(self, number: int) -> CommandResult:
        return await self.write(register_node(f"n{number}"), f"register-{number}")

    async def register_each(self, numbers: range) -> None:
        """Register nodes one after the other, so that each has a batch of its own."""
        for number in numbers:
            await self.register(number)

    async def post(self, blob: bytes) -> Role:
        """Store a blob as `POST /da/post` does."""
        placed = await self.availability.posted.post(blob, within_ms=25_000)
        return placed.role

    async def tick(self, signs: str) -> list[LayerStanding]:
        """Check the primary, which is up (.) or down (x) each time, and return the standing after each check."""
        standings = []
        for sign in signs:
            self.primary.is_down = sign == "x"
            await self.availability.monitor.check(Role.PRIMARY)
            standings.append(self.standing)
        return standings

    def wrapped(self, sealed: SealedBatch) -> bytes:
        """Return a small batch as layers keep it."""
        (blob,) = self.availability.shipping.wrap(sealed)
        return blob

    def kept(self, role: Role) -> list[Commitment]:
        """Return what a layer holds, in its order."""
        return [commitment for commitment, _ in self.layers[role]._blobs]

    def positions(self, role: Role) -> list[int]:
        """Return the log positions of the batches in a layer, in the layer's order."""
        found = [unwrap(blob, [KEY.public]) for _, blob in self.layers[role]._blobs]
        return [envelope.sequence for envelope in found if envelope.kind is Kind.BATCH]

    def digest(self) -> str:
        return state_digest(self.coordinator.writer.state).hex()

    def run(self, scenario: Awaitable[Any], limit_s: float = 36_000.0) -> None:
        """Run a scenario in virtual time, then stop what it has started."""
        task = self.loop.create_task(self._run_and_stop(scenario))
        try:
            assert self.loop.run_until(task.done, limit_s), f"the scenario did not end within {limit_s:.0f} s"
            task.result()
        finally:
            self.loop.close()
        assert not self.loop.mishaps, self.loop.mishaps

    async def _run_and_stop(self, scenario: Awaitable[Any]) -> None:
        try:
            await scenario
        finally:
            if self.coordinator is not None:
                await self.coordinator.stop()
            elif self.availability is not None:
                await self.availability.stop()


def live(scenario: Callable[[Lab], Awaitable[Any]], **settings: Any) -> Lab:
    """Run a scenario in a lab of its own. Most tests take the fixture `lab` instead."""
    lab = Lab(**settings)
    lab.run(scenario(lab))
    return lab


async def list_as_earlier_version(directory: Path, batches: Mapping[int, str], shipped: str = "") -> None:
    """Write the rows with which versions up to format 7 listed pending batches, by position and commitment."""
    notes = Notes(directory)
    row = (
        "INSERT INTO pending (position, commitment, source, stored_at_ms, size_bytes) VALUES (?, ?, 'emergency', 0, 1)"
    )
    await notes.put({"shipped": shipped}, *((row, batch) for batch in batches.items()))
    await notes.close()


def blobs(count: int) -> list[bytes]:
    return [f"blob {number}".encode() for number in range(count)]


async def until(lab: Lab, standing: LayerStanding) -> None:
    await lab.availability.state.until(lambda now: now.standing is standing)
