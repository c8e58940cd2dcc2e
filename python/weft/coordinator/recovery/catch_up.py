"""Completes a journal from the layers at the start, when they hold later batches of its own log.

A journal may be a restored backup, or a standby that was promoted too early. What was acknowledged since is in the
layers. A coordinator that continued without it would write other batches at the same positions, and the log would have
two branches. So every start first compares the journal with the layers, and appends what is missing.

What if the layers have pruned the batches that follow the journal's last one? Then the log is restored from a snapshot
in the layers, and the old journal is kept aside. What if there are two branches already? The coordinator goes on with
its own, and names both, until an operator decides (`weft ledger choose`). If the journal could be continued by either,
the coordinator stops and names them.

What if a layer cannot be read? An outage must not stop a coordinator that has its log. The layer is read as soon as it
answers (`weft.ledger.availability.branch_watch`), and a branch that it holds is then named.
"""

from collections.abc import Sequence

from weft.config import CoordinatorSettings
from weft.coordinator.recovery.rebuild import throttled
from weft.ledger.availability.catalogue import Looked, format_search
from weft.ledger.availability.layer import Cursor, Layer
from weft.ledger.availability.log_comparison import Branch, LogComparison, later_branch, read_cursor, write_cursors
from weft.ledger.availability.notes import Notes
from weft.ledger.journal import Journal, open_journal
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.model.errors import JournalDamaged, LayerFailed, LogForked, SnapshotDamaged
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import PublicKey
from weft.runtime.closing import closing
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log


class PrunedBetween(Exception):  # noqa: N818 - it says what was found, and only the start catches it.
    """The layers hold the log beyond this journal, but not the batches that follow it: restore from a snapshot."""


async def catch_up(
    journal: Journal,
    settings: CoordinatorSettings,
    layers: Sequence[Layer],
    snapshots: SnapshotFolder,
    publisher: PublicKey,
    clock: Clock,
    log: Log,
) -> None:
    """Append to a journal what the layers hold of its log beyond its end.

    Raises `LogForked` if two branches continue it, `PrunedBetween`, and `JournalDamaged` if batches are missing in
    between that no layer holds.
    """
    cluster_id = await _find_cluster(journal, snapshots)
    if cluster_id is None:
        return
    comparison = LogComparison(journal, publisher, cluster_id)
    async with closing(Notes(settings.data_dir)) as notes:
        read = await _read_layers(comparison, notes, layers, clock, log)
        if not read:
            return
        tail = await journal.tail()
        branches = await comparison.branches()
        following = _choose(tail, branches)
        if following is not None:
            await _append(journal, comparison, following, tail, log)
            branches = await comparison.branches()
        if await comparison.newest_snapshot() is not None:
            raise PrunedBetween
        _check_gap(await journal.tail(), branches, [layer.name for layer, _ in read])
        if not branches:
            await write_cursors(notes, journal, read)
        for branch in branches:
            if await _gives_up(branch, journal):
                raise LogForked(
                    f"this journal has a branch that an operator abandoned in favour of {branch}. Continue the chosen "
                    f"one, and archive this journal: weft ledger choose {branch.branch_id}",
                    position=branch.first,
                )
            log.warning(
                "the layers hold another branch of this log; list both with: weft ledger branches", branch=str(branch)
            )


async def find_cluster(settings: CoordinatorSettings, snapshots: SnapshotFolder) -> ClusterId | None:
    """The cluster whose log the configured journal has; None if it is empty."""
    async with closing(await open_journal(settings.journal, settings.data_dir)) as journal:
        return await _find_cluster(journal, snapshots)


async def _find_cluster(journal: Journal, snapshots: SnapshotFolder) -> ClusterId | None:
    """The cluster that this log belongs to. The last batch names it, or a snapshot if the journal has no batch."""
    tail = await journal.tail()
    if tail > 0 and await journal.oldest() > 0:
        (last,) = await journal.read(Position(tail - 1), 1)
        return last.batch.cluster_id
    for position in snapshots.positions():
        try:
            return snapshots.read(position).ledger.cluster_id
        except SnapshotDamaged:
            continue
    return None


async def _read_layers(
    comparison: LogComparison, notes: Notes, layers: Sequence[Layer], clock: Clock, log: Log
) -> list[tuple[Layer, Cursor]]:
    """Read every layer that answers; returns how far."""
    read: list[tuple[Layer, Cursor]] = []
    looked: Looked = throttled(
        lambda name, *far: log.info("comparing the journal with a layer", layer=name, progress=format_search(*far)),
        clock.monotonic_ms,
    )
    for layer in layers:
        try:
            read.append((layer, await comparison.read(layer, await read_cursor(notes, comparison, layer), looked)))
        except LayerFailed as error:
            log.warning(
                "a layer cannot be read, and may hold a later part of this log; it will be compared when it responds",
                layer=layer.name,
                reason=error.message,
            )
    return read


def _choose(tail: Position, branches: Sequence[Branch]) -> Branch | None:
    """The branch that continues the journal, if any. Raises `LogForked` if there are several and none is later."""
    chosen: Branch | None = None
    for branch in branches:
        if branch.first != tail + 1 or not branch.is_connected:
            continue
        if chosen is None:
            chosen = branch
            continue
        later = later_branch(chosen, branch)
        if later is None:
            raise LogForked(
                f"the journal ends at position {tail}, and two branches of its log continue it: {chosen}; {branch}. "
                f"Choose one; the other is archived: weft ledger choose {chosen.branch_id}",
                position=tail + 1,
                branches=[chosen.branch_id, branch.branch_id],
            )
        chosen = later
    return chosen


async def _append(journal: Journal, comparison: LogComparison, branch: Branch, tail: Position, log: Log) -> None:
    for held in branch.batches:
        await journal.append(await comparison.fetch(held), Position(held.position - 1))
    log.warning(
        "the journal was behind the layers, as after restoring a backup; it was caught up from them",
        ended_at=tail,
        position=branch.last,
        branch=branch.branch_id,
    )


async def _gives_up(branch: Branch, journal: Journal) -> bool:
    """Whether an operator gave up the journal's batches in favour of a branch."""
    if not branch.abandoned or not branch.is_connected or branch.first > await journal.tail():
        return False
    (own,) = await journal.read(Position(branch.first - 1), 1)
    return own.digest in branch.abandoned


def _check_gap(tail: Position, branches: Sequence[Branch], names: Sequence[str]) -> None:
    """Refuse a journal that ends before the layers' log and cannot be completed from it."""
    beyond = [branch for branch in branches if branch.last > tail and not branch.is_connected]
    if beyond:
        first = beyond[0].first
        raise JournalDamaged(
            f"the journal ends at position {tail}, and {', '.join(names)} hold its log from {first} to "
            f"{beyond[0].last}; none of these layers has the gap. Restore a newer backup, or configure the layer that "
            "has it",
            position=tail + 1,
        )
