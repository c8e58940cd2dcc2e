"""Restores the log from the layers at the start, if the journal is empty, damaged, or ends before the layers' log.

`weft.coordinator.recovery.catch_up` completes a journal that ends too early. The rest of this page is about a journal
that is empty.

When a machine loses its disk, its supervisor starts it again with an empty journal. A new log would then stand beside
the old one in the layers. So a coordinator without a log first reads through its layers, restores the log that it
finds, and begins a new one only if there is none.

What if a layer cannot be read? It may hold the log, or its newest part, so the coordinator waits for some seconds and
then stops with the reason. What if the layers hold several logs? It stops and lists them. In either case an operator
decides, with `weft ledger rebuild` or `weft ledger begin`.

What if the secret was on the lost disk as well? Then the cluster's own blobs look like those of another publisher, so
any blob of another publisher stops the start. If WEFT_SECRET is set, such blobs belong to other clusters. An operator
can name the lost secret's public key, and continue its log under the new secret.

Known weakness: a journal in a file belongs to one machine. If two machines are started one after the other with the
same secret and layers, both continue the same log, and only Celestia stops one of them. Stop the first one before
starting the second.
"""

import asyncio
from collections.abc import Sequence
from typing import Final

from weft.config import SECRET_FILE, CoordinatorSettings
from weft.config.used_journals import last_used_shared_journal
from weft.coordinator.recovery.catch_up import PrunedBetween, catch_up
from weft.coordinator.recovery.offline_commands import advise_lost_secret, choose_log
from weft.coordinator.recovery.rebuild import Restored, restore_from_layers, throttled, throttled_progress
from weft.coordinator.recovery.replaced_journal import finish_exchange_if_any
from weft.ledger.availability.catalogue import Survey, format_search, survey_layers
from weft.ledger.availability.layer import Layer
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.availability.log_assembly import OnProgress, Target, rebuild_from_layers
from weft.ledger.availability.log_comparison import LogComparison, format_differing
from weft.ledger.core.snapshot import describe
from weft.ledger.journal import MemoryJournal, SharedJournal, open_journal
from weft.ledger.journal.incomplete_mark import read_filling
from weft.ledger.journal.snapshot_store import SnapshotFolder
from weft.ledger.journal.sqlite import TAIL_NOTE, holds_nothing
from weft.ledger.journal.tail_note import read_tail
from weft.model.errors import JournalDamaged, JournalFailed, LayerFailed, LayerRefused, LogForked, Misconfigured
from weft.model.ids import Position
from weft.model.signing_keys import PublicKey, SigningKey
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log

LAYERS_AWAITED_MS_MAX: Final = 10_000
"""How long a coordinator without a log waits for layers that may have it. The same as for a shared journal's server."""

_TRY_AGAIN_S: Final = 0.5
_DECIDE: Final = "to start a new log anyway, run this once: weft ledger begin"
_SKIP: Final = "if the cluster is new, stop this process and skip the search with: weft ledger begin"


async def recover_log(
    settings: CoordinatorSettings,
    shared: SharedJournal | None,
    layers: Sequence[Layer],
    snapshots: SnapshotFolder | None,
    key: SigningKey,
    clock: Clock,
    log: Log,
) -> None:
    """Complete the log from the layers, or restore it if the journal is empty or damaged. Raises `JournalFailed`."""
    if shared is None and snapshots is not None:
        _refuse_forgotten_journal(settings)
        await asyncio.to_thread(finish_exchange_if_any, settings.data_dir, snapshots)
    lasting = [layer for layer in layers if not isinstance(layer, MemoryLayer)]
    if lasting and settings.is_secret_kept:
        log.warning(
            "the cluster's secret is only on this disk, and without it the log cannot be restored from the layers; "
            "back it up, or set WEFT_SECRET",
            path=str(settings.data_dir / SECRET_FILE),
        )
    if snapshots is None or not lasting:
        return
    if not await _is_missing(settings, shared):
        if shared is not None:
            await _fetch_snapshot(shared, lasting, snapshots, key, _log_progress(clock, log))
        await _complete(settings, shared, lasting, snapshots, key, clock, log)
        return
    names = ", ".join(layer.name for layer in lasting)
    log.info("the journal holds no log; searching the layers for this cluster's log", layers=names, otherwise=_DECIDE)
    survey = await _survey(lasting, key.public, clock, log)
    cluster_id = choose_log(survey.logs, None)
    if cluster_id is None:
        if key.is_rotated:
            raise JournalFailed(
                f"there is no local log, and {names} hold none under this rotated secret. If its rotation was "
                f"interrupted, first run `weft ledger rebuild --from layers` with the previous secret; {_DECIDE}",
                path=settings.journal.shown,
            )
        if settings.is_secret_kept and survey.foreign_count:
            raise JournalFailed(
                f"there is no local log, and {names} hold {survey.foreign_count} blobs signed with a different secret "
                "than the one in the data directory. If this machine lost its disk, set WEFT_SECRET to the cluster's "
                f"current secret and restart; {_DECIDE}. {advise_lost_secret(survey)}",
                path=settings.journal.shown,
            )
        return
    report = _log_progress(clock, log)
    try:
        restored = await restore_from_layers(
            lasting, settings.journal, settings.data_dir, snapshots, key, report, cluster_id=cluster_id
        )
    except LogForked as error:
        comparison = LogComparison(MemoryJournal(), key.public, cluster_id)
        for layer in lasting:
            await comparison.read(layer)
        branches = await comparison.branches()
        raise LogForked(
            "there is no local log, and the layers have several branches of this cluster's log: "
            f"{format_differing(branches)}. Choose one; the others are archived: weft ledger choose "
            f"{branches[0].branch_id}",
            **error.facts,
        ) from error
    except JournalDamaged as error:
        raise JournalDamaged(
            f"there is no local log, and this cluster's log in the layers is incomplete: {error.message}; {_DECIDE}",
            **error.facts,
        ) from error
    _tell(log, "the journal held no log; it was restored from the layers", restored)


