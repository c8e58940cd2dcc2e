"""Creates and connects all parts of availability, and answers questions about them.

Without a configured layer none of this exists, and a write waits only for the journal. `begin` is called after the log
was read and before requests are served, `stop` after the writer has written its last batch.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from functools import partial
from pathlib import Path
from typing import Final

import msgspec

from weft.ledger.availability.acknowledged_log import check_journal
from weft.ledger.availability.anchor import Anchor
from weft.ledger.availability.blob_parts import all_splits
from weft.ledger.availability.branch_watch import BranchWatch
from weft.ledger.availability.catalogue import Catalogue
from weft.ledger.availability.circuit_breaker import CircuitBreaker
from weft.ledger.availability.consistency import Consistency, Expected, compare
from weft.ledger.availability.cursors import SYNCED_BATCHES, Cursors
from weft.ledger.availability.follower import Follower
from weft.ledger.availability.fork_guard import ForkGuard
from weft.ledger.availability.health_checks import Monitor
from weft.ledger.availability.layer import Commitment, Layer, commit_to, ordered
from weft.ledger.availability.notes import Notes
from weft.ledger.availability.posted_blobs import PostedBlobs, Report, has_listed_blobs
from weft.ledger.availability.primary_repair import Held, Lacking, mend_primary
from weft.ledger.availability.shipping import AVAILABLE_MS_MAX, Shipping
from weft.ledger.availability.shipping_checkpoint import CHECKPOINT_MS, ShippingCheckpoint
from weft.ledger.availability.snapshots import LayerSnapshots
from weft.ledger.availability.state import AvailabilityState
from weft.ledger.availability.watched_layer import PUT_AGAIN_MS, WatchedLayer
from weft.ledger.journal import Journal, SharedJournal
from weft.ledger.journal.envelope import NO_CLUSTER
from weft.model.availability import AvailabilityPolicy, LayerStanding, PendingBlob, Role
from weft.model.constants import DRAIN_MS_MAX
from weft.model.errors import (
    Failed,
    JournalFailed,
    LayerFailed,
    NoSnapshots,
    PendingFailed,
    PrimaryUnhealthy,
    ReconciliationFailed,
)
from weft.model.ids import ClusterId, Position
from weft.model.signing_keys import SigningKey
from weft.runtime.interfaces import Clock
from weft.runtime.restarting import Work, keep_running
from weft.runtime.telemetry import Log, Metrics

CONSISTENCY_BATCHES_MAX: Final = 256
"""Batches at the end of the primary's log that one consistency report looks up there."""
CONSISTENCY_BLOBS_MAX: Final = 1_000
"""Pending blobs in one report, and as many batches and as many posted blobs that were pending once."""
_ANCHOR_AGAIN_S: Final = 2.0
_POSTED_FIRST: Final = 10**12
"""Added to the sequence numbers of posted blobs, so that they follow the batches, whose numbers are their positions."""


