"""A follower copies the journal to one layer, in order: it puts the batch after its cursor, and moves the cursor on.

An outage is a cursor that stands still. A fallback's follower runs only while writes wait for it (`Routing.lead`), and
begins at the highest cursor. When the primary is back, its follower simply goes on; the storage API calls that
reconciliation. Until it has caught up, a fallback still takes new batches, one for every two that the primary takes,
so that it catches up however many writes arrive.

What if the answer to a put is lost, or the process ends before the cursor is stored? The batch is put again. Every
coordinator wraps it in the same bytes, and a layer stores equal blobs once. What if a put hangs? It is cancelled as
soon as another layer takes the writes. What if a batch fails again and again? The cursor stays before it, so the layer
never has a gap; it is shown as stuck, and retried with growing pauses.
"""

import math
from collections.abc import Callable
from typing import Final

from weft.ledger.availability.cursors import Cursors
from weft.ledger.availability.fork_guard import ForkGuard
from weft.ledger.availability.layer import commit_to, puts_at_once, read_blob
from weft.ledger.availability.layers.concurrent_fetches import gather_all
from weft.ledger.availability.shipping import Shipping
from weft.ledger.availability.state import SHIPPED_AHEAD_BATCHES_MAX, AvailabilityState, Routing
from weft.ledger.availability.watched_layer import PUT_AGAIN_MS, WatchedLayer, format_failure
from weft.model.availability import ReconcilePolicy, Role
from weft.model.batch import SealedBatch
from weft.model.errors import JournalFailed, LayerFailed
from weft.model.ids import Position
from weft.runtime.telemetry import Log


