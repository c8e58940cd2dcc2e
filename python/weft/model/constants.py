"""The numbers that several rules share, with their reasons. The unit is the last word of a name.

A number of a single rule stands in the file with that rule: the node timeout in `ledger/core/silent_nodes.py`, the
lease of an attachment in `coordinator/liveness/leases.py`.
"""

from typing import Final

import msgspec

from weft.model.stripes import STRIPE_BYTES

KIB: Final = 1024
MIB: Final = 1024 * KIB
GIB: Final = 1024 * MIB

# Memory.
PAGE_BYTES: Final = 4 * KIB
"""The page size of every machine that Weft runs on."""
assert STRIPE_BYTES % PAGE_BYTES == 0, "a stripe holds whole pages"

# Addresses.
COORDINATOR_HOST: Final = "127.0.0.1"
"""Where a coordinator listens by default. Only programs of this machine reach it there."""
COORDINATOR_PORT: Final = 8_080
"""The default port of the HTTP API."""
PORT_FIRST: Final = 50_051
"""The first port that endpoints try to listen on if none is given."""
PORT_LAST: Final = 50_100
"""The last port that they try."""

# Deadlines.
CONNECT_MS_MAX: Final = 2_000
"""For connecting. A live machine answers in one round trip."""
REQUEST_MS_MAX: Final = 5_000
"""For a request and its answer: longer than any pause of a machine that is still running."""
WAIT_MS_MAX: Final = 30_000
"""How long a request may wait for news. Shorter than the minute after which proxies close a silent connection."""
MIGRATION_S_MAX: Final = 3_600
"""How long a stopping node migrates its memory while that makes progress: 400 GiB at 1 Gbit/s."""
DATA_LOST_STATUS: Final = 3
"""The exit status of a node that has stopped with the only copy of some data."""
DRAIN_MS_MAX: Final = 10_000
"""How long a stopping process may take to finish running requests."""
TRANSFER_MS_BASE: Final = 30_000
"""The time that a transfer of any size may take."""
TRANSFER_BYTES_PER_S_MIN: Final = 10_000_000
"""The slowest link that transfers should still work on."""
assert CONNECT_MS_MAX < REQUEST_MS_MAX, "a request that has to connect first has time left for its answer"
assert REQUEST_MS_MAX < DRAIN_MS_MAX, "a stopping process finishes the requests that it has accepted"
assert WAIT_MS_MAX < 60_000, "an answer comes before proxies close the connection"

# What messages may hold.
COUNT_MAX: Final = 2**53 - 1
"""The largest integer that every JSON reader represents exactly."""
ERROR_LENGTH_MAX: Final = 1_024
"""Letters in an error message that a machine reports."""

# What a replay depends on.
RETIRED_COUNT_MAX: Final = 16
"""Earlier incarnations remembered per node, whose heartbeats are refused."""
LEFT_NODES_MAX: Final = 16
"""Nodes remembered per object that left the cluster with a copy of it."""
DELETED_AWAITED_MAX: Final = 65_536
"""Deleted objects remembered for holders that have all left the cluster and may return, about 20 MiB."""
RING_UNIT_GB: Final = 100
"""The capacity of one unit on the ring: an ordinary node of the storage API. With units of 1 GB it would have 6,400
points."""


class LedgerPolicy(msgspec.Struct, frozen=True, kw_only=True):
    """The numbers that a replay depends on. They are in the log's first event and never change afterwards."""

    page_bytes: int = PAGE_BYTES
    stripe_bytes: int = STRIPE_BYTES
    retired_count_max: int = RETIRED_COUNT_MAX
    ring_unit_gb: int = RING_UNIT_GB
    left_nodes_max: int = LEFT_NODES_MAX
    deleted_awaited_max: int = DELETED_AWAITED_MAX


def transfer_ms_max(size_bytes: int) -> int:
    """The deadline of a transfer: a base, plus the time for its size on the slowest supported link."""
    return TRANSFER_MS_BASE + size_bytes * 1_000 // TRANSFER_BYTES_PER_S_MIN


COORDINATORS_MAX: Final = 16
"""Coordinators of one cluster that clients are told of. Three to five are usual."""

OUTAGE_TIMEOUT_S_MAX: Final = 2_700
"""The longest outage that can be waited out. A lease may expire 50 minutes after its renewals begin to fail."""

URL_LENGTH_MAX: Final = 8_192
"""Of a server's URL in a setting, as in common proxies."""
