"""The HTTP handlers for availability layers: posting and reading blobs, and the layers' state in the terms of each API.

Every answer about the layers' state is made from the latest `AvailabilityState` alone, so no two answers can disagree.
Only the routes that move blobs make a request to a layer.
"""

import binascii
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from msgspec import UNSET

from weft.api.cluster import HealthBody, RoleInCluster
from weft.api.fields import copy_fields
from weft.api.ledger import (
    BlobInfo,
    BlobPosted,
    ConsistencyReport,
    DaMetrics,
    DaRouting,
    FallbackStatus,
    LayerInfo,
    LedgerInfo,
    PendingInfo,
    PendingLine,
    PendingLines,
    ReadyBody,
    ReconcileReport,
    RoleName,
    StatusName,
    SystemInfo,
)
from weft.api.server import Call
from weft.coordinator.writer.writer import Writer
from weft.ledger.availability.layer import Commitment, LayerHealth
from weft.ledger.availability.service import LogAvailability
from weft.ledger.availability.state import Routing
from weft.ledger.availability.watched_layer import Counts
from weft.ledger.core.receipt import current_committee
from weft.model.availability import Acknowledgement, LayerStanding, PendingBlob, Role
from weft.model.errors import BadHex, BodyTooLarge, NoLayer, Unavailable
from weft.model.ids import Cause
from weft.runtime.interfaces import Clock

BLOBS_AT_ONCE_MAX: Final = 32
"""Concurrent posts of blobs. Each blob is in memory, 64 MiB in all."""
PENDING_PAGE_MAX: Final = 1_000
"""Pending blobs in one answer, the oldest first. The answer also has their total number."""

_COMMITMENT: Final = re.compile(r"[0-9a-fA-F]{64}")
_STATUS: Final[dict[LayerStanding, StatusName]] = {
    LayerStanding.HEALTHY: "primary_healthy",
    LayerStanding.WARNING: "primary_degraded",
    LayerStanding.DEGRADED: "fallback_secondary",
    LayerStanding.EMERGENCY: "fallback_emergency",
    LayerStanding.RECOVERING: "primary_degraded",
    LayerStanding.UNAVAILABLE: "unavailable",
}
_FOLLOWING: Final = {True: "healthy (following)", False: "degraded (following)"}
_HEALTH_WAIT_S: Final = 0.25
"""For a probe of the journal. Supervisors give a health check a second."""
_UNCONFIGURED: Final = "no data availability layer is configured; set USE_MOCK_DA=true, or DA_RPC_URL and DA_NAMESPACE"

Certify = Callable[[bytes, bytes, tuple[str, ...], Cause], Awaitable[int]]
"""Requests a receipt for a workload, a blob and the places where it is; returns the receipt's number."""