class LogAvailability:
    """The availability of one coordinator's log. `layers` must contain a primary."""

    def __init__(
        self,
        layers: Mapping[Role, Layer],
        directory: Path | None,
        journal: Journal,
        key: SigningKey,
        policy: AvailabilityPolicy,
        clock: Clock,
        log: Log,
        metrics: Metrics,
        *,
        shared: SharedJournal | None = None,
        available_ms_max: int = AVAILABLE_MS_MAX,
        guards_forks: bool = True,
    ) -> None:
        """`shared` is the journal again, if other coordinators use it too.

        Without `guards_forks`, a rival batch in the primary stops no write: a chain's log cannot fork.
        """
        assert Role.PRIMARY in layers, "a fallback needs a primary"
        self._key, self._journal, self._log, self._cluster_id = key, journal, log, NO_CLUSTER
        self.primary_changed = False
        """Whether the primary is another layer than the one to which this disk last shipped the log."""
        self.notes = Notes(directory)
        self._anchor = Anchor(self.notes, key)
        self.cursors = cursors = Cursors(self.notes)
        self.layers = {
            role: WatchedLayer(layer if role is Role.PRIMARY else CircuitBreaker(layer), role, log)
            for role, layer in layers.items()
        }
        self._primary = self.layers[Role.PRIMARY]
        has_pending = cursors.available > cursors.primary or has_listed_blobs(self.notes)
        names = {role: layer.name for role, layer in layers.items()}
        self.state = state = AvailabilityState(names, policy.thresholds, clock, log, metrics, has_pending=has_pending)
        self.monitor = Monitor(self.layers, state, policy.thresholds, policy.interval_ms, log)
        self.shipping = Shipping(
            journal,
            key,
            self.layers.values(),
            cursors,
            state,
            policy.acknowledgement,
            metrics,
            available_ms_max,
            self._anchor,
        )
        chain = ordered(self._primary) if guards_forks else None
        self._guard = None if chain is None else ForkGuard(chain, journal, self.shipping, state, key, log)
        guards, check_soon = {Role.PRIMARY: self._guard}, self.monitor.check_soon
        self.followers = {
            role: Follower(layer, self.shipping, cursors, state, policy.reconcile, check_soon, log, guards.get(role))
            for role, layer in self.layers.items()
        }
        self.posted = PostedBlobs(self.layers, self.notes, state, self.monitor, policy.reconcile, clock, log, metrics)
        checked = None if self._guard is None else self._guard.until_checked
        self.snapshots = LayerSnapshots(
            self._primary, self.posted.post, self.notes, journal, self.shipping.wrap, clock, checked
        )
        self.branches = BranchWatch(layers, journal, key, self.notes, state, log)
        self._checkpoint = None if shared is None else ShippingCheckpoint(shared, self._primary.identity, log)
        metrics.gauges(
            "weft_layer_requests",
            "Requests to data availability layers, by role and kind.",
            ("role", "kind"),
            self._counted,
        )
        self._task: asyncio.Task[None] | None = None

    async def check(self) -> None:
        """Check that the journal continues what was shipped, before anything is written. Raises `JournalDamaged`."""
        await check_journal(self.notes, self.cursors, await self._journal.tail(), self._key)

    async def begin(self, position: Position, cluster_id: ClusterId) -> "asyncio.Task[None]":
        """Check every layer once, then start the followers. The returned task ends only when it fails."""
        self._cluster_id = cluster_id
        self.primary_changed = await self.cursors.begin(cluster_id, self._journal, self._key, self.layers, self._log)
        if self.shipping.inherited == 0:
            self.shipping.resume(position)
        self.shipping.publish(Role.PRIMARY, 0)
        await self.posted.count()
        await self.monitor.check_all()
        self._task = asyncio.create_task(self._run(), name="availability")
        return self._task

    async def stop(self) -> None:
        """Ship what is possible within the time limit, then close the layers and the notes."""
        if self._task is not None:
            if not self._task.done():
                if not await self.state.until(lambda now: now.unshipped == 0 or bool(now.fork), DRAIN_MS_MAX / 2_000):
                    now = self.state.now
                    self._log.warning(
                        "stopping before some batches reached a layer", first=now.available + 1, last=now.committed
                    )
                await self.cursors.store(self._log, synced=True)
                await self._write_checkpoint()
            self._task.cancel()
            await asyncio.wait({self._task})
        for layer in self.layers.values():
            await layer.close()
        await self.notes.close()

    async def keep_anchored(self, store_snapshot: Callable[[], Awaitable[Position]]) -> None:
        """Store the state under the log's key after each rotation, until cancelled."""
        while True:
            await self.state.until(lambda _: self._anchor.is_missing and not self.shipping.is_paused)
            try:
                await self._anchor.record(self._key.public, await self._store_anchor(store_snapshot))
            except Failed as error:
                self._log.limited_warning("writes wait for a snapshot under the new secret", reason=error.message)
                await asyncio.sleep(_ANCHOR_AGAIN_S)
            self.state.update()

    async def _store_anchor(self, store_snapshot: Callable[[], Awaitable[Position]]) -> Position:
        try:
            return await store_snapshot()
        except NoSnapshots:
            # A journal in memory is never trimmed, so its batches serve instead.
            position = await self._journal.tail()
            async for sealed in self.shipping.between(0, position):
                for blob in self.shipping.wrap(sealed):
                    await self.posted.post(blob)
            return position

    async def pending(self, after: int, count_max: int, is_stuck: bool | None = None) -> list[PendingBlob]:
        """What only fallbacks have, after a sequence number: the batches between the cursors, then posted blobs."""
        now, follower, found = self.state.now, self.followers[Role.PRIMARY], list[PendingBlob]()
        # Only the first pending batch can be stuck.
        stuck = now.in_primary + now.is_cursor_stuck
        first = max(after, stuck if is_stuck is False else now.in_primary)
        async for sealed in self.shipping.between(first, min(first + count_max, stuck if is_stuck else now.available)):
            position, blobs = sealed.batch.position, self.shipping.wrap(sealed)
            is_next = position == now.in_primary + 1
            found.append(
                PendingBlob(
                    commitment=commit_to(blobs[0]),
                    source=self.cursors.source(position),
                    sequence=position,
                    stored_at_ms=sealed.batch.at_ms,
                    size_bytes=sum(map(len, blobs)),
                    position=position,
                    retry_count=follower.failure_count * is_next,
                    last_error=follower.last_error if is_next else None,
                    is_stuck=position <= stuck,
                )
            )
        posted = await self.posted.pending(after - _POSTED_FIRST, count_max - len(found), is_stuck)
        return found + [msgspec.structs.replace(blob, sequence=blob.sequence + _POSTED_FIRST) for blob in posted]

    async def reconcile(self) -> Report:
        """Copy everything that is pending to the primary now, including what is stuck.

        Raises `PrimaryUnhealthy` while the primary is down, and `ReconciliationFailed` if nothing could be tried.
        """
        before, follower = self.state.now, self.followers[Role.PRIMARY]
        if before.standing not in (LayerStanding.HEALTHY, LayerStanding.RECOVERING):
            raise PrimaryUnhealthy(
                f"nothing can be reconciled while the primary layer is down ({before.standing.value}); it is checked "
                "again automatically",
                standing=before.standing.value,
            )
        await follower.catch_up()
        now = self.state.now
        copied, failed = now.in_primary - before.in_primary if before.lag else 0, int(now.lag > 0)
        errors = [
            f"the batch at position {now.in_primary + 1}: {follower.last_error or 'the primary is down'}"
        ] * failed
        report = Report(processed=copied + failed, reconciled=copied, failed=failed, errors=errors)
        try:
            await self.posted.copy_all(report, with_stuck=True)
        except PendingFailed as error:
            if not report.processed:
                raise ReconciliationFailed(
                    f"reconciliation stopped before the first blob: {error.message}", report=msgspec.to_builtins(report)
                ) from error
            report.errors.append(error.message)
        self.state.reconcile()
        return report

    async def mend(self, until: Position) -> Lacking:
        """Store again the batches up to a position that the primary has lost. Returns them. Raises `LayerFailed`."""
        after = Position((await self._journal.oldest() or until + 1) - 1)
        return await mend_primary(self._primary, self._held(), after, min(until, self.cursors.primary), self.posted.get)

    async def compare(self) -> Consistency:
        """The consistency report: what is or was pending in its fallback, the newest batches, and other branches."""
        cursor, oldest = self.cursors.primary, await self._journal.oldest() or self.cursors.primary + 1
        oldest = max(oldest, self._anchor.position + 1)
        expected = [
            Expected([blob.source], [[Commitment(blob.commitment)]], blob)
            for blob in await self.pending(0, CONSISTENCY_BLOBS_MAX)
        ]
        expected += [
            Expected([Role.PRIMARY, source], [[commitment]])
            for commitment, source in await self.posted.settled(CONSISTENCY_BLOBS_MAX)
        ]
        ranges = [(Role.PRIMARY, max(cursor - CONSISTENCY_BATCHES_MAX, oldest - 1), cursor)]
        left = CONSISTENCY_BLOBS_MAX
        for stretch in reversed(self.cursors.stretches):
            last = min(stretch.last, cursor)
            after = min(last, max(stretch.first - 1, last - left, oldest - 1))
            ranges, left = [*ranges, (stretch.role, after, last)], left - (last - after)
        batches: dict[Position, Expected] = {}
        for role, after, last in ranges:
            async for sealed in self.shipping.between(after, last):
                splits = all_splits(self._key, sealed, self.shipping.blob_bytes_max)
                roles = [*dict.fromkeys((Role.PRIMARY, role))]
                batches[sealed.batch.position] = Expected(roles, [[*map(commit_to, split)] for split in splits])
        compared = await compare(self.layers, [*expected, *batches.values()])
        branches = tuple(f"the log has another {branch}; see: weft ledger branches" for branch in self.branches.found)
        fork = [self.state.now.fork] if self.state.now.fork else []
        return Consistency(compared.verified, (*compared.details, *branches, *fork))

    def _held(self) -> Held:
        return Held(Catalogue((self._key.public,), self._cluster_id), self.shipping)

    def _counted(self) -> dict[tuple[str, ...], float]:
        return {
            (role.value, kind): float(getattr(layer.counts, f"{kind}_count"))
            for role, layer in self.layers.items()
            for kind in ("post", "get", "error", "health_check", "retry")
        }

    @property
    def guard(self) -> ForkGuard | None:
        """What watches the primary for rival coordinators, if that layer has one order for all publishers."""
        return self._guard

    async def _run(self) -> None:
        works: dict[str, Work] = {f"follower {role.value}": follower.run for role, follower in self.followers.items()}
        works |= {f"monitor {role.value}": partial(self.monitor.watch, role) for role in self.layers}
        works |= {
            "posted blobs": self.posted.run,
            "cursors": self._find_cursors,
            "outages": self._end_outages,
            "checkpoints": self._write_checkpoints,
            "branches": partial(self.branches.run, self._cluster_id),
        }
        if self._guard is not None:
            works["forks"] = self._guard.watch
        async with asyncio.TaskGroup() as group:
            for name, work in works.items():
                group.create_task(keep_running(name, work, self._log.error), name=name)
        raise Failed("the availability service stopped unexpectedly")

    async def _find_cursors(self) -> None:
        """Each time this coordinator becomes the writer, find out how far others have shipped the log."""
        while True:
            await self.state.until(lambda now: not now.has_cursors)
            try:
                await self._skip_shipped(self.shipping.inherited)
            except JournalFailed as error:
                self._log.warning("the journal could not be read", code=error.code, reason=error.message)
                await asyncio.sleep(PUT_AGAIN_MS / 1_000)
                continue
            self.shipping.publish(Role.PRIMARY, 0)
            self.state.update(has_cursors=True)

    async def _skip_shipped(self, until: Position) -> None:
        """Move the primary's cursor by the checkpoint, and if much is left, by reading the primary once.

        The follower looks up the rest one by one, so a read that fails only costs time.
        """
        if self._checkpoint is not None:
            self.cursors.primary = max(self.cursors.primary, min(await self._checkpoint.read(), until))
        if until - self.cursors.available <= SYNCED_BATCHES:
            return
        held = self._held()
        try:
            async with asyncio.timeout(self.shipping.available_ms_max / 1_000):
                await held.read(self._primary)
        except (TimeoutError, LayerFailed) as error:
            self._log.warning("the primary could not be read completely", reason=str(error))
        async with aclosing(held.missing(self.cursors.primary, until)) as missing:
            first = await anext(missing, None)
        last = until if first is None else first.batch.position - 1
        # The last batches in the layer may have lost to a rival, so the guard must see them.
        self.cursors.primary = Position(max(self.cursors.primary, last - SYNCED_BATCHES) if self._guard else last)

    async def _end_outages(self) -> None:
        while True:
            await self.state.until(lambda now: now.standing is LayerStanding.RECOVERING and now.pending == 0)
            self.state.reconcile()

    async def _write_checkpoints(self) -> None:
        while self._checkpoint is not None:
            await asyncio.sleep(CHECKPOINT_MS / 1_000)
            await self._write_checkpoint()

    async def _write_checkpoint(self) -> None:
        if self._checkpoint is not None and self.state.now.has_cursors and not self.shipping.is_paused:
            await self._checkpoint.write(self.cursors.primary)
