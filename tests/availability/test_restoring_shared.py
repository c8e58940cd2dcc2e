"""Restoring a shared journal from layers: it is filled once and completely, and never emptied."""

import io
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
import pytest

from harness.core import append_all, register_node
from harness.fakes import KEYRING, SECRET, CountingRandom, FakeClock
from tests.api_client import running_coordinator
from tests.availability.lab import list_as_earlier_version
from tests.availability.test_log_assembly import CORE, HALF, KEY, LOG, blobs_of, forked, make_core
from tests.coordinator.test_recovering import Server
from weft.config import read_coordinator_settings
from weft.coordinator.recovery.at_start import recover_log
from weft.coordinator.recovery.offline_commands import OfflineLedger
from weft.coordinator.recovery.rebuild import Restored, restore_from_journal, restore_from_layers
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.log_assembly import JournalTarget
from weft.ledger.core.snapshot import describe
from weft.ledger.core.state import state_digest
from weft.ledger.journal import open_journal, open_shared_journal
from weft.ledger.journal.snapshot_store import SnapshotFolder, seal_snapshot
from weft.model.availability import Role
from weft.model.batch import SealedBatch
from weft.model.errors import JournalDamaged, JournalFailed
from weft.model.ids import Position
from weft.model.journal_address import JournalLocation
from weft.runtime.closing import closing
from weft.runtime.telemetry import Log

_names = iter(f"restored{number}" for number in range(1_000))


@pytest.fixture(params=["nats", "postgres"])
def location(request: pytest.FixtureRequest) -> JournalLocation:
    found: JournalLocation = request.getfixturevalue(f"{request.param}_server").location(next(_names))
    return found


async def restore(
    location: JournalLocation, directory: Path, *contents: Sequence[bytes], forced: bool = False
) -> Restored:
    layers = [MemoryLayer(FakeClock(), CountingRandom()) for _ in contents]
    for layer, content in zip(layers, contents, strict=True):
        for blob in content:
            await layer.put(blob)
    return await restore_from_layers(
        layers, location, directory, SnapshotFolder(directory / "snapshots", KEY), KEY, lambda _: None, forced=forced
    )


async def kept(location: JournalLocation, directory: Path, after: int = 0) -> list[SealedBatch]:
    async with closing(await open_journal(location, directory)) as journal:
        return list(await journal.read(Position(after), 1_000))


async def test_only_empty_journal_is_filled(location: JournalLocation, tmp_path: Path) -> None:
    restored = await restore(location, tmp_path, blobs_of(LOG))
    assert (restored.position, restored.state_digest) == (len(LOG), state_digest(CORE.state))
    assert await kept(location, tmp_path) == LOG
    with pytest.raises(JournalFailed, match="holds a log"):
        await restore(location, tmp_path, blobs_of(LOG))
    again = await restore_from_journal(location, tmp_path, SnapshotFolder(tmp_path / "s", KEY), KEYRING, lambda _: None)
    assert (again.position, again.state_digest) == (restored.position, restored.state_digest)


def write_later_snapshots(directory: Path) -> SnapshotFolder:
    """Leave two snapshots of a longer log, as an earlier SQLite journal does."""
    snapshots, longer = SnapshotFolder(directory / "snapshots", KEY), make_core(45)
    snapshots.open()
    for number in (1, 2):
        longer.execute(register_node(f"later-{number}"))
        snapshots.write(describe(longer.state))
    return snapshots


async def test_snapshots_of_earlier_journal_are_put_aside(location: JournalLocation, tmp_path: Path) -> None:
    snapshots = write_later_snapshots(tmp_path)
    earlier = snapshots.positions()
    await restore(location, tmp_path, blobs_of(LOG))
    assert snapshots.positions() == [len(LOG)]
    assert SnapshotFolder(tmp_path / "snapshots.before-1", KEY).positions() == earlier


async def test_new_shared_log_starts_on_disk_of_earlier_journal(location: JournalLocation, tmp_path: Path) -> None:
    snapshots = write_later_snapshots(tmp_path)
    await list_as_earlier_version(tmp_path, {}, f"{LOG[0].batch.cluster_id.hex()} {len(LOG)}")
    env = {"WEFT_SECRET": SECRET.decode(), "WEFT_JOURNAL": "postgres://host/elsewhere"}
    settings = msgspec.structs.replace(read_coordinator_settings(env, data_dir=str(tmp_path)), journal=location)
    clock = FakeClock()
    log = Log(io.StringIO(), clock.now_ms)
    await OfflineLedger(settings, snapshots, {}, clock, CountingRandom(), log).begin()
    shared = await open_shared_journal(location)
    layers = {Role.PRIMARY: MemoryLayer(clock, CountingRandom())}
    async with running_coordinator(
        shared, shared=shared, snapshots=snapshots, directory=tmp_path, layers=layers
    ) as client:
        assert (await client.ok("GET", "/state"))["position"] == 1, "it continues the new log"


async def test_incomplete_layers_leave_journal_empty(location: JournalLocation, tmp_path: Path) -> None:
    with pytest.raises(JournalDamaged):
        await restore(location, tmp_path, blobs_of([*LOG[:7], *LOG[8:]]))
    assert await kept(location, tmp_path) == []


async def test_journal_gets_only_winning_branch(location: JournalLocation, tmp_path: Path) -> None:
    _, abandoned, continued = forked(5, 2)
    restored = await restore(location, tmp_path, blobs_of(abandoned.log), blobs_of(continued.log))
    assert restored.state_digest == state_digest(continued.state)
    assert await kept(location, tmp_path) == continued.log


