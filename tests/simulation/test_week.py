"""A week of a cluster: daily backups, layers that prune and fail, and a backup that is restored at a random moment.

Every acknowledged write must be there in the end, or in a branch that the coordinator names and an operator can choose.
`make sim` does this with a hundred weeks, in ten of which the coordinator never rests.
"""

import asyncio
import io
import random
import shutil
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from harness.core import register_node
from harness.fakes import SECRET
from tests.availability.lab import Rng
from weft.config import read_coordinator_settings
from weft.coordinator.app import Coordinator
from weft.coordinator.limits import Limits
from weft.coordinator.recovery.at_start import recover_log
from weft.coordinator.recovery.offline_commands import OfflineLedger
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.availability import AvailabilityPolicy, ReconcilePolicy, Role
from weft.model.errors import JournalFailed, WeftError
from weft.model.ids import Cause, RequestId
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.durable_sqlite import opening
from weft.runtime.telemetry import Log
from weft.testing.clock import ProcessClock
from weft.testing.coordinators import make_coordinator
from weft.testing.loop import SimulatedLoop
from weft.testing.pruning import PruningLayer

KEY = SigningKey.from_secret(SECRET, Domain.PUBLISHER)
DAY_S = 86_400.0
DAYS = 10
"""Longer than the chain keeps its blocks."""
CHECK_MS = 60_000
POLICY = AvailabilityPolicy(interval_ms=CHECK_MS, reconcile=ReconcilePolicy(max_retries=1_000_000))


class Week:
    """One machine with its disk, its backups, and two layers. `rests` stops the coordinator for most of each day."""

    def __init__(self, directory: Path, seed: int, *, rests: bool) -> None:
        self.loop = SimulatedLoop(seed)
        self.clock = ProcessClock(self.loop, started_s=500.0)
        self.rng = random.Random(f"week {seed}")
        self.log = io.StringIO()
        self.disk, self.backups = directory / "disk", directory / "backups"
        self.layers = {
            Role.PRIMARY: PruningLayer(self.clock, "chain", kept_ms=int(7 * DAY_S * 1_000)),
            Role.SECONDARY: PruningLayer(self.clock, "fallback"),
        }
        self.acknowledged: set[str] = set()
        self.coordinator: Coordinator | None = None
        self.lives = 0
        self.rests = rests

    async def start(self) -> Coordinator:
        """Start as `weft coordinator` does."""
        self.lives += 1
        settings = read_coordinator_settings({"WEFT_SECRET": SECRET.decode()}, data_dir=str(self.disk))
        log, snapshots = Log(self.log, self.clock.now_ms), SnapshotFolder(self.disk / "snapshots", KEY)
        await recover_log(settings, None, list(self.layers.values()), snapshots, KEY, self.clock, log)
        self.coordinator = make_coordinator(
            SqliteJournal(self.disk),
            self.clock,
            Rng((self.loop, self.lives)),
            log,
            secret=SECRET,
            name=f"life-{self.lives}",
            limits=Limits(sweep_ms=3_600_000, node_lost_ms=3_600_000),
            snapshots=snapshots,
            layers=self.layers,
            availability=POLICY,
            directory=self.disk,
        )
        await self.coordinator.start()
        return self.coordinator

    async def stop(self) -> None:
        if self.coordinator is not None:
            await self.coordinator.stop()
            self.coordinator = None

    async def write(self, name: str) -> None:
        assert self.coordinator is not None
        try:
            await self.coordinator.writer.submit(register_node(name), Cause(RequestId(name), named=True))
        except WeftError:
            return
        self.acknowledged.add(name)

    async def live_through(self, day: int) -> None:
        """Writes, an outage of the primary on some days, and a backup."""
        for number in range(self.rng.randint(1, 6)):
            self.layers[Role.PRIMARY].is_down = self.rng.random() < 0.2
            await asyncio.sleep(4 * CHECK_MS / 1_000)
            await self.write(f"day{day}-{number}")
        self.layers[Role.PRIMARY].is_down = False
        if self.rests:
            # Time for the primary to catch up.
            await asyncio.sleep(4 * CHECK_MS / 1_000)
            await self.stop()
        shutil.copytree(self.disk, self.backups / str(day))
        await asyncio.sleep(DAY_S)
        if self.rests:
            await self.start()

    async def restore(self, day: int) -> None:
        """Put the disk back to a day's backup, without knowing whether every layer answers."""
        await self.stop()
        shutil.rmtree(self.disk)
        shutil.copytree(self.backups / str(day), self.disk)
        self.layers[Role.SECONDARY].is_down = self.rng.random() < 0.3
        await self.start()
        self.layers[Role.SECONDARY].is_down = False

    def names(self) -> set[str]:
        assert self.coordinator is not None
        return {str(name) for name in self.coordinator.writer.state.nodes.keys()}  # noqa: SIM118 - a table is no dict.


