"""After a takeover, the checkpoint in the shared journal says how far the primary has the log, even if it pruned it."""

import asyncio
from pathlib import Path

import pytest

from tests.availability.lab import Lab
from weft.ledger.availability.cursors import SYNCED_BATCHES
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.shipping_checkpoint import CHECKPOINT_MS, ShippingCheckpoint
from weft.model.availability import Role
from weft.model.errors import JournalFailed
from weft.model.ids import Position
from weft.runtime.telemetry import Log

P, S = Role.PRIMARY, Role.SECONDARY
COUNT = 2 * SYNCED_BATCHES


def prune(layer: MemoryLayer) -> int:
    """Delete all content of a layer, as a chain does after a week, and return the number of blobs."""
    layer._heights.clear()
    layer._blobs[:] = [(commitment, b"pruned") for commitment, _ in layer._blobs]
    return len(layer._blobs)


async def fill_and_lose_machine(lab: Lab, directory: Path, *, writes_checkpoint: bool = True) -> int:
    """Fill the log, lose the machine, and return how many blobs the primary had and pruned."""
    lab.directory = directory / "first"
    lab.directory.mkdir()
    await lab.serve_cluster()
    await lab.register_each(range(COUNT))
    if writes_checkpoint:
        await asyncio.sleep(CHECKPOINT_MS / 1_000 + 1.0)
    await lab.kill()
    lab.directory = directory / "second"
    lab.directory.mkdir()
    return prune(lab.primary)


async def take_over(lab: Lab) -> None:
    """Start a coordinator on another machine, and write once."""
    await lab.serve()
    await lab.coordinator._became_leader.wait()
    await lab.register(COUNT + 1)


@pytest.mark.lab(roles=[P], is_shared=True)
async def test_takeover_does_not_ship_pruned_batches_again(lab: Lab, tmp_path: Path) -> None:
    pruned_count = await fill_and_lose_machine(lab, tmp_path)
    assert pruned_count > COUNT
    await take_over(lab)
    assert len(lab.kept(P)) == pruned_count + 2, "only the new term and one write"
    assert lab.availability.state.now.available == await lab.journal.tail()


@pytest.mark.lab(roles=[P], is_shared=True, on_disk=True)
async def test_clean_shutdown_writes_checkpoint(lab: Lab) -> None:
    await lab.serve_cluster()
    await lab.register(0)
    tail = await lab.journal.tail()
    await lab.coordinator.stop()
    lab.coordinator = None  # type: ignore[assignment]
    lab.availability = None  # type: ignore[assignment]
    assert await ShippingCheckpoint(lab.journal, "memory", Log(lab.log, lab.clock.now_ms)).read() == tail


@pytest.mark.lab(roles=[P, S], is_shared=True, on_disk=True)
async def test_checkpoint_excludes_batches_only_on_fallback(lab: Lab) -> None:
    await lab.serve_cluster()
    on_primary = await lab.journal.tail()
    await lab.fail_over()
    await lab.register_each(range(5))
    await asyncio.sleep(CHECKPOINT_MS / 1_000 + 1.0)
    note = ShippingCheckpoint(lab.journal, "memory", Log(lab.log, lab.clock.now_ms))
    assert await note.read() == on_primary
    await lab.recover()
    await asyncio.sleep(CHECKPOINT_MS / 1_000 + 1.0)
    assert await note.read() == await lab.journal.tail()


@pytest.mark.lab(roles=[P, S], is_shared=True)
async def test_next_writer_ships_batches_left_on_fallback(lab: Lab, tmp_path: Path) -> None:
    lab.directory = tmp_path / "first"
    lab.directory.mkdir()
    await lab.serve_cluster()
    await asyncio.sleep(CHECKPOINT_MS / 1_000 + 1.0)
    on_primary = len(lab.kept(P))
    await lab.fail_over()
    await lab.register_each(range(5))
    await asyncio.sleep(CHECKPOINT_MS / 1_000 + 1.0)
    await lab.kill()
    lab.primary.is_down = False
    lab.directory = tmp_path / "second"
    lab.directory.mkdir()
    await take_over(lab)
    assert len(lab.kept(P)) == await lab.journal.tail() > on_primary + 5
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.lab(roles=[P], is_shared=True, on_disk=True)
async def test_checkpoint_of_other_log_or_layer_is_ignored(lab: Lab) -> None:
    await lab.serve_cluster()
    log, tail = Log(lab.log, lab.clock.now_ms), await lab.journal.tail()
    await ShippingCheckpoint(lab.journal, "memory", log).write(tail)
    assert await ShippingCheckpoint(lab.journal, "memory", log).read() == tail
    assert await ShippingCheckpoint(lab.journal, "celestia", log).read() == 0
    await lab.journal.note((await lab.journal.last_note()).replace(lab.journal._rows[-1].digest, bytes(32)))
    assert await ShippingCheckpoint(lab.journal, "memory", log).read() == 0
    await lab.journal.note(b"what is this")
    assert await ShippingCheckpoint(lab.journal, "memory", log).read() == 0


@pytest.mark.lab(roles=[P], is_shared=True)
async def test_unreadable_checkpoint_does_not_prevent_start(lab: Lab, tmp_path: Path) -> None:
    pruned_count = await fill_and_lose_machine(lab, tmp_path)

    last_note = lab.journal.last_note

    async def fail_as_leader() -> bytes:
        # A term begins only after the note was read, so reads fail from then on.
        if lab.coordinator.writer.is_leader:
            raise JournalFailed("out of reach")
        return await last_note()

    lab.journal.last_note = fail_as_leader  # type: ignore[method-assign]
    await take_over(lab)
    assert len(lab.kept(P)) > pruned_count + 2, "batches were shipped again, and none was lost"
    assert lab.availability.state.now.available == Position(await lab.journal.tail())


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.lab(roles=[P], is_shared=True)
async def test_without_checkpoint_missing_batches_are_shipped_again(lab: Lab, tmp_path: Path, is_down: bool) -> None:
    pruned_count = await fill_and_lose_machine(lab, tmp_path, writes_checkpoint=False)
    assert await lab.journal.last_note() == b""
    lab.primary.is_down = is_down
    await lab.serve()
    lab.primary.is_down = False
    await lab.coordinator._became_leader.wait()
    await lab.availability.state.until(lambda now: now.unshipped == 0)
    await lab.register(COUNT + 1)
    assert len(lab.kept(P)) == pruned_count + await lab.journal.tail()