async def test_journal_begins_after_snapshot_behind_gap(location: JournalLocation, tmp_path: Path) -> None:
    first = HALF.state.marks.position
    pieces = seal_snapshot(describe(HALF.state), KEY)
    restored = await restore(location, tmp_path, [*blobs_of(LOG[:4]), *pieces, *blobs_of(LOG[first:])])
    assert restored.state_digest == state_digest(CORE.state)
    assert await kept(location, tmp_path, first) == LOG[first:]


async def test_partly_filled_journal_is_refused(
    location: JournalLocation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def start() -> None:
        async with closing(await open_shared_journal(location)) as shared, running_coordinator(shared, shared=shared):
            pass

    await fill_in_part(location, tmp_path, monkeypatch, 7, blobs_of(LOG))
    assert await kept(location, tmp_path) == LOG[:7]
    for use in (
        start,
        lambda: restore_from_journal(location, tmp_path, SnapshotFolder(tmp_path / "s", KEY), KEYRING, lambda _: None),
    ):
        with pytest.raises(JournalFailed, match=f"filled up to position 7 of {len(LOG)}"):
            await use()
    # Whatever fills the journal to the end makes it usable.
    journal = await open_journal(location, tmp_path)
    await append_all(journal, LOG[7:])
    await journal.close()
    await start()


@pytest.mark.parametrize("given", [0, 1, 7, len(LOG) - 1])
async def test_interrupted_rebuild_continues(
    location: JournalLocation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, given: int
) -> None:
    await fill_in_part(location, tmp_path, monkeypatch, given, blobs_of(LOG))
    restored = await restore(location, tmp_path, blobs_of(LOG))
    assert (restored.position, restored.state_digest) == (len(LOG), state_digest(CORE.state))
    assert await kept(location, tmp_path) == LOG
    with pytest.raises(JournalFailed, match="holds a log"):
        await restore(location, tmp_path, blobs_of(LOG))


@pytest.mark.parametrize("given", [0, 3])
async def test_interrupted_rebuild_continues_after_snapshot(
    location: JournalLocation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, given: int
) -> None:
    first = HALF.state.marks.position
    blobs = [*blobs_of(LOG[:4]), *seal_snapshot(describe(HALF.state), KEY), *blobs_of(LOG[first:])]
    await fill_in_part(location, tmp_path, monkeypatch, given, blobs)
    restored = await restore(location, tmp_path, blobs)
    assert restored.state_digest == state_digest(CORE.state)
    assert await kept(location, tmp_path, first) == LOG[first:]


async def test_partly_filled_journal_rejects_other_log(
    location: JournalLocation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fork, abandoned, continued = forked(9, 12)
    await fill_in_part(location, tmp_path, monkeypatch, fork + 3, blobs_of(abandoned.log))
    with pytest.raises(JournalFailed, match=f"position {fork + 1} differs from the one in the layers"):
        await restore(location, tmp_path, blobs_of(continued.log))
    for count, what in ((fork + 2, "same layers"), (fork + 5, "--force")):
        with pytest.raises(JournalFailed, match=what):
            await restore(location, tmp_path, blobs_of(abandoned.log[:count]))
    assert await kept(location, tmp_path) == abandoned.log[: fork + 3]
    restored = await restore(location, tmp_path, blobs_of(abandoned.log))
    assert restored.state_digest == state_digest(abandoned.state)


async def test_partly_filled_journal_can_be_completed_by_force(
    location: JournalLocation, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await fill_in_part(location, tmp_path, monkeypatch, 7, blobs_of(LOG))
    restored = await restore(location, tmp_path, blobs_of(LOG[:7]), forced=True)
    assert restored.position == 7
    again = await restore_from_journal(location, tmp_path, SnapshotFolder(tmp_path / "s", KEY), KEYRING, lambda _: None)
    assert again.position == 7, "the journal is still incomplete"


async def fill_in_part(
    location: JournalLocation, directory: Path, monkeypatch: pytest.MonkeyPatch, count: int, blobs: Sequence[bytes]
) -> None:
    """Run a rebuild that is interrupted after this many batches."""
    with monkeypatch.context() as patched:
        patched.setattr(JournalTarget, "take", interrupt_after(JournalTarget.take, count))
        with pytest.raises(Interrupted):
            await restore(location, directory, blobs)


class Interrupted(BaseException):
    """An exception that no rebuild catches."""


def interrupt_after(take: Any, count: int) -> Any:
    """Return a function that raises `Interrupted` after this many batches."""
    given = 0

    async def take_some(target: Any, sealed: SealedBatch) -> None:
        nonlocal given
        if given == count:
            raise Interrupted
        given += 1
        await take(target, sealed)

    return take_some


async def test_coordinator_restores_empty_shared_journal(location: JournalLocation, tmp_path: Path) -> None:
    clock = FakeClock()
    server = Server(clock)
    for blob in blobs_of(LOG):
        await server.put(blob)
    env = {"WEFT_SECRET": SECRET.decode(), "WEFT_JOURNAL": "postgres://host/elsewhere"}
    settings = msgspec.structs.replace(read_coordinator_settings(env, data_dir=str(tmp_path)), journal=location)
    shared = await open_shared_journal(location)
    snapshots, log = SnapshotFolder(tmp_path / "snapshots", KEY), Log(io.StringIO(), clock.now_ms)
    for _ in range(2):
        await recover_log(settings, shared, [server], snapshots, KEY, clock, log)
        assert await shared.tail() == len(LOG)
    await shared.close()
