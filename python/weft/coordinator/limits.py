"""The limits that a coordinator works with."""

import msgspec

from weft.api.regions import ATTACH_MS_MAX
from weft.config import CoordinatorSettings
from weft.coordinator.liveness.leases import LEASE_MS
from weft.coordinator.liveness.sweep import STALE_CHECK_MS, SWEEP_MS
from weft.coordinator.writer.command_queue import QUEUE_COMMANDS_MAX
from weft.coordinator.writer.leader_election import TERM_LEASE_MS
from weft.coordinator.writer.snapshots import JOURNAL_KEPT_BATCHES, SNAPSHOT_EVENTS
from weft.ledger.availability.shipping import AVAILABLE_MS_MAX
from weft.ledger.core.silent_nodes import NODE_LOST_MS, NODE_PURGE_MS, NODE_SILENT_MS
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import Misconfigured


class Limits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits a coordinator works with. Tests make them shorter."""

    attach_ms_max: int = ATTACH_MS_MAX
    beat_skew_ms: int = 0
    append_ms_max: int = REQUEST_MS_MAX
    available_ms_max: int = AVAILABLE_MS_MAX
    lease_ms: int = LEASE_MS
    node_silent_ms: int = NODE_SILENT_MS
    node_lost_ms: int = NODE_LOST_MS
    node_purge_ms: int = NODE_PURGE_MS
    stale_check_ms: int = 0
    queue_max: int = QUEUE_COMMANDS_MAX
    sweep_ms: int = SWEEP_MS
    term_lease_ms: int = TERM_LEASE_MS
    snapshot_events: int = SNAPSHOT_EVENTS
    kept_batches: int = JOURNAL_KEPT_BATCHES
    migrates: bool = True


def limits_of(settings: CoordinatorSettings) -> Limits:
    """The limits with what the operator has set. Raises `Misconfigured` if nodes could not keep them."""
    profile = settings.profile
    node_lost_ms = profile.node_timeout_ms or NODE_LOST_MS
    if profile.heartbeat_s is not None and node_lost_ms <= profile.heartbeat_s * 1_000:
        raise Misconfigured(
            f"ORCHESTRATORD_NODE_TIMEOUT_MS={node_lost_ms} must exceed HEARTBEAT_INTERVAL_SECS={profile.heartbeat_s}, "
            "or every node would go offline between heartbeats",
            variable="ORCHESTRATORD_NODE_TIMEOUT_MS",
        )
    return Limits(
        node_lost_ms=node_lost_ms,
        node_purge_ms=profile.node_purge_ms or NODE_PURGE_MS,
        beat_skew_ms=profile.beat_skew_ms,
        stale_check_ms=(profile.stale_check_ms or STALE_CHECK_MS) if profile.cloud else 0,
        term_lease_ms=settings.term_lease_ms or TERM_LEASE_MS,
        migrates=profile.migrates,
    )
