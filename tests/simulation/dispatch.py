"""Checks how the coordinator assigns jobs and slots, by what it knew at that moment.

Between two reports of a node, at most as many of a pool's slots may be reserved as were free in the first report. A job
that was lost with its node stays lost. No job or replica goes to a node that the log has as offline or drained, or that
is silent.
"""

from collections.abc import Collection
from typing import Any, Final

import msgspec

from weft.api.placement import JobPlaced
from weft.coordinator.app import Coordinator
from weft.coordinator.liveness.placement_nodes import can_store
from weft.coordinator.scheduling.session_slots import Job, Jobs
from weft.ledger.core.engine_choice import Candidate, JobNeeds
from weft.ledger.core.state import Draft
from weft.model.engine_pool import PoolKey, ReplicaKey
from weft.model.events import ClusterDestroyed, Event, NodeIncarnated, NodeLost, NodeRemoved
from weft.model.ids import NodeId, PlacementId
from weft.model.node import NodeStatus

_PARTICULAR: Final = frozenset({"model", "placement", "devices", "vram_bytes"})
"""Job requirements that not every pool meets."""


class Dispatches:
    """The records for one run of a coordinator, because reservations do not outlive a run."""

    def __init__(self, breaches: list[str]) -> None:
        self.placed_count = 0
        self.reset_count = 0
        self.full_count = 0
        self._breaches = breaches
        self._coordinator: Coordinator | None = None
        self._begin()

    def attend(self, coordinator: Coordinator) -> None:
        """A coordinator starts."""
        self._begin()
        self._coordinator = coordinator
        # First, because the coordinator gives jobs that wait the slots of a report at once.
        coordinator._observations._listeners.insert(0, self._on_report)
        coordinator.writer.listen(self._on_merged)
        self._watch_slots(coordinator._jobs)

    def on_placed(self, placed: JobPlaced) -> None:
        """A client received a place for its job. After a repeated request it may have had the place for long."""
        if placed.node_id is None or placed.placement_id in self._node_of:
            return
        self.placed_count += 1
        self._node_of[placed.placement_id] = NodeId(placed.node_id)

    def on_ended(self, placement_id: str) -> None:
        """A job's place was returned, and this was acknowledged."""
        self._node_of.pop(placement_id, None)
        self._lost.discard(placement_id)

    def on_shown(self, placed: JobPlaced) -> None:
        """The coordinator reported that a job has its place."""
        if placed.placement_id in self._lost:
            self._breaches.append(f"{placed.placement_id} was lost with its node and is reported on {placed.node_id}")

    def on_refused(self, code: str, asked: bytes | None) -> None:
        """A request about jobs was refused.

        A job without special requirements may only be refused when no slot is free.
        """
        self.reset_count += code == "WORKER_RESET"
        self.full_count += code == "POOL_UNAVAILABLE"
        if code != "POOL_UNAVAILABLE" or _PARTICULAR & msgspec.json.decode(asked or b"{}").keys():
            return
        assert self._coordinator is not None, "a coordinator that answers has started"
        aside = self._coordinator._roster.aside()
        for key, allowed in self._allowed.items():
            if key[0] not in aside and len(self._granted.get(key, ())) < allowed:
                self._breaches.append(f"a job was refused while {key[1]} on {key[0]} had a slot for it")

    def on_chosen(self, node_id: NodeId, what: str) -> None:
        """A job, a workload or a replica was sent to a node."""
        coordinator = self._coordinator
        assert coordinator is not None, "a coordinator that answers has started"
        node = coordinator.writer.state.nodes.get(node_id)
        if node is None or node.status is NodeStatus.OFFLINE or node.drained:
            status = "unknown" if node is None else "drained" if node.drained else str(node.status)
            self._breaches.append(f"{what} was sent to {node_id}, which is {status}")
        elif (why := coordinator._roster.aside().get(node_id)) is not None:
            self._breaches.append(f"{what} was sent to {node_id}, and {why}")

    def on_ring(self, placed: list[Any], replicas: int) -> None:
        """The ring chose nodes for a key."""
        coordinator = self._coordinator
        assert coordinator is not None, "a coordinator that answers has started"
        aside = coordinator._roster.aside()
        there = sum(node.node_id not in aside and can_store(node) for node in coordinator.writer.state.nodes.values())
        if len(set(placed)) != len(placed) or len(placed) != min(replicas, there):
            self._breaches.append(f"the ring named {placed} for {replicas} replicas on {there} nodes")
        for node_id in placed:
            self.on_chosen(NodeId(str(node_id)), "a replica")

    def _watch_slots(self, jobs: Jobs) -> None:
        """Observe each reserved and returned slot directly: an answer may be lost, or arrive after a later report."""
        promise, end = jobs.promise, jobs.end

        def promised(placement_id: PlacementId, candidate: Candidate, needs: JobNeeds, session: str | None) -> Job:
            job = promise(placement_id, candidate, needs, session)
            self._on_promised(job)
            return job

        def ended(placement_id: PlacementId) -> NodeId | None:
            node_id = end(placement_id)
            for granted in self._granted.values():
                granted.discard(placement_id)
            return node_id

        jobs.promise, jobs.end = promised, ended  # type: ignore[method-assign]

    def _on_promised(self, job: Job) -> None:
        assert job.node_id is not None, (
            "a promised slot belongs to a node; the home profile's fixed slot is never promised"
        )
        key = (job.node_id, job.pool_id, job.replica_id)
        granted = self._granted.setdefault(key, set())
        granted.add(job.placement_id)
        allowed = self._allowed.get(key, 0)
        if len(granted) > allowed:
            self._breaches.append(
                f"{len(granted)} jobs were given slots of {job.pool_id} on {job.node_id}, which had {allowed} free"
            )
        self.on_chosen(job.node_id, "a job")

    def _begin(self) -> None:
        self._allowed: dict[PoolKey, int] = {}
        self._granted: dict[PoolKey, set[str]] = {}
        self._node_of: dict[str, NodeId] = {}
        self._lost: set[str] = set()

    def _on_report(self, node_id: NodeId, seats: Collection[ReplicaKey] | None) -> None:
        """A node described its pools, or the description of these replicas (None: of all) was discarded."""
        assert self._coordinator is not None
        for key in [key for key in self._allowed if key[0] == node_id and (seats is None or key[1:] in seats)]:
            del self._allowed[key]
            self._granted.pop(key, None)
        for pool in self._coordinator._observations.pools_of(node_id).values():
            if seats is not None and pool.replica_key not in seats:
                continue
            self._allowed[node_id, *pool.replica_key] = pool.slots_free if pool.is_open else 0

    def _on_merged(self, draft: Draft, events: list[Event]) -> None:
        for event in events:
            if isinstance(event, NodeLost | NodeRemoved | NodeIncarnated):
                self._lost |= {job for job, node_id in self._node_of.items() if node_id == event.node_id}
            elif isinstance(event, ClusterDestroyed):
                self._lost |= self._node_of.keys()
