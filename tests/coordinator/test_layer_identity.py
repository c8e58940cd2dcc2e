"""A layer that was replaced by another store gets the whole log: notes about the old store do not apply to it."""

import asyncio
import io
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.api_client import ApiClient, node_body, running_coordinator
from tests.availability.lab import KEY, Lab
from tests.availability.stages import NAMESPACE, NODE_SECRET, OTHER_NAMESPACE, CelestiaStage, SystemClock, SystemRandom
from tests.coordinator.test_shipping_checkpoint import COUNT, fill_and_lose_machine
from weft.config.layers import CelestiaSettings, LayerSettings, MockSettings
from weft.coordinator.recovery.rebuild import restore_from_layers
from weft.ledger.availability.cursors import Cursors
from weft.ledger.availability.layer import Layer
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.layers_from_settings import open_layers
from weft.ledger.availability.log_assembly import Target, rebuild_from_layers
from weft.ledger.availability.notes import Notes
from weft.ledger.core.state import state_digest
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.envelope import Kind, wrap
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.availability import AvailabilityPolicy, ReconcilePolicy, Role, Thresholds
from weft.model.celestia_namespace import Namespace
from weft.model.errors import JournalFailed
from weft.model.ids import Position
from weft.model.journal_address import JournalKind, JournalLocation
from weft.runtime.closing import closing
from weft.runtime.telemetry import Log
from weft.testing.celestia import mint_token

P, S = Role.PRIMARY, Role.SECONDARY
POLICY = AvailabilityPolicy(interval_ms=50, thresholds=Thresholds(), reconcile=ReconcilePolicy())
DEADLINE_S = 60.0


def layers_of(stage: CelestiaStage, directory: Path, namespace: Namespace) -> dict[Role, Layer]:
    """Open the layers of a coordinator with this DA_NAMESPACE and its archive in `directory`."""
    settings = CelestiaSettings(
        rpc_url=stage.running.url,
        namespace=namespace,
        token=mint_token(NODE_SECRET, "public", "read", "write"),
        network="local",
        timeout_ms=5_000,
    )
    with pytest.MonkeyPatch.context() as patch:
        # The stage owns the connection to the node and closes it; a process keeps it until it exits.
        patch.setattr("weft.ledger.availability.layers_from_settings.HttpxHttp", lambda **_: stage.http)
        return open_layers(LayerSettings(primary=settings), SystemClock(), SystemRandom(), KEY, directory)


@asynccontextmanager
async def coordinator_until_shipped(
    stage: CelestiaStage, directory: Path, namespace: Namespace
) -> AsyncIterator[ApiClient]:
    """Run a coordinator on a disk until everything it has is shipped."""
    layers = layers_of(stage, directory, namespace)
    async with running_coordinator(
        SqliteJournal(directory), layers=layers, availability=POLICY, directory=directory
    ) as client:
        yield client
        assert client.coordinator.availability is not None
        await client.coordinator.availability.state.until(lambda now: now.unshipped == 0)


async def digest_of(stage: CelestiaStage, directory: Path, namespace: Namespace) -> bytes:
    """Rebuild the state from a namespace, as a machine that has only the secret, and return its digest."""
    (layer,) = layers_of(stage, directory, namespace).values()
    try:
        target = Target()
        await rebuild_from_layers([layer], (KEY.public,), target, lambda _: None)
        return state_digest(target.state)
    finally:
        await layer.close()


@pytest.fixture
async def stage(tmp_path: Path) -> AsyncIterator[CelestiaStage]:
    async with closing(CelestiaStage(tmp_path / "chain", block_ms=10)) as made:
        await made.open()
        yield made


