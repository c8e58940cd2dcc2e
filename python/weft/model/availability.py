"""Availability: the layers that keep copies of the log, their state, and the blobs that the primary still lacks.

A layer's *role* says what it is for: the primary should have everything, and the secondary and the emergency layer take
writes while it cannot. The *standing* is one word for the state of all three together; `ledger.core.layer_failover` has
the table of its transitions. A *pending blob* is in a fallback layer and not yet verified to be in the primary.
"""

from enum import StrEnum
from typing import Final

import msgspec

from weft.model.constants import MIB
from weft.model.ids import Position

LAYER_BLOB_BYTES_MAX: Final = 2 * MIB
"""The largest blob, in every layer. Otherwise a fallback could take a blob that the primary always refuses."""
_PARALLEL_MAX: Final = 8
_PAUSE_MS_MAX: Final = 60_000


class Role(StrEnum):
    """What a layer is for. Writes go to the first healthy one, in this order."""

    PRIMARY = "primary"
    SECONDARY = "secondary"
    EMERGENCY = "emergency"


FALLBACKS = (Role.SECONDARY, Role.EMERGENCY)


class LayerStanding(StrEnum):
    """The state of all layers together."""

    HEALTHY = "healthy"
    WARNING = "warning"
    DEGRADED = "degraded"
    EMERGENCY = "emergency"
    RECOVERING = "recovering"
    UNAVAILABLE = "unavailable"


class Evidence(StrEnum):
    """What the checks of the layers or a reconciliation have shown.

    `ledger.core.layer_failover` counts single checks first.
    """

    FAILED = "failed"
    """The primary failed a check."""
    SUCCEEDED = "passed"
    """The primary passed a check."""
    OUT_TO_SECONDARY = "out, to secondary"
    """The primary is out, and the secondary is healthy."""
    OUT_TO_EMERGENCY = "out, to emergency"
    """The primary and the secondary are out, and the emergency layer is healthy."""
    OUT_OF_LAYERS = "out, to none"
    """No layer is healthy."""
    RECOVERED = "recovered"
    """The primary passed enough checks in a row."""
    RECONCILED = "reconciled"
    """The primary holds everything that was pending."""


class Thresholds(msgspec.Struct, frozen=True, kw_only=True):
    """How many checks in a row mean that the primary is out, and that it is back."""

    failures: int = 3
    successes: int = 2


class ReconcilePolicy(msgspec.Struct, frozen=True, kw_only=True):
    """How pending blobs are copied to the primary. Without `auto`, an operator has to start it."""

    batch_size: int = 10
    retry_delay_ms: int = 1_000
    max_retries: int = 3
    parallel: bool = False
    auto: bool = True

    @property
    def at_once(self) -> int:
        """How many blobs are copied at the same time."""
        return min(self.batch_size, _PARALLEL_MAX) if self.parallel else 1

    def pause_ms(self, failure_count: int) -> int:
        """The pause after so many failures in a row. It doubles, up to a minute."""
        return min(self.retry_delay_ms << min(failure_count - 1, 16), max(self.retry_delay_ms, _PAUSE_MS_MAX))


class Acknowledgement(StrEnum):
    """What the answer to a write waits for, if a layer is configured."""

    AVAILABLE = "available"
    COMMITTED = "committed"


class AvailabilityPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """How layers are checked, and how the results are used. The defaults are the storage API's."""

    interval_ms: int = 5_000
    thresholds: Thresholds = Thresholds()
    reconcile: ReconcilePolicy = ReconcilePolicy()
    acknowledgement: Acknowledgement = Acknowledgement.AVAILABLE


class Watched(msgspec.Struct, frozen=True, kw_only=True):
    """The result of all checks so far. A layer that is not configured is None."""

    standing: LayerStanding = LayerStanding.HEALTHY
    failures: int = 0
    successes: int = 0
    primary: bool = True
    secondary: bool | None = None
    emergency: bool | None = None


class PendingBlob(msgspec.Struct, frozen=True, kw_only=True):
    """A batch or a posted blob that the primary is not known to hold.

    `sequence` gives the order. `position` is a batch's place in the log, None for a posted blob. `is_stuck` means that
    its retries are used up.
    """

    commitment: str
    source: Role
    sequence: int
    stored_at_ms: int
    size_bytes: int
    position: Position | None = None
    retry_count: int = 0
    last_error: str | None = None
    is_stuck: bool = False
