"""What nodes last reported about their engine pools and their load.

None of this is in the log or outlives the process: after a restart every node reports it again with its next heartbeat.
A report covers all pools of a node, so a pool that is no longer named is gone. When a node leaves or restarts, its
reports are forgotten.

Nearly every heartbeat repeats the pool report of the one before it. So the last report is kept beside the pools that
were read from it, and an equal report is not read again; listeners are still notified. What if something else has
happened to the node in between? Then its row in the state is a new object, and the row is part of the comparison. What
if the pools were changed or forgotten in another way? Then the kept report was dropped with them.

The table of jobs listens here: a slot that it reserved since a node's last report is part of the node's own count from
the next report on.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import islice
from typing import Final, NamedTuple

from weft.api.engine_nodes import PoolBody
from weft.ledger.core.state import Draft
from weft.model.engine_pool import PoolSnapshot, ReplicaKey
from weft.model.events import ClusterDestroyed, Event, NodeIncarnated, NodeRemoved
from weft.model.ids import NodeId
from weft.model.node import Node, NodeStats

POOLS_PER_NODE_MAX: Final = 256
"""Pool replicas that one node may describe. A machine has a few devices and a few engines on each."""

Listener = Callable[[NodeId, Collection[ReplicaKey] | None], None]


class LastPoolReport(NamedTuple):
    """A node's last pool report, and the row the node had in the state at that time."""

    node: Node
    pools: Sequence[PoolBody]


class NodeObservations:
    """The latest report of every node."""

    def __init__(self) -> None:
        self._pools: dict[NodeId, dict[ReplicaKey, PoolSnapshot]] = {}
        self._pool_reports: dict[NodeId, LastPoolReport] = {}
        self._stats: dict[NodeId, NodeStats] = {}
        self._posted: set[NodeId] = set()
        self._listeners: list[Listener] = []

    def on_pools(self, listener: Listener) -> None:
        """Call `listener` after a node's pools were reported or forgotten: with the replicas, or None for all."""
        self._listeners.append(listener)

    def store_pools(self, node_id: NodeId, pools: Iterable[PoolSnapshot], report: LastPoolReport | None = None) -> None:
        """Store a report of all pools of a node. Pools beyond `POOLS_PER_NODE_MAX` are not kept."""
        described = {pool.replica_key: pool for pool in pools}
        self._pools[node_id] = dict(islice(described.items(), POOLS_PER_NODE_MAX))
        if report is None:
            self._pool_reports.pop(node_id, None)
        else:
            self._pool_reports[node_id] = report
        self._notify(node_id)

    def store_some_pools(self, node_id: NodeId, pools: Iterable[PoolSnapshot], named: Sequence[ReplicaKey]) -> bool:
        """Store a report that describes some pools and names all. Returns whether each named one was ever described."""
        described = {pool.replica_key: pool for pool in pools}
        known = self.pools_of(node_id)
        latest = {**known, **described}
        kept = {
            replica_key: latest[replica_key]
            for replica_key in islice(named, POOLS_PER_NODE_MAX)
            if replica_key in latest
        }
        self._pools[node_id] = kept
        self._pool_reports.pop(node_id, None)
        # The other pools were not reported, so slots promised on them are not in the node's count yet.
        self._notify(node_id, {*described, *known} - (kept.keys() - described.keys()))
        return len(kept) == min(len(set(named)), POOLS_PER_NODE_MAX)

    def is_repeated(self, node: Node, pools: Sequence[PoolBody]) -> bool:
        """Whether a report equals the node's last one and the node has not changed since."""
        report = self._pool_reports.get(node.node_id)
        # Rows are immutable and replaced on change, so the same object means that the node has not changed.
        return report is not None and report.node is node and report.pools == pools

    def note_repeated_report(self, node_id: NodeId) -> None:
        """A node repeated its last report: only notify the listeners."""
        self._notify(node_id)

    def override_stats(self, node_id: NodeId, stats: NodeStats) -> None:
        """Store a load that another program reported for a node; it overrides the node's own until a restart."""
        self._stats[node_id] = stats
        self._posted.add(node_id)

    def store_stats(self, node_id: NodeId, stats: NodeStats) -> None:
        """Store the load that a node reported in a heartbeat."""
        if node_id not in self._posted:
            self._stats[node_id] = stats

    def pools_of(self, node_id: NodeId) -> Mapping[ReplicaKey, PoolSnapshot]:
        """A node's pools by replica; empty if it never reported any."""
        return self._pools.get(node_id) or {}

    @property
    def pools(self) -> Mapping[NodeId, Mapping[ReplicaKey, PoolSnapshot]]:
        """Every pool, by node and replica."""
        return self._pools

    @property
    def stats(self) -> Mapping[NodeId, NodeStats]:
        """The latest load of each node."""
        return self._stats

    def forget(self, node_id: NodeId) -> None:
        """Forget all reports of a node."""
        self._stats.pop(node_id, None)
        self._posted.discard(node_id)
        self._pool_reports.pop(node_id, None)
        if self._pools.pop(node_id, None) is not None:
            self._notify(node_id)

    def on_merged(self, _: Draft, events: list[Event]) -> None:
        """Forget the reports of nodes that a batch removed or that restarted."""
        for event in events:
            if isinstance(event, NodeRemoved | NodeIncarnated):
                self.forget(event.node_id)
            elif isinstance(event, ClusterDestroyed):
                for node_id in {*self._pools, *self._stats}:
                    self.forget(node_id)

    def _notify(self, node_id: NodeId, replica_keys: Collection[ReplicaKey] | None = None) -> None:
        for listener in self._listeners:
            listener(node_id, replica_keys)
