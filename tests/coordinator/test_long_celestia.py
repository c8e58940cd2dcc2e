"""Starts against a Celestia node with a long history."""

import io
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from harness.fakes import FakeClock
from tests.api_client import node_body
from tests.availability.lab import KEY
from tests.availability.stages import NAMESPACE, NODE_SECRET, CelestiaStage, SystemRandom
from tests.coordinator.test_forks_on_celestia import coordinator_on
from tests.coordinator.test_layer_identity import layers_of
from tests.coordinator.test_recovering import settings_of
from weft.coordinator.recovery.at_start import recover_log
from weft.coordinator.recovery.offline_commands import OfflineLedger
from weft.ledger.availability.layers.celestia.reading import CELESTIA_HEIGHTS_AT_ONCE
from weft.ledger.availability.wrapped_layer import WrappedLayer
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.errors import JournalFailed
from weft.runtime.closing import closing
from weft.runtime.telemetry import Log
from weft.testing.celestia import mint_token

WEEK = 232_000
READ = "share.GetNamespaceData"


@pytest.fixture
async def stage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[CelestiaStage]:
    async with closing(CelestiaStage(tmp_path / "chain", block_ms=10)) as made:
        await made.open()
        monkeypatch.setattr("weft.ledger.availability.layers_from_settings.HttpxHttp", lambda **_: made.http)
        yield made


async def begin(stage: CelestiaStage, disk: Path) -> None:
    token = mint_token(NODE_SECRET, "public", "read", "write")
    env = {"DA_RPC_URL": stage.running.url, "DA_NAMESPACE": NAMESPACE.hex(), "DA_AUTH_TOKEN": token}
    snapshots, log = SnapshotFolder(disk / "snapshots", KEY), Log(io.StringIO(), int)
    await OfflineLedger(settings_of(disk), snapshots, env, FakeClock(), SystemRandom(), log).begin()


async def recover(stage: CelestiaStage, disk: Path) -> int:
    """Do what a start does before it opens the journal, and return the last position."""
    settings, snapshots = settings_of(disk), SnapshotFolder(disk / "snapshots", KEY)
    (layer,) = layers_of(stage, disk, NAMESPACE).values()
    async with closing(layer):
        await recover_log(settings, None, [layer], snapshots, KEY, FakeClock(), Log(io.StringIO(), int))
    async with closing(SqliteJournal(disk)) as journal:
        return await journal.tail()


async def test_new_log_reads_no_earlier_block_and_notices_a_rival(stage: CelestiaStage, tmp_path: Path) -> None:
    stage.chain.head = WEEK
    stage.chain.missing.update(range(1, WEEK + 1))
    disk = tmp_path / "disk"
    await begin(stage, disk)
    rival, backup = (shutil.copytree(disk, tmp_path / name) for name in ("rival", "backup"))
    assert await recover(stage, disk) == 1
    async with coordinator_on(stage, disk) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        assert (await client.ok("POST", "/state/rebuild", {"from": "primary"}))["same"]
        assert stage.node.calls[READ] < 5_000
        async with coordinator_on(stage, rival) as late:
            refused = await late("POST", "/cluster", {"name": "other"})
            assert (refused.status_code, "another coordinator has continued this log" in refused.text) == (503, True)
    assert await recover(stage, backup) == await recover(stage, disk) > 1


async def test_begin_warns_if_it_cannot_skip_the_history(
    stage: CelestiaStage, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    stage.node.status = 503
    await begin(stage, tmp_path / "disk")
    assert "will read all of its blocks" in capsys.readouterr().out
    stage.node.status = None
    assert await recover(stage, tmp_path / "disk") == 1


async def test_lost_disk_waits_for_a_missing_block_and_reads_the_rest_once(
    stage: CelestiaStage, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weft.coordinator.recovery.at_start.LAYERS_AWAITED_MS_MAX", 0)
    monkeypatch.setattr("weft.ledger.availability.layers.retrying.RetryingLayer.scan", WrappedLayer.scan)
    stage.chain.head = 500
    await begin(stage, tmp_path / "lost")
    async with coordinator_on(stage, tmp_path / "lost") as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        await client.ok("POST", "/nodes", node_body(1))
    position = await recover(stage, tmp_path / "lost")
    stage.stop_blocks()
    last = max(height for height in range(stage.chain.head + 1) if stage.chain.blobs(height))
    stage.chain.missing.add(last)
    with pytest.raises(JournalFailed, match=f"lacks the block at height {last}"):
        await recover(stage, tmp_path / "new")
    stage.chain.missing.clear()
    stage.node.calls.clear()
    assert await recover(stage, tmp_path / "new") == position
    assert 0 < stage.node.calls[READ] <= CELESTIA_HEIGHTS_AT_ONCE
