"""The measured round-trip times of a node's peers: which peer to measure next, and warnings about slow ones.

A slow network is a warning and never an error, since everything works over it. Each peer has a tier by its round-trip
time: `fast` below 150 us, `standard` below 500 us, `slow` above.

This file does no I/O; `RttProbe` measures. It measures one peer at a time, and each a few times a minute. In a large
cluster, a node measures only a few of its peers, always the same ones while they stay, because otherwise the work would
grow with the square of the nodes. The choice depends on the names of both nodes, so it is spread over all peers.
"""

import heapq
import zlib
from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct

from weft.api.heartbeat import PEERS_REPORTED_MAX
from weft.model.ids import NodeId

PEERS_MEASURED_MAX = 16
"""Enough to find a slow network or a closed port. With all peers, the work would grow with the square of the nodes."""
assert PEERS_MEASURED_MAX <= PEERS_REPORTED_MAX, "a heartbeat has room for all that are measured"

# Round-trip times rarely change, but a port may be closed. Nothing is placed on a node whose port does not answer.
MEASURE_AGAIN_S = 15.0
# A peer that did not answer is tried again sooner, so that it is used soon after its port was opened.
TRY_AGAIN_S = 3.0
# A closed port must show soon after a node joins. On saturated links, a measurement's round trips take seconds, so a
# peer that answered last time gets longer: otherwise large transfers would exclude healthy lenders from placement.
_TIMEOUT_MS = 2_000
_REACHED_TIMEOUT_MS = 15_000

_SLOW_TIER = "slow"
_HINT = "every remote page fault takes at least that long; use a wired 10 Gbit/s network, or a closer node"


class PeerAddress(Struct, frozen=True, kw_only=True):
    """Where a peer lends memory."""

    node_id: NodeId
    transport: str
    host: str
    port: int


class Measured(NamedTuple):
    """The round-trip time of a peer."""

    node_id: NodeId
    transport: str
    rtt_us: float
    tier: str


class Peers:
    """The peers of the node `own_id`, and the round-trip times of some of them."""

    def __init__(self, own_id: str = "") -> None:
        self._own_id = own_id
        self.addresses: dict[NodeId, PeerAddress] = {}
        self._sample: dict[NodeId, PeerAddress] = {}
        self._reports: dict[NodeId, Measured] = {}
        self._due_s: dict[NodeId, float] = {}
        self._errors: dict[NodeId, str] = {}

    def learn(self, addresses: Sequence[PeerAddress]) -> list[NodeId]:
        """Set the current list of peers. Returns those to measure now: new and changed ones, and those that failed.

        A new list may mean that a machine has started again, as after a power cut.
        """
        known = self.addresses
        self.addresses = {address.node_id: address for address in addresses}
        changed = [node_id for node_id, address in self.addresses.items() if known.get(node_id) != address]
        for node_id in changed:
            self._forget(node_id)
        sample = heapq.nsmallest(PEERS_MEASURED_MAX, self.addresses, key=self._rank)
        self._sample = {node_id: self.addresses[node_id] for node_id in sample}
        for node_id in self._due_s.keys() - self._sample.keys():
            self._forget(node_id)
        failed = [node_id for node_id in self._errors if node_id in self._due_s]
        self._due_s.update(dict.fromkeys(failed, 0.0))
        return changed + failed

    def _forget(self, node_id: NodeId) -> None:
        self._due_s.pop(node_id, None)
        self._reports.pop(node_id, None)
        self._errors.pop(node_id, None)

    def is_measured(self, node_id: NodeId) -> bool:
        """Whether a peer is one of those that are measured."""
        return node_id in self._sample

    def _rank(self, node_id: NodeId) -> int:
        """A hash of both names, which gives each node its own order of its peers."""
        return zlib.crc32(f"{self._own_id} {node_id}".encode())

    def next_due(self, now_s: float) -> PeerAddress | None:
        """The peer to measure now, the longest waiting first, or None."""
        due = [node_id for node_id in self._sample if self._due_s.get(node_id, 0.0) <= now_s]
        return self.addresses[min(due, key=lambda node_id: self._due_s.get(node_id, 0.0))] if due else None

    def wait_s(self, now_s: float) -> float:
        """How long until the next peer is due."""
        first_s = min((self._due_s.get(node_id, now_s) for node_id in self._sample), default=now_s + MEASURE_AGAIN_S)
        return max(0.0, first_s - now_s)

    def timeout_ms(self, node_id: NodeId) -> int:
        """How long a measurement of this peer may take."""
        return _REACHED_TIMEOUT_MS if self.is_reached(node_id) else _TIMEOUT_MS

    def measured(self, address: PeerAddress, rtt_us: float, tier: str, now_s: float) -> str | None:
        """Store a measurement; returns a warning if the peer has become slow."""
        if self._sample.get(address.node_id) != address:
            return None
        before = self._reports.get(address.node_id)
        self._due_s[address.node_id] = now_s + MEASURE_AGAIN_S
        self._errors.pop(address.node_id, None)
        self._reports[address.node_id] = Measured(address.node_id, address.transport, round(rtt_us, 1), tier)
        if tier != _SLOW_TIER or (before is not None and before.tier == tier):
            return None
        return f"node {address.node_id} has a round-trip time of {rtt_us:.0f} us over {address.transport}: {_HINT}"

    def missed(self, address: PeerAddress, now_s: float, error: str = "") -> None:
        """Note that a peer could not be reached. Forgets its last measurement, and tries again soon."""
        if self._sample.get(address.node_id) == address:
            self._due_s[address.node_id] = now_s + TRY_AGAIN_S
            self._reports.pop(address.node_id, None)
            self._errors[address.node_id] = error

    def is_reached(self, node_id: NodeId) -> bool:
        """Whether a peer answered when it was last tried."""
        return node_id in self._reports

    def is_unreachable(self, node_id: NodeId) -> bool:
        """Whether a peer did not answer when it was last tried."""
        return node_id in self._errors

    def unreachable(self) -> list[tuple[PeerAddress, str]]:
        """The peers that did not answer when they were last tried, and why."""
        return [(self._sample[node_id], error) for node_id, error in self._errors.items()]

    def reports(self) -> Sequence[Measured]:
        """The measurements for the next heartbeat."""
        return list(self._reports.values())
