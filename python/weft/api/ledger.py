"""Data availability: the routes of the storage API, and Weft's additions."""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from weft.api.errors import Family
from weft.api.fields import Count
from weft.api.route import LONG_REQUEST_MS_MAX, Route
from weft.model import errors
from weft.model.availability import LAYER_BLOB_BYTES_MAX
from weft.model.constants import KIB

RoleName = Literal["primary", "secondary", "emergency"]
StandingName = Literal["healthy", "warning", "degraded", "emergency", "recovering", "unavailable"]
StatusName = Literal["primary_healthy", "primary_degraded", "fallback_secondary", "fallback_emergency", "unavailable"]


class BlobBody(msgspec.Struct, frozen=True, kw_only=True):
    """The bytes to store, as hexadecimal digits. With `receipt`, the committee certifies where they are."""

    data_hex: str
    receipt: bool = False


class BlobPosted(msgspec.Struct, frozen=True, kw_only=True):
    """A layer has stored the blob at this height. If that is a fallback, the blob is pending until the primary has it.

    `receipt_number` is there if a receipt was requested, which `GET /receipts/{commitment}` returns.
    """

    success: Literal[True] = True
    commitment: str
    height: int
    receipt_number: int | UnsetType = UNSET


class BlobInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A blob, verified against its commitment."""

    commitment: str
    size_bytes: int
    data_hex: str


class DaMetrics(msgspec.Struct, frozen=True, kw_only=True):
    """Request counts of the active layer. Without one, `available` is false and the counts are zero."""

    available: bool = False
    post_count: int = 0
    get_count: int = 0
    error_count: int = 0
    health_check_count: int = 0
    retry_count: int = 0
    avg_post_latency_us: int = 0
    avg_get_latency_us: int = 0


class DaRouting(msgspec.Struct, frozen=True, kw_only=True):
    """The active layer. If none is usable, `current_state` is "primary", as in the storage API."""

    current_state: RoleName
    primary_healthy: bool
    secondary_healthy: bool
    emergency_healthy: bool
    fallback_active: bool
    pending_reconcile: int


class FallbackStatus(msgspec.Struct, frozen=True, kw_only=True):
    """The state of availability, in the storage API's words. A recovering primary is "primary_degraded"."""

    current_status: StatusName
    fallback_active: bool
    fallback_reason: str | None
    pending_reconcile_count: int
    last_fallback_at: int | None


class PendingInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A blob that the primary is not known to have."""

    blob_id: str
    source_da: RoleName
    target_da: Literal["primary"] = "primary"
    stored_at: int
    retry_count: int
    last_error: str | None


class ReconcileReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of reconciling. `success` means that the primary has everything now."""

    success: bool
    blobs_processed: int
    blobs_reconciled: int
    blobs_failed: int
    duration_ms: int
    errors: list[str]


class ConsistencyReport(msgspec.Struct, frozen=True, kw_only=True):
    """The result of comparing blobs byte for byte. `details` has one message per difference."""

    is_consistent: bool
    items_verified: int
    inconsistencies_found: int
    details: list[str]
    verified_at: int


class ReadyBody(msgspec.Struct, frozen=True, kw_only=True):
    """The coordinator accepts writes, and a healthy layer stores them."""

    ready: Literal[True] = True


class SystemInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of the coordinator. `da_state` is a Weft extension, None if no layer is configured."""

    version: str
    node_count: int
    da_status: str
    routing_state: RoleName
    fallback_active: bool
    da_state: StandingName | None


class LayerInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A layer with the result of its last check and its request counts. `trouble` says why it takes no writes."""

    role: RoleName
    name: str
    is_active: bool
    is_healthy: bool
    health: Literal["healthy", "degraded", "unavailable"] | None
    trouble: str | None
    counts: DaMetrics


class LedgerInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The position up to which the log is committed, and available. `da_state` is None if no layer is configured.

    `unshipped` batches are committed and in no layer yet. `pending` blobs are in a fallback and not known to be in the
    primary; `stuck` ones among them are tried again only on request. `trouble` says why the next write would wait or be
    refused. `branches` are other branches of this log that layers hold; see `weft ledger branches`.
    """

    committed_position: int
    available_position: int
    acknowledgement: Literal["available", "committed"]
    da_state: StandingName | None
    since: int | None
    primary_failures: int
    unshipped: int
    pending: int
    stuck: int
    failover_count: int
    reconciliation_count: int
    layers: list[LayerInfo]
    trouble: str | None = None
    branches: list[str] = []


class PendingQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Return `limit` blobs after a sequence number, optionally only those that are stuck, or are not."""

    after: Count = 0
    limit: Annotated[int, Meta(ge=1, le=1_000)] = 100
    stuck: bool | None = None