async def test_new_namespace_gets_whole_log(stage: CelestiaStage, tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    async with coordinator_until_shipped(stage, disk, NAMESPACE) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        for number in range(3):
            await client.ok("POST", "/nodes", node_body(number))
    async with coordinator_until_shipped(stage, disk, OTHER_NAMESPACE) as client:
        assert "the log is shipped to the new one from the start" in client.log.getvalue()
        await client.ok("POST", "/nodes", node_body("since"))
        state = state_digest(client.coordinator.writer.state)
    assert await digest_of(stage, tmp_path / "new-machine", OTHER_NAMESPACE) == state
    with pytest.raises((JournalFailed, AssertionError)):
        assert await digest_of(stage, tmp_path / "another", NAMESPACE) == state
    # Back in the first namespace, only the missing part is shipped.
    async with coordinator_until_shipped(stage, disk, NAMESPACE) as client:
        state = state_digest(client.coordinator.writer.state)
    assert await digest_of(stage, tmp_path / "third", NAMESPACE) == state


async def test_unchanged_namespace_gets_nothing_twice(stage: CelestiaStage, tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    async with coordinator_until_shipped(stage, disk, NAMESPACE) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
    async with coordinator_until_shipped(stage, disk, NAMESPACE) as client:
        assert "was replaced" not in client.log.getvalue()
    count = sum(len(stage.chain.blobs(height)) for height in range(1, stage.chain.head + 1))
    async with coordinator_until_shipped(stage, disk, NAMESPACE):
        pass
    assert sum(len(stage.chain.blobs(height)) for height in range(1, stage.chain.head + 1)) == count + 1


async def test_mock_layer_gets_log_again_after_restart(tmp_path: Path) -> None:
    for start in range(2):
        clock, rng = SystemClock(), SystemRandom()
        layers = open_layers(LayerSettings(primary=MockSettings()), clock, rng, KEY, tmp_path)
        async with running_coordinator(
            SqliteJournal(tmp_path), layers=layers, availability=POLICY, directory=tmp_path
        ) as client:
            for number in range(5):
                await client.ok("POST", "/register", {"id": f"{start}-{number}", "zone": "z", "addr": "a:1"})
            await client.coordinator.availability.state.until(lambda now: now.unshipped == 0)
            report = await client.ok("GET", "/fallback/consistency")
            assert (report["is_consistent"], report["details"]) == (True, [])
            rebuilt = await client.ok("POST", "/state/rebuild", {"from": "primary"})
            assert rebuilt["same"]


async def test_rebuild_from_new_store_detects_missing_acknowledged_writes(stage: CelestiaStage, tmp_path: Path) -> None:
    disk = tmp_path / "disk"
    disk.mkdir()
    async with coordinator_until_shipped(stage, disk, NAMESPACE) as client:
        await client.ok("POST", "/cluster", {"name": "c"})
        await client.ok("POST", "/nodes", node_body(0))
    # The next process is killed after it has noted the new store and shipped one batch there.
    layers = layers_of(stage, disk, OTHER_NAMESPACE)
    journal = SqliteJournal(disk)
    (first,) = await journal.read(Position(0), 1)
    notes = Notes(disk)
    assert await Cursors(notes).begin(first.batch.cluster_id, journal, KEY, layers, Log(io.StringIO(), lambda: 0))
    await notes.close()
    await journal.close()
    await layers[P].put(wrap(KEY, first.batch.cluster_id, Kind.BATCH, first.batch.position, first.body))
    snapshots = SnapshotFolder(disk / "snapshots", KEY)
    location = JournalLocation(kind=JournalKind.SQLITE)
    with pytest.raises(JournalFailed, match="acknowledged"):
        await restore_from_layers([layers[P]], location, disk, snapshots, KEY, lambda _: None)
    await layers[P].close()


def replace_primary(lab: Lab, identity: str) -> None:
    """Replace the primary by another, empty store."""
    lab.primary._heights.clear()
    lab.primary._blobs.clear()
    lab.primary.identity = identity  # type: ignore[misc]


@pytest.mark.parametrize("keeps_disk", [True, False])
@pytest.mark.lab(roles=[P], is_shared=True)
async def test_old_checkpoint_does_not_apply_to_new_store(lab: Lab, tmp_path: Path, keeps_disk: bool) -> None:
    lab.primary.identity = "memory:here"  # type: ignore[misc]
    await fill_and_lose_machine(lab, tmp_path)
    if keeps_disk:
        lab.directory = tmp_path / "first"
    replace_primary(lab, "memory:elsewhere")
    await lab.serve()
    await lab.coordinator._became_leader.wait()
    await lab.availability.state.until(lambda now: now.unshipped == 0)
    await lab.register(COUNT + 1)
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.lab(roles=[P, S], on_disk=True)
async def test_reconciled_batches_are_shipped_to_new_store(lab: Lab) -> None:
    await lab.serve_cluster()
    lab.primary.is_down = True
    await lab.register_each(range(3))
    lab.primary.is_down = False
    await lab.availability.state.until(lambda now: now.is_healthy(P) and now.pending == 0)
    await lab.kill()
    replace_primary(lab, "memory:elsewhere")
    await lab.serve()
    await lab.availability.state.until(lambda now: now.unshipped == 0 and now.pending == 0)
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.lab(roles=[P, S], on_disk=True)
async def test_replaced_fallback_gets_pending_batches(lab: Lab) -> None:
    await lab.serve_cluster()
    lab.primary.is_down = True
    await lab.register(1)
    await lab.kill()
    lab.layers[S] = MemoryLayer(lab.clock, SystemRandom())
    lab.layers[S].identity = "memory:elsewhere"  # type: ignore[misc]
    await lab.serve()
    await lab.register(2)
    assert lab.positions(P) + lab.positions(S) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.lab(roles=[P], on_disk=True)
async def test_note_without_store_identity_applies_to_current_store(lab: Lab) -> None:
    await lab.serve_cluster()
    await lab.register(0)

    count = len(lab.kept(P))
    lab.availability.notes._connection.execute("DELETE FROM notes WHERE name LIKE 'place %'")
    await lab.kill()
    replace_primary(lab, "memory:since-named")
    await lab.serve()
    await lab.availability.state.until(lambda now: now.unshipped == 0)
    assert len(lab.kept(P)) < count, "shipped batches are not shipped again"


async def test_new_store_of_trimmed_log_gets_snapshot(tmp_path: Path) -> None:
    snapshots = SnapshotFolder(tmp_path / "snapshots", KEY)

    @asynccontextmanager
    async def on_disk(primary: MemoryLayer) -> AsyncIterator[ApiClient]:
        journal = SqliteJournal(tmp_path)
        async with running_coordinator(
            journal, layers={P: primary}, availability=POLICY, directory=tmp_path, snapshots=snapshots
        ) as client:
            yield client

    async with asyncio.timeout(DEADLINE_S):
        async with on_disk(MemoryLayer(SystemClock(), SystemRandom())) as client:
            await client.ok("POST", "/cluster", {"name": "c"})
            for number in range(5):
                await client.ok("POST", "/nodes", node_body(number))
            position = await client.coordinator.snapshots.take()
            await client.coordinator._journal.trim(Position(position))
            await client.ok("POST", "/nodes", node_body("after"))
        elsewhere = MemoryLayer(SystemClock(), SystemRandom())
        elsewhere.identity = "memory:elsewhere"  # type: ignore[misc]
        async with on_disk(elsewhere) as client:
            assert client.coordinator.availability is not None
            await client.coordinator.availability.state.until(lambda now: now.unshipped == 0)
            await client.coordinator.snapshots.end()
            target = Target()
            await rebuild_from_layers([elsewhere], (KEY.public,), target, lambda _: None)
            assert target.began_at == position
            assert target.doubts == []
            assert state_digest(target.state) == state_digest(client.coordinator.writer.state)
