"""`weft ledger rebuild`: makes a new journal from layers or from the old journal, while no coordinator runs.

The new journal and its snapshot are made beside the old ones and replace them when they are complete
(`weft.coordinator.recovery.replaced_journal`). No coordinator starts while the directory of the unfinished journal
exists, because a journal that ends too early looks like a good one. So what if the process is killed? The operator runs
the rebuild again, and no request has been answered from half a log in between.

A journal in NATS or PostgreSQL is never emptied from here. An empty one is filled, and a partly filled one is filled to
its end. A complete one is replayed, and a snapshot of it is written to this machine's disk.
"""

import asyncio
import contextlib
import shutil
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Final

import msgspec

from weft.coordinator.recovery.replaced_journal import (
    NEW_SNAPSHOTS,
    exchange_files,
    finish_exchange,
    finish_exchange_if_any,
    free_number,
    old_snapshots,
)
from weft.ledger.availability.acknowledged_log import check_rebuilt, give_up_log
from weft.ledger.availability.branches import Chosen
from weft.ledger.availability.layer import Layer
from weft.ledger.availability.log_assembly import (
    JournalTarget,
    OnProgress,
    Target,
    rebuild_from_journal,
    rebuild_from_layers,
)
from weft.ledger.availability.notes import FILE_NAME as NOTES
from weft.ledger.availability.resumed_rebuild import ResumedTarget
from weft.ledger.core.snapshot import Snapshot, describe
from weft.ledger.core.state import state_digest
from weft.ledger.journal import Journal, SqliteJournal, open_journal, open_shared_journal
from weft.ledger.journal.authentication import AuthenticatedJournal
from weft.ledger.journal.incomplete_mark import announce_filling, check_filled, read_filling
from weft.ledger.journal.lock import ProcessLock
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.journal.sqlite import FILE_NAME, UNFINISHED
from weft.ledger.journal.tail_note import Tail
from weft.model.errors import JournalDamaged, JournalFailed, SnapshotDamaged
from weft.model.ids import ClusterId, Position
from weft.model.journal_address import JournalKind, JournalLocation
from weft.model.keyring import Keyring
from weft.model.signing_keys import SigningKey
from weft.runtime.closing import closing
from weft.runtime.files import sync_directory

SHARED_LOCK: Final = "coordinator.lock"
"""A coordinator with a shared journal locks this file in its data directory, and one with SQLite locks the journal."""
PROGRESS_MS: Final = 1_000
"""How often a rebuild tells its progress."""


