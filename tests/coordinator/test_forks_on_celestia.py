"""Of two coordinators that share only a Celestia namespace, the one whose batch is first on the chain continues."""

import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.api_client import ApiClient, node_body, running_coordinator
from tests.availability.lab import KEY
from tests.availability.stages import NAMESPACE, CelestiaStage, open_stage
from tests.coordinator.test_layer_identity import POLICY, coordinator_until_shipped, digest_of, layers_of
from tests.coordinator.test_recovering import offline_ledger
from weft.ledger.availability.log_comparison import LogComparison, later_branch
from weft.ledger.core.state import state_digest
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.runtime.closing import closing


@pytest.fixture
async def stage(tmp_path: Path) -> AsyncIterator[CelestiaStage]:
    async with open_stage("celestia", tmp_path / "stage") as opened:
        assert isinstance(opened, CelestiaStage)
        yield opened


def copy_journal(source: Path, target: Path) -> Path:
    """Make a disk with the same log, as a restore from the layer does."""
    target.mkdir()
    for path in source.glob("journal.sqlite*"):
        shutil.copy(path, target)
    return target


@asynccontextmanager
async def coordinator_on(stage: CelestiaStage, disk: Path) -> AsyncIterator[ApiClient]:
    layers, snapshots = layers_of(stage, disk, NAMESPACE), SnapshotFolder(disk / "snapshots", KEY)
    async with running_coordinator(
        SqliteJournal(disk), layers=layers, availability=POLICY, directory=disk, snapshots=snapshots
    ) as client:
        yield client


async def assert_stopped(client: ApiClient) -> None:
    for number in (8, 9):
        refused = await client("POST", "/nodes", node_body(number))
        assert (refused.status_code, "another coordinator has continued this log" in refused.text) == (503, True)
    assert (await client("GET", "/ready")).status_code == 503
    assert (await client.ok("GET", "/health"))["status"] == "unavailable"
    assert not (await client.ok("GET", "/fallback/consistency"))["is_consistent"]
    shown = (await client.ok("GET", "/overview"))["cluster"]
    assert not shown["is_writable"]
    assert shown["troubles"][0].startswith("writes fail because another coordinator has continued this log")


async def test_later_term_loses_to_an_earlier_batch(stage: CelestiaStage, tmp_path: Path) -> None:
    async with coordinator_until_shipped(stage, tmp_path / "first", NAMESPACE) as first:
        await first.ok("POST", "/cluster", {"name": "c"})
        second, backup = (copy_journal(tmp_path / "first", tmp_path / name) for name in ("second", "backup"))
        await first.ok("POST", "/nodes", node_body(1))
        for _ in range(2):
            async with coordinator_on(stage, second) as late:
                await assert_stopped(late)
                assert not (await late.ok("POST", "/state/snapshot"))["available"]
        await first.ok("POST", "/nodes", node_body(2))
        state = first.coordinator.writer.state
    assert await digest_of(stage, tmp_path / "wiped", NAMESPACE) == state_digest(state)
    (layer,) = layers_of(stage, backup, NAMESPACE).values()
    async with closing(SqliteJournal(backup)) as journal, closing(layer):
        comparison = LogComparison(journal, KEY.public, state.ledger.cluster_id)
        await comparison.read(layer)
        assert later_branch(*await comparison.branches()).batches[-1].digest == state.marks.log_digest


@pytest.mark.parametrize("is_idle", [False, True])
async def test_replaced_coordinator_stops(
    stage: CelestiaStage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_idle: bool
) -> None:
    if is_idle:
        monkeypatch.setattr("weft.ledger.availability.fork_guard.IDLE_CHECK_MS", 20)
    async with coordinator_on(stage, tmp_path / "first") as first:
        await first.ok("POST", "/cluster", {"name": "c"})
        async with coordinator_on(stage, copy_journal(tmp_path / "first", tmp_path / "second")) as second:
            await second.ok("POST", "/nodes", node_body(1))
            if is_idle:
                assert await first.coordinator.availability.state.until(lambda now: bool(now.fork), 60)
            await assert_stopped(first)
            await second.ok("POST", "/nodes", node_body(2))


async def test_replaced_coordinator_looks_at_the_chain_for_its_status(
    stage: CelestiaStage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.ledger.availability.fork_guard.IDLE_CHECK_MS", 3_600_000)
    monkeypatch.setattr("weft.coordinator.handlers.ledger._HEALTH_WAIT_S", 60)
    async with coordinator_on(stage, tmp_path / "first") as first:
        await first.ok("POST", "/cluster", {"name": "c"})
        async with coordinator_on(stage, copy_journal(tmp_path / "first", tmp_path / "second")) as second:
            await second.ok("POST", "/nodes", node_body(1))
            assert "another coordinator has continued this log" in (await first.ok("GET", "/health"))["trouble"]
            assert "trouble" not in await second.ok("GET", "/health")


async def test_chosen_branch_continues_although_it_came_late(
    stage: CelestiaStage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with coordinator_on(stage, tmp_path / "first") as first:
        await first.ok("POST", "/cluster", {"name": "c"})
        disk = copy_journal(tmp_path / "first", tmp_path / "second")
        await first.ok("POST", "/nodes", node_body(1))
    async with coordinator_on(stage, disk) as late:
        await assert_stopped(late)
        own = late.coordinator.writer.state.marks.log_digest.hex()[:12]
    monkeypatch.setattr(
        "weft.coordinator.recovery.offline_commands.open_layers", lambda *_: layers_of(stage, disk, NAMESPACE)
    )
    await offline_ledger(disk).choose_branch(own, None)
    async with coordinator_on(stage, disk) as chosen:
        await chosen.ok("POST", "/nodes", node_body(2))
        state = chosen.coordinator.writer.state
    assert await digest_of(stage, tmp_path / "wiped", NAMESPACE) == state_digest(state)
