"""A journal that ends before the log in the layers is completed at the start; a log with two branches is never cut."""

from contextlib import nullcontext
from pathlib import Path

import pytest

from harness.core import CoreHarness, register_node
from harness.fakes import FakeClock
from tests.coordinator.test_recovering import KEY, Server, offline_ledger, settings_of, start, write_journal
from weft.coordinator.recovery.choosing import ASIDE
from weft.ledger.core.snapshot import describe
from weft.ledger.journal import SqliteJournal
from weft.ledger.journal.snapshot_store import seal_snapshot
from weft.model.availability import Role
from weft.model.batch import SealedBatch
from weft.model.commands import OpenTerm
from weft.model.errors import JournalFailed, LogForked
from weft.model.ids import Position
from weft.runtime.closing import closing


def core_with(*names: str, then: str = "") -> CoreHarness:
    """A log with these nodes. `then` begins a term and adds more, as a restarted coordinator does."""
    core = CoreHarness.with_cluster()
    for name in names:
        core.execute(register_node(name))
    if then:
        core.execute(OpenTerm(writer=then))
        for number in range(3):
            core.execute(register_node(f"{then}-{number}"))
    return core


async def server_with(*logs: list[SealedBatch]) -> Server:
    server = Server(FakeClock())
    for log in logs:
        await server.hold(log)
    return server


async def read_log(directory: Path) -> list[SealedBatch]:
    async with closing(SqliteJournal(directory)) as journal:
        return list(await journal.read(Position(0), 1_000))


async def test_restored_backup_is_completed_from_layer(tmp_path: Path) -> None:
    log = core_with("1", "2", then="day").log
    await write_journal(tmp_path, log[:-5])
    server = await server_with(log)
    assert await start(settings_of(tmp_path), server) == len(log)
    assert await read_log(tmp_path) == log


async def test_backup_older_than_pruned_layer_is_restored_from_snapshot(tmp_path: Path) -> None:
    core = core_with("1", "2", then="day")
    snapshot = seal_snapshot(describe(core.state), KEY)
    core.execute(register_node("newest"))
    await write_journal(tmp_path, core.log[:3])
    server = await server_with(core.log[-1:])
    for blob in snapshot:
        await server.put(blob)
    assert await start(settings_of(tmp_path), server) == len(core.log)


async def test_gap_between_journal_and_layer_is_named(tmp_path: Path) -> None:
    log = core_with("1", "2", then="day").log
    await write_journal(tmp_path, log[:3])
    with pytest.raises(JournalFailed, match=f"ends at position 3, .* from 6 to {len(log)}"):
        await start(settings_of(tmp_path), await server_with(log[5:]))
    assert await read_log(tmp_path) == log[:3]


async def test_journal_without_its_end_is_restored_from_layer(tmp_path: Path) -> None:
    log = core_with("1", "2").log
    await write_journal(tmp_path, log)
    (tmp_path / "journal.sqlite").unlink()
    assert await start(settings_of(tmp_path), await server_with(log)) == len(log)


async def test_two_branches_beyond_journal_are_both_named(tmp_path: Path) -> None:
    day, night = core_with("1", then="day").log, core_with("1", then="night").log
    await write_journal(tmp_path, day[:-4])
    with pytest.raises(LogForked) as refused:
        await start(settings_of(tmp_path), await server_with(day, night))
    assert all(log[-1].digest.hex()[:12] in str(refused.value) for log in (day, night))


async def test_branches_are_listed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    day, night = core_with("1", then="day").log, core_with("1", then="night").log
    await write_journal(tmp_path, day)
    server, offline = await server_with(day, night), offline_ledger(tmp_path)
    offline._open_layers = lambda *_: nullcontext({Role.PRIMARY: server})  # type: ignore[method-assign]
    await offline.list_branches()
    own, other = capsys.readouterr().out.splitlines()
    assert f"{day[-1].digest.hex()[:12]} with positions 4 to {len(day)}" in own
    assert f"{night[-1].digest.hex()[:12]} with positions 4 to {len(night)}" in other


@pytest.mark.parametrize("has_journal", [True, False])
@pytest.mark.parametrize("is_own", [True, False])
async def test_chosen_branch_counts_from_then_on(tmp_path: Path, *, is_own: bool, has_journal: bool) -> None:
    day, night = core_with("1", then="day").log, core_with("1", then="night").log
    chosen, other = (day, night) if is_own else (night, day)
    disk, later = tmp_path / "disk", tmp_path / "later"
    disk.mkdir()
    if has_journal:
        await write_journal(disk, day)
    server = await server_with(day, night)
    offline = offline_ledger(disk)
    offline._open_layers = lambda *_: nullcontext({Role.PRIMARY: server})  # type: ignore[method-assign]
    await offline.choose_branch(chosen[-1].digest.hex()[:8], None)
    log = await read_log(disk)
    assert log[:-1] == chosen
    (kept,) = (disk / ASIDE).iterdir()
    journal = SqliteJournal(kept)
    assert await journal.tail() == len(other)
    await journal.close()
    # The choice is in the log, so neither the next start nor a new machine asks again.
    server = await server_with(day, night, log[-1:])
    assert await start(settings_of(disk), server) == len(log)
    assert await start(settings_of(later), server) == len(log)
