"""A coordinator without a log restores it from the layers or refuses to start; it never begins a new log by itself."""

import contextlib
import io
import sqlite3
from collections.abc import Sequence
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from harness.core import append_all, core_with_nodes
from harness.fakes import SECRET, CountingRandom, FakeClock
from weft.config import CoordinatorSettings, read_coordinator_settings
from weft.coordinator.recovery.at_start import LAYERS_AWAITED_MS_MAX, recover_log
from weft.coordinator.recovery.offline_commands import OfflineLedger, choose_log
from weft.ledger.availability.catalogue import survey_layers
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.envelope import Kind, wrap
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.journal.sqlite import UNFINISHED
from weft.model.availability import Role
from weft.model.batch import SealedBatch
from weft.model.errors import InvalidField, JournalFailed, LayerFailed
from weft.model.ids import Position
from weft.model.signing_keys import Domain, SigningKey
from weft.runtime.closing import closing
from weft.runtime.telemetry import Log

KEY = SigningKey.from_secret(SECRET, Domain.PUBLISHER)
OTHER_KEY = SigningKey.from_secret(b"the secret of another cluster", Domain.PUBLISHER)


class Server:
    """A layer that outlives the coordinator, and can be unreachable for some scans."""

    def __init__(self, clock: FakeClock) -> None:
        self._layer = MemoryLayer(clock, CountingRandom())
        self._clock = clock
        self.away_count = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._layer, name)

    async def scan(self, *where: Any) -> Any:
        if self.away_count:
            self.away_count -= 1
            self._clock.advance(LAYERS_AWAITED_MS_MAX // 2)
            raise LayerFailed("the server is away", layer="memory")
        return await self._layer.scan(*where)

    async def hold(self, log: Sequence[SealedBatch], key: SigningKey = KEY) -> None:
        for sealed in log:
            await self.put(wrap(key, sealed.batch.cluster_id, Kind.BATCH, sealed.batch.position, sealed.body))


def settings_of(directory: Path, *, with_secret: bool = True) -> CoordinatorSettings:
    env = {"WEFT_SECRET": SECRET.decode()} if with_secret else {}
    return read_coordinator_settings(env, data_dir=str(directory))


async def start(settings: CoordinatorSettings, server: Server) -> Position:
    """Recover the log as a start does before it opens the journal, and return the last position."""
    clock, key = server._clock, SigningKey.from_secret(settings.secret, Domain.PUBLISHER)
    log = Log(io.StringIO(), clock.now_ms)
    await recover_log(settings, None, [server], SnapshotFolder(settings.data_dir / "snapshots", key), key, clock, log)
    async with closing(SqliteJournal(settings.data_dir)) as journal:
        return await journal.tail()


async def test_empty_disk_restores_log_from_layer(tmp_path: Path) -> None:
    core = core_with_nodes("1", "2")
    server = Server(FakeClock())
    await server.hold(core.log)
    server.away_count = 1
    assert await start(settings_of(tmp_path), server) == len(core.log)


async def test_layers_without_own_log_allow_new_log(tmp_path: Path) -> None:
    server = Server(FakeClock())
    await server.put(b"a blob that was posted")
    await server.hold(core_with_nodes("1").log, OTHER_KEY)
    assert await start(settings_of(tmp_path), server) == 0


async def test_restore_is_repeated_after_crash(tmp_path: Path) -> None:
    (tmp_path / UNFINISHED).mkdir()
    server = Server(FakeClock())
    await server.hold(core_with_nodes("1").log)
    assert await start(settings_of(tmp_path), server) == len(core_with_nodes("1").log)


def offline_ledger(directory: Path) -> OfflineLedger:
    clock, snapshots = FakeClock(), SnapshotFolder(directory / "snapshots", KEY)
    return OfflineLedger(settings_of(directory), snapshots, {}, clock, CountingRandom(), Log(io.StringIO(), int))


async def write_journal(directory: Path, log: Sequence[SealedBatch]) -> None:
    journal = SqliteJournal(directory)
    await append_all(journal, log)
    await journal.close()


async def test_killed_rebuild_from_journal_can_be_repeated(tmp_path: Path) -> None:
    log = core_with_nodes("1", "2").log
    await write_journal(tmp_path, log)
    # A kill leaves this directory.
    (tmp_path / UNFINISHED).mkdir()
    await offline_ledger(tmp_path).rebuild("journal", None, forced=False)
    journal = SqliteJournal(tmp_path)
    assert list(await journal.read(Position(0), 100)) == log
    await journal.close()


@pytest.mark.parametrize("forced", [False, True])
async def test_journal_of_later_version_is_not_rebuilt(tmp_path: Path, forced: bool) -> None:
    await write_journal(tmp_path, core_with_nodes("1").log)
    with contextlib.closing(sqlite3.connect(tmp_path / "journal.sqlite")) as connection:
        connection.execute("PRAGMA user_version = 99")
    with pytest.raises(JournalFailed, match="has layout 99"):
        await offline_ledger(tmp_path).rebuild("journal", None, forced=forced)


async def test_unreachable_layer_prevents_start(tmp_path: Path) -> None:
    server = Server(FakeClock())
    server.away_count = 100
    with pytest.raises(JournalFailed, match=r"the server is away.*weft ledger begin"):
        await start(settings_of(tmp_path), server)
    assert server.away_count == 98


async def test_lost_secret_prevents_start(tmp_path: Path) -> None:
    server = Server(FakeClock())
    await server.hold(core_with_nodes("1").log)
    settings = settings_of(tmp_path, with_secret=False)
    with pytest.raises(JournalFailed, match="set WEFT_SECRET to the cluster's current secret"):
        await start(settings, server)
    offline = OfflineLedger(
        settings,
        SnapshotFolder(tmp_path / "snapshots", KEY),
        {},
        server._clock,
        CountingRandom(),
        Log(io.StringIO(), int),
    )
    offline._open_layers = lambda *_: nullcontext({Role.PRIMARY: server})
    with pytest.raises(JournalFailed, match="set WEFT_SECRET to the cluster's current secret"):
        await offline.rebuild("layers", None, forced=False)


async def test_journal_with_lost_tail_is_not_restored_automatically(tmp_path: Path) -> None:
    log = core_with_nodes("1", "2").log
    server = Server(FakeClock())
    await server.hold(log[:-1])
    journal = SqliteJournal(tmp_path)
    await append_all(journal, log)
    await journal.close()
    (tmp_path / "journal.sqlite").unlink()
    with pytest.raises(JournalFailed, match="were acknowledged"):
        await start(settings_of(tmp_path), server)


async def test_operator_can_begin_and_choose_second_log(tmp_path: Path) -> None:
    first = core_with_nodes("1", "2").log
    clock, random = FakeClock(), CountingRandom()
    random.draw(16)
    server = Server(clock)
    await server.hold(first)
    settings = settings_of(tmp_path / "new")
    await OfflineLedger(
        settings,
        SnapshotFolder(tmp_path / "new" / "snapshots", KEY),
        {},
        clock,
        random,
        Log(io.StringIO(), clock.now_ms),
    ).begin()
    assert await start(settings, server) == 1, "the new log is continued"
    journal = SqliteJournal(settings.data_dir)
    second = await journal.read(Position(0), 10)
    await journal.close()
    await server.hold(second)

    with pytest.raises(JournalFailed, match=r"the logs of 2 clusters.*--cluster ID"):
        await start(settings_of(tmp_path / "empty"), server)
    survey = await survey_layers([server], KEY.public, lambda *_: None)
    assert [(log.cluster_id, log.last) for log in survey.logs] == [
        (first[0].batch.cluster_id, len(first)),
        (second[0].batch.cluster_id, 1),
    ]
    assert choose_log(survey.logs, second[0].batch.cluster_id.hex()[:20]) == second[0].batch.cluster_id
    for unclear in ("", "ffffff"):
        with pytest.raises(InvalidField, match="must be the id prefix"):
            choose_log(survey.logs, unclear)
