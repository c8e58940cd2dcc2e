"""Bindings: the engines that are ready, each with the URL at which an adapter reaches it.

A binding is {pool, replica, url, bound_at}. It is made when a pool is ready and has reported its engine's URL, replaced
when the URL changes, and removed when the pool is no longer ready or its node is gone. Reporting the same URL again
changes nothing, however often it happens.

In the cloud profile, nodes report their pools in heartbeats. In the home profile, pools come from the handoff files on
the coordinator's machine and belong to no node (`None`).
"""

from collections.abc import Iterable, Mapping

import msgspec

from weft.ledger.core.state import Draft
from weft.model.engine_pool import PoolSnapshot, ReplicaKey
from weft.model.events import ClusterDestroyed, Event, NodeIncarnated, NodeLost, NodeRemoved
from weft.model.ids import NodeId
from weft.model.url_redaction import redact
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log


class Binding(msgspec.Struct, frozen=True, kw_only=True):
    """An adapter bound to an engine."""

    pool_id: str
    replica_id: str
    url: str
    bound_at_ms: int


class Bindings:
    """The current bindings of each node."""

    def __init__(self, clock: Clock, log: Log) -> None:
        self._clock = clock
        self._log = log
        self._bound: dict[NodeId | None, dict[ReplicaKey, Binding]] = {}

    def see(self, node_id: NodeId | None, pools: Iterable[PoolSnapshot]) -> None:
        """Update the bindings of a node, or of the coordinator's machine (`None`), from a report of all its pools."""
        wanted = {pool.replica_key: pool.url for pool in pools if pool.is_open and pool.url is not None}
        bound = self._bound.get(node_id) or {}
        kept = {
            replica_key: binding for replica_key, binding in bound.items() if wanted.get(replica_key) == binding.url
        }
        for replica_key, binding in bound.items():
            if replica_key not in kept:
                self._log.info("adapter unbound", **_fields(node_id, binding))
        for replica_key, url in wanted.items():
            if replica_key not in kept:
                kept[replica_key] = Binding(
                    pool_id=replica_key[0], replica_id=replica_key[1], url=url, bound_at_ms=self._clock.now_ms()
                )
                self._log.info("adapter bound", **_fields(node_id, kept[replica_key]))
        if kept:
            self._bound[node_id] = kept
        else:
            self._bound.pop(node_id, None)

    def of(self, node_id: NodeId | None) -> list[Binding]:
        """A node's bindings, in order of pool and replica."""
        bound = self._bound.get(node_id) or {}
        return [bound[replica_key] for replica_key in sorted(bound)]

    @property
    def owners(self) -> Mapping[NodeId | None, object]:
        return self._bound

    def on_merged(self, _: Draft, events: list[Event]) -> None:
        """Remove the bindings of nodes that are lost, have left or have restarted."""
        for event in events:
            if isinstance(event, NodeLost | NodeRemoved | NodeIncarnated):
                self.see(event.node_id, ())
            elif isinstance(event, ClusterDestroyed):
                for node_id in [owner for owner in self._bound if owner is not None]:
                    self.see(node_id, ())


def _fields(node_id: NodeId | None, binding: Binding) -> dict[str, str | None]:
    return {"node_id": node_id, "pool": binding.pool_id, "replica": binding.replica_id, "url": redact(binding.url)}