def _refuse_forgotten_journal(settings: CoordinatorSettings) -> None:
    if not settings.is_journal_given and last_used_shared_journal(settings.data_dir):
        raise Misconfigured(
            "this coordinator last ran on PostgreSQL or NATS; set WEFT_JOURNAL as at its last start, or to "
            "`sqlite` for a separate cluster",
            variable="WEFT_JOURNAL",
        )


async def _fetch_snapshot(
    journal: SharedJournal, layers: Sequence[Layer], snapshots: SnapshotFolder, key: SigningKey, report: OnProgress
) -> None:
    """Get a snapshot from the layers if another coordinator has rebuilt the journal from one, as after a rotation."""
    before = await journal.oldest() - 1
    if before <= max(snapshots.positions(), default=0):
        return
    target, (first,) = Target(), await journal.read(Position(before), 1)
    cluster_id, tail = first.batch.cluster_id, await journal.tail()
    await rebuild_from_layers(layers, (key.public,), target, report, cluster_id=cluster_id, until=tail)
    snapshots.open()
    await asyncio.to_thread(lambda: snapshots.write(describe(target.state, target.answered)))


async def _complete(
    settings: CoordinatorSettings,
    shared: SharedJournal | None,
    layers: Sequence[Layer],
    snapshots: SnapshotFolder,
    key: SigningKey,
    clock: Clock,
    log: Log,
) -> None:
    """Append what the layers hold beyond the journal's end. A damaged or much older journal is restored from them."""
    reason, noted = "", None
    try:
        journal = shared or await open_journal(settings.journal, settings.data_dir)
        try:
            await catch_up(journal, settings, layers, snapshots, key.public, clock, log)
            return
        finally:
            if shared is None:
                await journal.close()
    except PrunedBetween:
        reason = "the layers have pruned the batches that follow the journal's last one"
        if shared is not None:
            raise JournalDamaged(
                f"{settings.journal.shown} ends before the log in the layers, and {reason}. Choose another name in it, "
                "and run: weft ledger rebuild --from layers",
                path=settings.journal.shown,
            ) from None
    except LogForked:
        raise
    except JournalDamaged as error:
        noted = read_tail(settings.data_dir / TAIL_NOTE)
        if shared is not None or noted is None:
            raise
        reason = error.message
        damage = error
    report = _log_progress(clock, log)
    try:
        restored = await restore_from_layers(
            layers, settings.journal, settings.data_dir, snapshots, key, report, acknowledged=noted
        )
    except (JournalFailed, LayerFailed) as error:
        if noted is None:
            raise
        raise JournalDamaged(
            f"{reason}. It cannot be restored from the layers automatically: {error.message}", **damage.facts
        ) from error
    _tell(log, f"the log was restored from the layers, and the old journal is kept: {reason}", restored)


def _log_progress(clock: Clock, log: Log) -> OnProgress:
    return throttled_progress(lambda line: log.info("restoring the log", progress=line), clock.monotonic_ms)


def _tell(log: Log, what: str, restored: Restored) -> None:
    log.warning(what, position=restored.position, events=restored.events, doubts=restored.doubts, aside=restored.aside)


async def _is_missing(settings: CoordinatorSettings, shared: SharedJournal | None) -> bool:
    """Whether the journal is empty, or holds only the beginning of a log from an interrupted rebuild."""
    if shared is None:
        return await asyncio.to_thread(holds_nothing, settings.data_dir)
    tail = await shared.tail()
    return tail == 0 or tail < await read_filling(shared)


async def _survey(layers: Sequence[Layer], publisher: PublicKey, clock: Clock, log: Log) -> Survey:
    """Search the layers for logs, and wait some seconds for a layer that does not answer."""
    until_ms = clock.monotonic_ms() + LAYERS_AWAITED_MS_MAX
    say = throttled(log.info, clock.monotonic_ms)

    def looked(name: str, count: int, heights_left: int) -> None:
        nonlocal until_ms
        until_ms = clock.monotonic_ms() + LAYERS_AWAITED_MS_MAX
        progress = format_search(count, heights_left)
        say("searching a layer for this cluster's log", layer=name, progress=progress, otherwise=_SKIP)

    async def pause_after(error: LayerFailed) -> None:
        if isinstance(error, LayerRefused) or clock.monotonic_ms() >= until_ms:
            raise JournalFailed(
                "there is no local log, and a layer that may hold this cluster's log cannot be read: "
                f"{error.message}. Restart when it is readable; {_DECIDE}"
            ) from error
        await asyncio.sleep(_TRY_AGAIN_S)

    return await survey_layers(layers, publisher, looked, pause_after)