class Follower:
    """Keeps one layer up to date with the journal."""

    def __init__(
        self,
        layer: WatchedLayer,
        shipping: Shipping,
        cursors: Cursors,
        state: AvailabilityState,
        policy: ReconcilePolicy,
        check_soon: Callable[[Role], None],
        log: Log,
        guard: ForkGuard | None = None,
    ) -> None:
        """With a `guard`, the cursor moves only over batches that have passed its check."""
        self._guard = guard
        self._layer, self._shipping, self._cursors, self._state = layer, shipping, cursors, state
        self._policy, self._check_soon, self._log = policy, check_soon, log
        self._is_primary: Final = layer.role is Role.PRIMARY
        self._is_requested = False
        self.failure_count = 0
        """Failed attempts to put the batch after the cursor."""
        self.last_error: str | None = None

    async def run(self) -> None:
        """Follow the journal until cancelled."""
        while True:
            if not self._has_work(self._state.now):
                self._rest()
                await self._state.until(self._has_work)
            try:
                await self._step()
            except (LayerFailed, JournalFailed) as error:
                await self._pause_after(error)

    async def catch_up(self) -> None:
        """Have the primary take all pending batches now. Returns when it has them, or after its next failure."""
        failure_count, self._is_requested = self.failure_count, self._state.now.lag > 0
        self._state.update()
        await self._state.until(
            lambda now: (
                now.lag == 0 or now.active is not Role.PRIMARY or self.failure_count > failure_count or bool(now.fork)
            )
        )

    @property
    def is_copying(self) -> bool:
        """Whether the primary gets pending batches without a further request."""
        return self._policy.auto or self._is_requested

    def _is_wanted(self, now: Routing) -> bool:
        """Whether this layer should take batches now."""
        if now.fork:
            return False
        if not self._is_primary:
            return now.lead is self._layer.role
        is_awaited = now.lead is Role.PRIMARY and now.unshipped > 0
        return now.active is Role.PRIMARY and (self.is_copying or is_awaited)

    def _has_work(self, now: Routing) -> bool:
        if not (now.has_cursors and self._is_wanted(now)):
            return False
        return now.lag + now.unshipped > 0 if self._is_primary else now.unshipped > 0 and now.lag + 1 <= now.lag_max

    async def _step(self) -> None:
        """Put the next batch, or as many of a backlog as the layer takes at once, and move the cursor."""
        now = self._state.now
        is_behind = self._is_primary and now.lag > 0
        # Batches that writes wait for go one by one: if only the later of two arrived, the layers would have a gap.
        # More than that pile up only when writes do not wait, and one by one they might never catch up.
        overdue = now.unshipped if now.unshipped > SHIPPED_AHEAD_BATCHES_MAX else 0
        if self._is_primary:
            cursor, backlog = now.in_primary, now.lag or max(overdue, self._shipping.inherited - now.in_primary)
        else:
            cursor, backlog = now.available, int(min(overdue, now.lag_max - now.lag))
        count = max(1, min(backlog, max(puts_at_once(self._layer), self._policy.at_once)))
        if is_behind and now.lag_max == math.inf and self.failure_count == 0:
            self._state.update(lag_max=now.lag)
        batches = await self._shipping.read(cursor, count)
        # A generator, because `gather_all` may be cancelled before it starts, and would then await none of them.
        await self._state.during(self._is_wanted, gather_all(self._put(sealed, is_behind) for sealed in batches))
        if self._guard is not None:
            await self._state.during(self._is_wanted, self._guard.check(batches))
        self.failure_count, self.last_error = 0, None
        self._cursors.advance(self._layer.role, batches)
        if is_behind:
            self._state.update(lag_max=self._state.now.lag_max - len(batches) / 2, is_cursor_stuck=False)
        self._shipping.publish(self._layer.role, len(batches))
        if self._is_primary and self._state.now.lag == 0:
            self._rest()
        await self._cursors.store(self._log)

    async def _put(self, sealed: SealedBatch, is_pending: bool) -> None:
        for blob in self._shipping.wrap(sealed):
            if not await self._has(blob, sealed.batch.position):
                await self._layer.put(blob)
                if is_pending:
                    await read_blob(self._layer, commit_to(blob))

    async def _has(self, blob: bytes, position: Position) -> bool:
        """Whether the primary is known to have a blob from an earlier writer, which a chain would charge for again.

        A fallback is not asked, because it may return a blob that too few of its validators have.
        """
        if not self._is_primary or position > self._shipping.inherited:
            return False
        try:
            await read_blob(self._layer, commit_to(blob))
        except LayerFailed:
            return False
        return True

    async def _pause_after(self, error: LayerFailed | JournalFailed) -> None:
        role, now = self._layer.role, self._state.now
        if isinstance(error, JournalFailed):
            self._log.warning("a batch could not be shipped", code=error.code, reason=error.message)
        if not self._is_wanted(now):
            return
        self.failure_count, self.last_error = self.failure_count + 1, format_failure(error)
        self._shipping.last_error = self.last_error
        pause_ms = PUT_AGAIN_MS
        if not self._is_primary or now.lag:
            self._check_soon(role)
        if self._is_primary and now.lag:
            is_stuck = self.failure_count > self._policy.max_retries
            if is_stuck and not now.is_cursor_stuck:
                self._log.error("a pending batch is stuck", position=now.in_primary + 1, reason=error.message)
            # Writes must not wait for a primary that makes no progress.
            self._is_requested = False
            self._state.update(lag_max=math.inf, is_cursor_stuck=is_stuck)
            pause_ms = self._policy.pause_ms(self.failure_count)
        await self._state.until(lambda now: not self._is_wanted(now), min(pause_ms, PUT_AGAIN_MS) / 1_000)
        await self._state.until(
            lambda now: not self._is_wanted(now) or self._is_requested or (now.lead is role and now.unshipped > 0),
            max(0, pause_ms - PUT_AGAIN_MS) / 1_000,
        )

    def _rest(self) -> None:
        """Forget what belongs to one run of batches. Failures of a layer that was down do not count later."""
        self.failure_count, self._is_requested = 0, False
        now = self._state.now
        if self._is_primary and (now.lag_max != math.inf or now.is_cursor_stuck):
            self._state.update(lag_max=math.inf, is_cursor_stuck=False)