async def live(week: Week) -> None:
    await week.start()
    restored_on = week.rng.randrange(1, DAYS)
    for day in range(DAYS):
        await week.live_through(day)
        if day == restored_on:
            await week.restore(week.rng.randint(max(0, day - 6), day))
    await asyncio.sleep(4 * CHECK_MS / 1_000)
    assert week.coordinator is not None
    if missing := week.acknowledged - week.names():
        await take_other_branch(week, missing)
        return
    await lose_disk(week)
    assert week.names() >= week.acknowledged, "a new machine has everything"


async def lose_disk(week: Week) -> None:
    await week.stop()
    shutil.rmtree(week.disk)
    await week.start()


async def take_other_branch(week: Week, missing: set[str]) -> None:
    """What is missing is in a branch that the coordinator names; choosing that one brings it back."""
    assert week.coordinator is not None and week.coordinator.availability is not None  # noqa: PT018
    found = week.coordinator.availability.branches.found
    assert found, f"{missing} are missing, and nothing says where they are"
    await week.stop()
    settings = read_coordinator_settings({"WEFT_SECRET": SECRET.decode()}, data_dir=str(week.disk))
    snapshots = SnapshotFolder(week.disk / "snapshots", KEY)
    offline: Any = OfflineLedger(settings, snapshots, {}, week.clock, Rng("choose"), Log(week.log, int))
    offline._open_layers = lambda: nullcontext(week.layers)
    await offline.choose_branch(found[0].branch_id, None)
    await week.start()
    assert week.names() >= missing


@pytest.fixture(autouse=True)
def _one_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the journal's file be used without its thread: in virtual time there are none."""
    monkeypatch.setattr("weft.ledger.journal.sqlite.opening", lambda path, **_: opening(path, in_one_thread=False))


@pytest.fixture(autouse=True)
def _slow_pulse(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nothing pauses the coordinator here, and four stall checks a second would take most of the test's CPU time."""
    monkeypatch.setattr("weft.coordinator.liveness.stall_detector.PULSE_MS", CHECK_MS)


def run_week(directory: Path, seed: int, *, rests: bool) -> None:
    week = Week(directory, seed, rests=rests)

    async def scenario() -> None:
        try:
            await live(week)
        finally:
            await week.stop()

    task = week.loop.create_task(scenario())
    try:
        assert week.loop.run_until(task.done, 40 * DAY_S), f"seed {seed} did not end"
        task.result()
    except AssertionError, JournalFailed:
        print(f"seed {seed}", week.log.getvalue()[-4_000:])
        raise
    finally:
        week.loop.close()


@pytest.mark.parametrize("seed", [0])
def test_week_with_restored_backup_loses_nothing(tmp_path: Path, seed: int) -> None:
    run_week(tmp_path, seed, rests=True)


@pytest.mark.long
@pytest.mark.timeout(600)  # A week without rests takes about a minute of CPU time.
@pytest.mark.parametrize("seed", range(100))
def test_many_weeks_lose_nothing(tmp_path: Path, seed: int) -> None:
    run_week(tmp_path, seed, rests=seed % 10 > 0)
