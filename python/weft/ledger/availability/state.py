"""The availability state: one immutable snapshot, always replaced as a whole, and notification of changes.

The followers, waiting writes, status, health and readiness read only this snapshot, so they always agree. Results of
checks are passed in, `ledger.core.layer_failover` decides what they mean, and the new snapshot is published.
"""

import asyncio
import math
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from weft.ledger.availability.layer import LayerHealth
from weft.ledger.core.layer_failover import ACTIVE, begin, observe, reconcile
from weft.model.availability import FALLBACKS, LayerStanding, Role, Thresholds, Watched
from weft.model.errors import LayerUnknown
from weft.model.ids import Position
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log, Metrics

SHIPPED_AHEAD_BATCHES_MAX: Final = 2
"""Batches committed and not yet available: one being shipped and one waiting. More would make batches smaller and waits
longer."""

PUT_S_MAX: Final = 150.0
"""For storing blobs, with all retries of the slowest layer. After that the layer hangs."""


_IN_ORDER = (LayerStanding.HEALTHY, LayerStanding.WARNING)
"""The states before a failover. From every other state a single failed check is enough, without a warning first."""


class LayerView(msgspec.Struct, frozen=True, kw_only=True):
    """A layer at its last check. `health` is None before the first one; `trouble` says why the layer is down."""

    role: Role
    name: str
    health: LayerHealth | None = None
    trouble: str = ""


