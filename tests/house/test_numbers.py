"""Numbers fit together where the import rules keep their files apart. Others are asserted beside their rules."""

from weft.api.heartbeat import BEAT_WAIT_MS
from weft.client.regions.lease_renewal import LEASE_RENEW_MS
from weft.coordinator.liveness.leases import LEASE_MS
from weft.ledger.core.silent_nodes import NODE_SILENT_MS


def test_lease_outlasts_five_lost_renewals() -> None:
    assert LEASE_RENEW_MS * 5 < LEASE_MS


def test_node_is_suspect_after_missing_three_heartbeats() -> None:
    assert BEAT_WAIT_MS * 3 < NODE_SILENT_MS