class Restored(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a rebuild.

    `aside` is where the old journal is now, empty if there was none. `list_aside` is a copy of the old cursors,
    empty unless they were given up. `doubts` are warnings for the operator about snapshots.
    """

    position: Position
    events: int
    state_digest: bytes
    aside: str = ""
    list_aside: str = ""
    doubts: tuple[str, ...] = ()


async def restore_from_layers(
    layers: Sequence[Layer],
    location: JournalLocation,
    directory: Path,
    snapshots: SnapshotFolder,
    key: SigningKey,
    report: OnProgress,
    *,
    cluster_id: ClusterId | None = None,
    acknowledged: Tail | None = None,
    chosen: Chosen = MappingProxyType({}),
    forced: bool = False,
) -> Restored:
    """Rebuild a journal from layers. If it raises `JournalFailed`, the old journal is unchanged.

    If the layers hold the logs of several clusters, `cluster_id` says which one to use, and `chosen` where the log
    forks. A log is refused if it lacks the batch `acknowledged`, or batches that this disk knows to be acknowledged.
    `forced` accepts it anyway.
    """
    if location.kind is JournalKind.MEMORY:
        raise JournalFailed(
            "an in-memory journal cannot be rebuilt: it is lost when its process exits", path=location.shown
        )
    if location.is_shared:
        return await _fill_shared(
            layers, location, directory, snapshots, key, report, cluster_id, chosen, forced=forced
        )

    async def fill(target: JournalTarget) -> None:
        await rebuild_from_layers(layers, (key.public,), target, report, cluster_id=cluster_id, chosen=chosen)

    async def check(target: JournalTarget) -> str:
        names = ", ".join(layer.name for layer in layers)
        if acknowledged is not None and not forced:
            await _check_has(target, acknowledged, names)
        return await check_rebuilt(directory, target.state, target.journal, key, names, forced=forced)

    return await rebuild_beside(directory, snapshots, fill, check)


async def _check_has(target: JournalTarget, acknowledged: Tail, names: str) -> None:
    """Check that a rebuilt log has a batch that was acknowledged. Raises `JournalDamaged`."""
    position, end = acknowledged.position, target.state.marks.position
    if position > end:
        raise JournalDamaged(f"{names} hold the log only up to position {end}", position=end + 1)
    if 0 < await target.journal.oldest() <= position:
        (sealed,) = await target.journal.read(Position(position - 1), 1)
        if sealed.digest != acknowledged.digest:
            raise JournalDamaged(f"{names} hold a different batch at position {position}", position=position)


async def rebuild_beside(
    directory: Path,
    snapshots: SnapshotFolder,
    fill: Callable[[JournalTarget], Awaitable[None]],
    check: Callable[[JournalTarget], Awaitable[str]],
) -> Restored:
    """Rebuild a journal beside the old one, then exchange them.

    `check` compares the new log with the cursors, and returns where the old ones are if it gave them up. It is
    called last, so that nothing on the disk has changed if anything before it fails.
    """
    with ProcessLock.take(directory / f"{FILE_NAME}.lock"):
        with _unfinished(directory, snapshots) as unfinished:
            target = JournalTarget(open_unfinished(unfinished), lambda: empty_unfinished(target, unfinished))
            try:
                await fill(target)
                await complete_file(target.journal)
                new_snapshots = snapshots.at(unfinished / NEW_SNAPSHOTS)
                new_snapshots.open()
                new_snapshots.write(describe(target.state, target.answered))
                list_aside = await check(target)
            finally:
                await target.journal.close()
        return describe_restored(target, exchange_files(directory, snapshots), list_aside)


async def begin_log(
    directory: Path, snapshots: SnapshotFolder, found: Callable[[Journal], Awaitable[None]]
) -> tuple[str, str]:
    """Begin a new log on this disk; `found` writes its first batch. Returns where the old journal and cursors are."""
    with ProcessLock.take(directory / f"{FILE_NAME}.lock"):
        with _unfinished(directory, snapshots) as unfinished:
            async with closing(open_unfinished(unfinished)) as journal:
                await found(journal)
                await journal.checkpoint()
            snapshots.at(unfinished / NEW_SNAPSHOTS).open()
            list_aside = await give_up_log(directory)
        return exchange_files(directory, snapshots), list_aside


@contextlib.contextmanager
def _unfinished(directory: Path, snapshots: SnapshotFolder) -> Iterator[Path]:
    """The folder for a new journal, which is removed if the block fails. An interrupted exchange is finished first."""
    finish_exchange(directory, snapshots)
    try:
        yield directory / UNFINISHED
    except BaseException:
        shutil.rmtree(directory / UNFINISHED, ignore_errors=True)
        raise


async def leave_old_log(directory: Path, snapshots: SnapshotFolder) -> tuple[str, str]:
    """Put the snapshots and the cursors of an old log aside, before this machine begins a log in a shared journal.

    A coordinator would refuse the new log, because it ends before these. Returns where they are now.
    """
    if not snapshots.positions() and not (directory / NOTES).exists():
        return "", ""
    with ProcessLock.take(directory / f"{FILE_NAME}.lock"), ProcessLock.take(directory / SHARED_LOCK):
        list_aside, aside = await give_up_log(directory), ""
        if snapshots.positions():
            kept = old_snapshots(snapshots, free_number(directory, snapshots))
            snapshots.directory.rename(kept)
            sync_directory(kept.parent)
            aside = str(kept)
        return aside, list_aside


async def restore_from_journal(
    location: JournalLocation, directory: Path, snapshots: SnapshotFolder, keyring: Keyring, report: OnProgress
) -> Restored:
    """Replay a journal from its beginning without using snapshots, and write a new snapshot.

    Raises `JournalDamaged`, naming the first position that is wrong.
    """
    shared = await open_shared_journal(location) if location.is_shared else None
    if shared is None:
        finish_exchange_if_any(directory, snapshots)
    async with closing(shared or await open_journal(location, directory)) as journal:
        if shared is not None:
            await check_filled(shared, await read_filling(shared), location.shown)
        verified = AuthenticatedJournal(journal, lambda: keyring, is_shared=location.is_shared)
        target = await replay_journal(verified, snapshots, with_end(report, await journal.tail()))
        if target.state.ledger is None:
            raise JournalDamaged(f"{location.shown} holds nothing to rebuild from", path=location.shown, position=1)
        snapshots.open()
        await asyncio.to_thread(lambda: snapshots.replace_all(describe(target.state, target.answered)))
        return describe_restored(target, "")


async def replay_journal(
    journal: Journal, snapshots: SnapshotFolder, report: OnProgress, target: Target | None = None
) -> Target:
    """Replay a journal, after this disk's oldest good snapshot if it was trimmed. Raises `JournalDamaged`."""
    target = target or Target()
    if await journal.oldest() != 1 and await journal.tail() and (base := next(undamaged_snapshots(snapshots), None)):
        await target.begin(base)
        if isinstance(journal, AuthenticatedJournal):
            journal.start_from(target.state)
    await rebuild_from_journal(journal, target, report)
    return target


async def _fill_shared(
    layers: Sequence[Layer],
    location: JournalLocation,
    directory: Path,
    snapshots: SnapshotFolder,
    key: SigningKey,
    report: OnProgress,
    cluster_id: ClusterId | None,
    chosen: Chosen,
    *,
    forced: bool,
) -> Restored:
    async with closing(await open_shared_journal(location)) as journal:
        tail, until = await journal.tail(), await read_filling(journal)
        if tail > 0 and tail >= until:
            raise JournalFailed(
                f"{location.shown} holds a log up to position {tail}, which others may be writing; "
                "choose another name in it to rebuild into, or rebuild from the journal",
                path=location.shown,
                position=tail,
            )
        # A dry run first, so that a shared journal is not filled with half a log.
        seen = Target()
        chosen = await rebuild_from_layers(layers, (key.public,), seen, report, cluster_id=cluster_id, chosen=chosen)
        names = ", ".join(layer.name for layer in layers)
        end = seen.state.marks.position
        if end < tail or (end < until and not forced):
            raise JournalFailed(
                f"an earlier rebuild has filled {location.shown} up to position {tail} of {until}, and {names} hold "
                f"the log only up to {end}; rebuild from the same layers as before"
                + ("" if end < tail else ", or discard the missing batches with --force"),
                path=location.shown,
                position=end + 1,
            )
        list_aside = await check_rebuilt(directory, seen.state, None, key, names, forced=forced)

        async def refuse_to_empty() -> Journal:
            raise JournalFailed(
                f"batches written to {location.shown} cannot be removed from here; empty it manually and rebuild again"
            )

        target = ResumedTarget(journal, refuse_to_empty, tail, lambda: announce_filling(journal, end), location.shown)
        await rebuild_from_layers(
            layers, (key.public,), target, report, cluster_id=cluster_id, chosen=chosen, base=seen.began_at
        )
        if end < until:
            # A forced rebuild ends earlier than the last one announced, and may have had nothing to append.
            await announce_filling(journal, end)
        snapshots.open()
        # The old ones may belong to an SQLite journal that this machine had before.
        aside = old_snapshots(snapshots, free_number(directory, snapshots))
        snapshots.replace_all(describe(target.state, target.answered), aside)
        return describe_restored(target, "", list_aside)


def undamaged_snapshots(snapshots: SnapshotFolder) -> Iterator[Snapshot]:
    """Yield the undamaged snapshots, oldest first."""
    for position in reversed(snapshots.positions()):
        with contextlib.suppress(SnapshotDamaged):
            yield snapshots.read(position)


async def complete_file(journal: Journal) -> None:
    """Make a new journal complete without its write-ahead log, which is not moved with it. Raises `JournalFailed`."""
    assert isinstance(journal, SqliteJournal), "only a journal in a file is made beside the old one"
    await journal.checkpoint()


async def empty_unfinished(target: JournalTarget, unfinished: Path) -> Journal:
    """Delete an unfinished journal and open an empty one in its place."""
    await target.journal.close()
    return open_unfinished(unfinished)


def open_unfinished(unfinished: Path) -> SqliteJournal:
    """Open an empty journal in its own directory, after deleting what an earlier attempt left there."""
    shutil.rmtree(unfinished, ignore_errors=True)
    unfinished.mkdir(parents=True, mode=0o700)
    return SqliteJournal(unfinished)


def describe_restored(target: Target, aside: str, list_aside: str = "") -> Restored:
    """The result of a rebuild, from the target it has filled."""
    marks = target.state.marks
    return Restored(
        position=marks.position,
        events=marks.sequence,
        state_digest=state_digest(target.state),
        aside=aside,
        list_aside=list_aside,
        doubts=tuple(str(doubt) for doubt in target.doubts),
    )


def with_end(report: OnProgress, end: Position) -> OnProgress:
    """Add the log's last position to the progress that is passed to `report`."""
    return lambda progress: report(msgspec.structs.replace(progress, end=end))


def throttled[**P](say: Callable[P, object], monotonic_ms: Callable[[], int]) -> Callable[P, None]:
    """Make a callback that calls `say` at most once per second."""
    said_ms = monotonic_ms()

    def say_if_due(*arguments: P.args, **named: P.kwargs) -> None:
        nonlocal said_ms
        if monotonic_ms() - said_ms >= PROGRESS_MS:
            said_ms = monotonic_ms()
            say(*arguments, **named)

    return say_if_due


def throttled_progress(say: Callable[[str], None], monotonic_ms: Callable[[], int]) -> OnProgress:
    """Make a progress callback that passes a line to `say` at most once per second."""
    return throttled(lambda progress: say(str(progress)), monotonic_ms)