class Routing(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of the availability state. It holds `in_primary <= available`, and `available <= committed` for a
    writer."""

    watched: Watched
    layers: Mapping[Role, LayerView]
    committed: Position = Position(0)
    available: Position = Position(0)
    """The highest cursor."""
    in_primary: Position = Position(0)
    """The primary's cursor."""
    has_cursors: bool = False
    """Whether the cursors include what earlier writers have shipped."""
    lag_max: float = math.inf
    """How far a fallback may be ahead of the primary. It shrinks while the primary catches up."""
    is_cursor_stuck: bool = False
    fork: str = ""
    """Why no write is accepted any more: another coordinator has continued the log."""
    posted: int = 0
    """Posted blobs that only a fallback has."""
    posted_stuck: int = 0
    since_ms: int
    last_fallback_at_ms: int | None = None
    failover_count: int = 0
    reconciliation_count: int = 0

    @property
    def standing(self) -> LayerStanding:
        """The state by name."""
        return self.watched.standing

    @property
    def active(self) -> Role | None:
        """The layer that takes writes."""
        return ACTIVE[self.watched.standing]

    @property
    def active_health(self) -> LayerHealth | None:
        """The result of that layer's last check."""
        return None if self.active is None else self.layers[self.active].health

    @property
    def is_on_fallback(self) -> bool:
        """Whether writes go to a fallback."""
        return self.active in FALLBACKS

    @property
    def fallback(self) -> Role | None:
        """The fallback that would take a write now."""
        if self.watched.secondary:
            return Role.SECONDARY
        return Role.EMERGENCY if self.watched.emergency else None

    @property
    def lead(self) -> Role | None:
        """The layer that takes new batches: the active one, but a fallback while the primary catches up."""
        is_catching_up = self.active is Role.PRIMARY and self.lag > 0
        return (self.fallback or Role.PRIMARY) if is_catching_up else self.active

    @property
    def lag(self) -> int:
        """The number of batches that only fallbacks have."""
        return self.available - self.in_primary

    @property
    def unshipped(self) -> int:
        """The number of committed batches that no layer has."""
        return max(0, self.committed - self.available)

    @property
    def pending(self) -> int:
        """The number of batches and posted blobs that only fallbacks have."""
        return self.lag + self.posted

    @property
    def stuck(self) -> int:
        """The number of those whose retries are used up."""
        return self.is_cursor_stuck + self.posted_stuck

    @property
    def unconfirmed(self) -> int:
        """The number of blobs that the primary is not known to have."""
        return self.pending + self.unshipped

    @property
    def has_backlog(self) -> bool:
        """Whether more batches wait for a layer than new writes leave behind; writes wait until they are there."""
        return self.unshipped > SHIPPED_AHEAD_BATCHES_MAX

    def is_healthy(self, role: Role) -> bool:
        """Whether a layer is configured and passed its last check."""
        return bool(getattr(self.watched, role.value))


class AvailabilityState:
    """Holds the current snapshot, `now`, and publishes new ones."""

    def __init__(
        self,
        names: Mapping[Role, str],
        thresholds: Thresholds,
        clock: Clock,
        log: Log,
        metrics: Metrics,
        *,
        has_pending: bool,
    ) -> None:
        self._thresholds = thresholds
        self._clock = clock
        self._log = log
        self._waiting: dict[asyncio.Future[None], Callable[[Routing], bool]] = {}
        watched = begin(
            secondary=False if Role.SECONDARY in names else None,
            emergency=False if Role.EMERGENCY in names else None,
            has_pending=has_pending,
        )
        self.now = Routing(
            watched=watched,
            layers={role: LayerView(role=role, name=name) for role, name in names.items()},
            since_ms=clock.now_ms(),
            failover_count=int(watched.standing is not LayerStanding.HEALTHY),
        )
        self._checks = metrics.counter(
            "weft_layer_checks_total",
            "Health checks of data availability layers, by role and result.",
            ("role", "health"),
        )
        self._failovers = metrics.counter("weft_failovers_total", "Failovers from the primary layer.")
        metrics.gauge("weft_pending_blobs", "Blobs not confirmed in the primary layer.", lambda: self.now.unconfirmed)
        metrics.gauge("weft_stuck_blobs", "Pending blobs that have exhausted their retries.", lambda: self.now.stuck)

    def observe(self, role: Role, health: LayerHealth, trouble: str = "") -> None:
        """Record the result of a layer's check."""
        self._checks.add(1, role.value, health.value)
        before = self.now
        watched = observe(before.watched, role, health is not LayerHealth.UNAVAILABLE, self._thresholds)
        seen = replace(before.layers[role], health=health, trouble=trouble)
        self._publish(replace(before, watched=watched, layers={**before.layers, role: seen}))

    def update(self, **fields: Any) -> None:
        """Publish a snapshot with other positions or counts."""
        self._publish(replace(self.now, **fields))

    def reconcile(self) -> None:
        """End an outage, if the primary is back and nothing is pending."""
        before = self.now
        if before.pending == 0 and (watched := reconcile(before.watched)) is not before.watched:
            self.update(watched=watched, reconciliation_count=before.reconciliation_count + 1)
            self._log.info("reconciled", position=before.in_primary)

    async def until(
        self, holds: Callable[[Routing], bool], within_s: float = math.inf, *others: "asyncio.Future[Any]"
    ) -> bool:
        """Wait until a condition holds, the time is over, or another future is done. Returns whether it holds."""
        if holds(self.now):
            return True
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + within_s
        while not holds(self.now) and (left_s := ends_s - loop.time()) > 0 and not any(one.done() for one in others):
            future: asyncio.Future[None] = loop.create_future()
            self._waiting[future] = holds
            try:
                timeout_s = None if left_s == math.inf else left_s
                if not (await asyncio.wait({future, *others}, timeout=timeout_s, return_when="FIRST_COMPLETED"))[0]:
                    break
            finally:
                del self._waiting[future]
        return holds(self.now)

    async def during[T](
        self, holds: Callable[[Routing], bool], puts: Coroutine[Any, Any, T], within_s: float = PUT_S_MAX
    ) -> T:
        """Run puts as long as a condition holds and there is time. Raises `LayerUnknown` if they were cancelled."""
        task = asyncio.ensure_future(puts)
        try:
            await self.until(lambda now: not holds(now), within_s, task)
        finally:
            task.cancel()
            # Takes the error of a put whose caller was cancelled.
            await asyncio.gather(task, return_exceptions=True)
        if task.cancelled():
            raise LayerUnknown("the layer had not responded when the put was cancelled")
        return task.result()

    def _publish(self, after: Routing) -> None:
        if after.standing is not self.now.standing:
            after = self._note_move(self.now, after)
        self.now = after
        for future, holds in self._waiting.items():
            if not future.done() and holds(after):
                future.set_result(None)

    def _note_move(self, before: Routing, after: Routing) -> Routing:
        now_ms = self._clock.now_ms()
        self._log.warning(
            "availability changed",
            before=before.standing.value,
            after=after.standing.value,
            layer=after.active,
            pending=after.unconfirmed,
        )
        after = replace(after, since_ms=now_ms)
        if after.is_on_fallback and not before.is_on_fallback:
            after = replace(after, last_fallback_at_ms=now_ms)
        if before.standing in _IN_ORDER and after.standing not in _IN_ORDER:
            self._failovers.add()
            after = replace(after, failover_count=after.failover_count + 1)
        return after