class PendingLine(msgspec.Struct, frozen=True, kw_only=True):
    """A pending blob. `position` is that of the batch it carries, None for a blob that a client posted."""

    commitment: str
    source: RoleName
    sequence: int
    position: int | None
    size_bytes: int
    stored_at: int
    retry_count: int
    last_error: str | None
    stuck: bool


class PendingLines(msgspec.Struct, frozen=True, kw_only=True):
    """Some of the pending blobs, in the order in which they are copied to the primary, with the total counts."""

    pending: int
    stuck: int
    blobs: list[PendingLine]


CONSISTENCY_MS_MAX: Final = 10_000
"""After this time, a consistency report is returned incomplete and says so."""
_BLOB_BODY_BYTES_MAX: Final = 2 * LAYER_BLOB_BYTES_MAX + KIB
"""Two hex digits per byte, and space for the rest of the JSON."""
LEDGER: Final[tuple[Route, ...]] = (
    Route(
        operation="post_blob",
        method="POST",
        path="/da/post",
        summary="Store bytes in a data availability layer.",
        family=Family.DA,
        body=BlobBody,
        body_bytes_max=_BLOB_BODY_BYTES_MAX,
        reply=BlobPosted,
        errors=(
            errors.BadHex,
            errors.NoLayer,
            errors.LayerUnknown,
            errors.LayerRefused,
            errors.Unavailable,
        ),
    ),
    Route(
        operation="show_blob",
        method="GET",
        path="/da/blob/{commitment}",
        summary="Read a blob by its commitment, from any layer that has it, and verify it.",
        family=Family.STORAGE,
        reply=BlobInfo,
        errors=(errors.BadHex, errors.BlobMissing, errors.BlobDamaged, errors.NoLayer),
    ),
    Route(
        operation="show_da_metrics",
        method="GET",
        path="/da/metrics",
        summary="Request counts of the active layer.",
        family=Family.STORAGE,
        reply=DaMetrics,
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="show_da_routing",
        method="GET",
        path="/da/routing",
        summary="The active layer, and which layers are healthy.",
        family=Family.STORAGE,
        reply=DaRouting,
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="show_fallback_status",
        method="GET",
        path="/fallback/status",
        summary="Whether a fallback is in use, and why.",
        family=Family.STORAGE,
        reply=FallbackStatus,
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="list_fallback_pending",
        method="GET",
        path="/fallback/pending",
        summary="Blobs not confirmed in the primary, oldest first, up to 1000.",
        family=Family.STORAGE,
        reply=list[PendingInfo],
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="reconcile",
        method="POST",
        path="/fallback/reconcile",
        summary="Copy all pending blobs to the primary now, including stuck ones.",
        family=Family.STORAGE,
        reply=ReconcileReport,
        errors=(errors.PrimaryUnhealthy, errors.ReconciliationFailed, errors.NoLayer),
        takes_ms=LONG_REQUEST_MS_MAX,
    ),
    Route(
        operation="compare_layers",
        method="GET",
        path="/fallback/consistency",
        summary="Compare the blobs in the primary with those in the fallbacks and with the log.",
        family=Family.STORAGE,
        reply=ConsistencyReport,
        errors=(errors.NoLayer,),
        takes_ms=CONSISTENCY_MS_MAX,
    ),
    Route(
        operation="show_ready",
        method="GET",
        path="/ready",
        summary="200 if a healthy layer would accept a write now, otherwise 503.",
        family=Family.STORAGE,
        reply=ReadyBody,
        errors=(errors.Unavailable,),
        open_to_all=True,
    ),
    Route(
        operation="show_system_info",
        method="GET",
        path="/system/info",
        summary="A summary of the coordinator.",
        family=Family.STORAGE,
        reply=SystemInfo,
    ),
    Route(
        operation="show_ledger",
        method="GET",
        path="/ledger",
        summary="How far the log is committed and available, and every layer.",
        reply=LedgerInfo,
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="list_pending",
        method="GET",
        path="/ledger/pending",
        summary="One page of the pending blobs, or only of the stuck ones.",
        query=PendingQuery,
        reply=PendingLines,
        errors=(errors.InvalidField, errors.NotTheWriter),
    ),
)