@dataclass
class AvailabilityHandlers:
    """Handles requests for availability layers."""

    _writer: Writer
    _availability: LogAvailability | None
    _clock: Clock
    _acknowledgement: Acknowledgement
    _version: str
    _sees_writer: Callable[[], bool | None]
    _certify: Certify
    find_trouble: Callable[[], str | None]
    refresh_trouble: Callable[[float], Awaitable[bool]]
    """`_sees_writer` says whether a follower sees signs of a living writer; None if this one does not follow."""

    def __post_init__(self) -> None:
        self._posting = 0

    async def post_blob(self, call: Call) -> BlobPosted:
        """POST /da/post."""
        availability = self._configured()
        bytes_max = availability.shipping.blob_bytes_max
        try:
            blob = binascii.unhexlify(call.body.data_hex)
        except ValueError as error:
            raise BadHex(f"data_hex is not an even number of hexadecimal digits: {error}", field="data_hex") from error
        if len(blob) > bytes_max:
            raise BodyTooLarge(
                f"the blob size limit is {bytes_max} bytes, and this one has {len(blob)}", limit_bytes=bytes_max
            )
        if availability.state.now.active is None:
            raise NoLayer("no data availability layer can accept a blob now, and this one was not stored; try again")
        if self._posting >= BLOBS_AT_ONCE_MAX:
            raise Unavailable(f"{self._posting} blobs are already being posted; try again", reason="busy")
        if call.body.receipt:
            current_committee(self._writer.state)
        self._posting += 1
        try:
            placed = await availability.posted.post(blob)
        finally:
            self._posting -= 1
        commitment, height = placed.receipt.commitment, placed.receipt.height
        if not call.body.receipt:
            return BlobPosted(commitment=commitment, height=height)
        digest = bytes.fromhex(commitment)
        number = await self._certify(digest, digest, (placed.role.value,), call.cause)
        return BlobPosted(commitment=commitment, height=height, receipt_number=number)

    async def show_blob(self, call: Call) -> BlobInfo:
        """GET /da/blob/{commitment}."""
        text = call.path["commitment"]
        if not _COMMITMENT.fullmatch(text):
            raise BadHex("a commitment must be 64 hexadecimal digits", field="commitment")
        commitment = Commitment(text.lower())
        blob = await self._configured().posted.get(commitment)
        return BlobInfo(commitment=commitment, size_bytes=len(blob), data_hex=blob.hex())

    async def show_da_metrics(self, _: Call) -> DaMetrics:
        """GET /da/metrics."""
        return self._active_metrics()

    async def show_da_routing(self, _: Call) -> DaRouting:
        """GET /da/routing."""
        now = self._now()
        return DaRouting(
            current_state=_format_role(now),
            primary_healthy=now is not None and now.is_healthy(Role.PRIMARY),
            secondary_healthy=now is not None and now.is_healthy(Role.SECONDARY),
            emergency_healthy=now is not None and now.is_healthy(Role.EMERGENCY),
            fallback_active=now is not None and now.is_on_fallback,
            pending_reconcile=0 if now is None else now.pending,
        )

    async def show_fallback_status(self, _: Call) -> FallbackStatus:
        """GET /fallback/status."""
        now = self._now()
        if now is None:
            return FallbackStatus(
                current_status="unavailable",
                fallback_active=False,
                fallback_reason=_UNCONFIGURED,
                pending_reconcile_count=0,
                last_fallback_at=None,
            )
        return FallbackStatus(
            current_status=_STATUS[now.standing],
            fallback_active=now.is_on_fallback,
            fallback_reason=_format_reason(now, brings=self._configured().followers[Role.PRIMARY].is_copying),
            pending_reconcile_count=now.pending,
            last_fallback_at=now.last_fallback_at_ms,
        )

    async def list_fallback_pending(self, _: Call) -> list[PendingInfo]:
        """GET /fallback/pending."""
        if self._availability is None:
            return []
        return [
            PendingInfo(
                blob_id=blob.commitment,
                source_da=blob.source.value,
                stored_at=blob.stored_at_ms,
                retry_count=blob.retry_count,
                last_error=blob.last_error,
            )
            for blob in sorted(
                await self._availability.pending(0, PENDING_PAGE_MAX), key=lambda blob: blob.stored_at_ms
            )
        ]

    async def reconcile(self, _: Call) -> ReconcileReport:
        """POST /fallback/reconcile."""
        availability, began_ms = self._configured(), self._clock.monotonic_ms()
        report = await availability.reconcile()
        return ReconcileReport(
            success=availability.state.now.pending == 0,
            blobs_processed=report.processed,
            blobs_reconciled=report.reconciled,
            blobs_failed=report.failed,
            duration_ms=self._clock.monotonic_ms() - began_ms,
            errors=report.errors,
        )

    async def compare_layers(self, _: Call) -> ConsistencyReport:
        """GET /fallback/consistency."""
        compared = await self._configured().compare()
        return ConsistencyReport(
            is_consistent=not compared.details,
            items_verified=compared.verified,
            inconsistencies_found=len(compared.details),
            details=list(compared.details),
            verified_at=self._clock.now_ms(),
        )

    async def show_health(self, _: Call) -> HealthBody:
        """GET /health."""
        await self.refresh_trouble(_HEALTH_WAIT_S)
        sees_writer, state = self._sees_writer(), self._writer.state
        role: RoleInCluster = "writer" if self._writer.is_writing else "stopping" if sees_writer is None else "follower"
        # A follower does not check the layers. Its state of them may be left over from a time when it was the writer.
        now = None if role == "follower" else self._now()
        ledger = state.ledger
        return HealthBody(
            status=self._format_health(now) if role != "follower" else _FOLLOWING[bool(sees_writer)],
            role=role,
            writer="" if ledger is None else ledger.address or ledger.writer,
            cluster_active=state.cluster is not None,
            version=self._version,
            position=state.marks.position,
            da_available=now is not None and now.active is not None,
            da_health=None if now is None else _format_layer_health(now),
            da_state=None if now is None else now.standing.value,
            metrics=DaMetrics() if now is None else self._active_metrics(),
            trouble=self.find_trouble() or UNSET,
        )

    async def show_ready(self, _: Call) -> ReadyBody:
        """GET /ready."""
        now = self._now()
        if not self._writer.is_writing:
            raise Unavailable("this coordinator does not accept writes", reason="stopping")
        self._writer.check_lease()
        if now is not None and (trouble := self._write_trouble(now)) is not None:
            raise Unavailable(trouble, reason="availability")
        return ReadyBody()

    async def show_system_info(self, _: Call) -> SystemInfo:
        """GET /system/info."""
        follows = self._sees_writer() is not None
        now = None if follows else self._now()
        unknown = "NotConfigured" if self._availability is None else "NotWatched"
        return SystemInfo(
            version=self._version,
            node_count=len(self._writer.state.nodes),
            da_status=unknown if now is None else _format_layer_health(now),
            routing_state=_format_role(now),
            fallback_active=now is not None and now.is_on_fallback,
            da_state=None if now is None else now.standing.value,
        )

    async def show_ledger(self, _: Call) -> LedgerInfo:
        """GET /ledger."""
        return self.describe_ledger()

    def describe_ledger(self) -> LedgerInfo:
        """How far the log is committed and available, and the state of the layers."""
        position, now = self._writer.state.marks.position, self._now()
        availability = self._availability
        return LedgerInfo(
            committed_position=position,
            available_position=position if now is None else now.available,
            acknowledgement="committed" if availability is None else self._acknowledgement.value,
            da_state=None if now is None else now.standing.value,
            since=None if now is None else now.since_ms,
            primary_failures=0 if now is None else now.watched.failures,
            unshipped=0 if now is None else now.unshipped,
            pending=0 if now is None else now.pending,
            stuck=0 if now is None else now.stuck,
            failover_count=0 if now is None else now.failover_count,
            reconciliation_count=0 if now is None else now.reconciliation_count,
            layers=[] if now is None else self._layers(now),
            trouble=None if now is None else self._write_trouble(now),
            branches=[] if availability is None else list(map(str, availability.branches.found)),
        )

    async def list_pending(self, call: Call) -> PendingLines:
        """GET /ledger/pending."""
        query, availability, now = call.query, self._availability, self._now()
        if availability is None or now is None:
            return PendingLines(pending=0, stuck=0, blobs=[])
        blobs = await availability.pending(query.after, query.limit, query.stuck)
        return PendingLines(pending=now.pending, stuck=now.stuck, blobs=[_pending_line(blob) for blob in blobs])

    def _write_trouble(self, now: Routing) -> str | None:
        """Why the next write would wait or be refused; None if it would be taken."""
        if now.fork:
            return now.fork
        if now.active_health is not LayerHealth.HEALTHY:
            return f"the active layer is not healthy ({now.standing.value})"
        if self._acknowledgement is Acknowledgement.AVAILABLE and now.has_backlog:
            return f"{now.unshipped} earlier batches are not in a layer yet, and writes wait until they are"
        return None

    def _now(self) -> Routing | None:
        return None if self._availability is None else self._availability.state.now

    def _configured(self) -> LogAvailability:
        if self._availability is None:
            raise NoLayer(_UNCONFIGURED)
        return self._availability

    def _format_health(self, now: Routing | None) -> str:
        if not self._writer.is_writing or (now is not None and (now.active is None or now.fork)) or self.find_trouble():
            return "unavailable"
        if now is None:
            return "healthy"
        is_well = now.standing is LayerStanding.HEALTHY and self._write_trouble(now) is None
        word = "healthy" if is_well else "degraded"
        return f"{word} (routing: {_format_role(now)})"

    def _active_metrics(self) -> DaMetrics:
        availability, now = self._availability, self._now()
        if availability is None or now is None or now.active is None:
            return DaMetrics()
        return _counts_body(availability.layers[now.active].counts)

    def _layers(self, now: Routing) -> list[LayerInfo]:
        assert self._availability is not None, "without layers there is no snapshot of them"
        return [
            LayerInfo(
                role=role.value,
                name=view.name,
                is_active=now.active is role,
                is_healthy=now.is_healthy(role),
                health=None if view.health is None else view.health.value,
                trouble=view.trouble or None,
                counts=_counts_body(self._availability.layers[role].counts),
            )
            for role, view in now.layers.items()
        ]


def _format_role(now: Routing | None) -> RoleName:
    return (Role.PRIMARY if now is None or now.active is None else now.active).value


def _format_layer_health(now: Routing) -> str:
    """The storage API shows health as the debug text of a Rust `Result`."""
    health = LayerHealth.UNAVAILABLE if now.active_health is None else now.active_health
    return f"Ok({health.value.capitalize()})"


def _format_reason(now: Routing, *, brings: bool) -> str | None:
    failures, standing = now.watched.failures, now.standing
    if standing is LayerStanding.HEALTHY:
        return None
    if standing is LayerStanding.WARNING:
        return f"the primary failed {failures} consecutive health checks"
    if standing is LayerStanding.RECOVERING:
        if now.is_cursor_stuck or now.stuck == now.pending:
            return f"the primary is back, and {now.pending} blobs that it lacks are stuck; see: weft ledger stuck"
        if not brings:
            return f"the primary is back and lacks {now.pending} blobs, which wait for POST /fallback/reconcile"
        return f"the primary is back, and {now.pending - now.stuck} blobs are being copied to it"
    if standing is LayerStanding.UNAVAILABLE:
        return "no layer is healthy"
    return (
        "the primary is down"
        if now.watched.failures
        else "the primary is back, but has not passed enough health checks yet"
    )


def _counts_body(counts: Counts) -> DaMetrics:
    return copy_fields(
        counts,
        DaMetrics,
        available=True,
        avg_post_latency_us=counts.post_us_mean,
        avg_get_latency_us=counts.get_us_mean,
    )


def _pending_line(blob: PendingBlob) -> PendingLine:
    return copy_fields(blob, PendingLine, source=blob.source.value, stored_at=blob.stored_at_ms, stuck=blob.is_stuck)
