"""Jobs on engine pools: the slot of each job, and the node that last served each session.

All of this is in memory only: a job ends with its node or with its caller, so it would mean nothing to a coordinator
that replays the log. After a restart, the nodes' next heartbeats say which slots are free.

A slot is promised to a job from the moment it is chosen until its node's next report, which counts the job itself.
Choosing and promising happen without an await in between. So if a hundred callers ask for four slots at once, exactly
four get one.

What if a node reports after a job was placed and before the job reached it? Then the slot shows as free again and may
be promised twice. The pool refuses the second job, as it refuses any job it has no space for.

A job with a lease keeps its slot across reports. A report may or may not count that job, depending on whether the
engine's launcher updates its file. So the busy slots are the larger of the two counts, not their sum.

What if the answer to a job's end is lost, and the caller ends it again? Ended jobs are remembered, as many as there may
be jobs, and ending one again gives the same answer and frees nothing. A coordinator that was restarted in between does
not know the job, which means the same to the caller: the job holds no slot.

What if the request that placed a job is repeated late, when the job was lost or is over? Requests are remembered longer
than jobs, so the repeat gets the state of that job and never places a second one.
"""

from collections import OrderedDict
from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from weft.coordinator.liveness.placement_nodes import LOST_REASONS
from weft.coordinator.scheduling.slot_leases import SlotLeases
from weft.ledger.core.engine_choice import Candidate, JobNeeds, Pools, Promised
from weft.ledger.core.state import Draft
from weft.model.engine_pool import PoolKey, ReplicaKey
from weft.model.errors import InvalidField, PlacementNotFound, PoolUnavailable, WorkerReset
from weft.model.events import ClusterDestroyed, Event, NodeIncarnated, NodeLost, NodeRemoved
from weft.model.ids import NodeId, PlacementId
from weft.runtime.interfaces import Clock

PLACEMENTS_MAX: Final = 65_536
"""Jobs whose place is remembered. The oldest is forgotten first."""
SESSION_MS: Final = 600_000
"""How long an idle session keeps its preference for a node."""
SESSIONS_MAX: Final = 65_536
"""Sessions whose node is remembered: those used within the last ten minutes."""


class Job(msgspec.Struct, frozen=True, kw_only=True):
    """A job and its slot. `node_id` is None for the fixed slot of the home profile, which cannot lose its node."""

    placement_id: PlacementId
    node_id: NodeId | None
    pool_id: str
    replica_id: str
    vram_bytes: int = 0
    url: str | None = None
    lease_ms: int | None = None


class StickySession(msgspec.Struct, frozen=True, kw_only=True):
    """The node that last served a conversation. If it failed, the next request goes to another node if possible."""

    node_id: NodeId
    failed: bool
    at_ms: int


class Jobs:
    """All jobs, with the slots promised to them."""

    def __init__(
        self,
        clock: Clock,
        *,
        jobs_max: int = PLACEMENTS_MAX,
        sessions_max: int = SESSIONS_MAX,
    ) -> None:
        self._clock = clock
        self._jobs_max, self._sessions_max = jobs_max, sessions_max
        self._jobs: OrderedDict[PlacementId, Job] = OrderedDict()
        self._on_node: dict[NodeId, set[PlacementId]] = {}
        self._lost: set[PlacementId] = set()
        # Sorted by end, the earliest first.
        self._ended: OrderedDict[PlacementId, None] = OrderedDict()
        self._promised: dict[PoolKey, Promised] = {}
        self._counted_on: dict[NodeId, dict[PlacementId, PoolKey]] = {}
        self._leases = SlotLeases()
        self._by_request: OrderedDict[str, PlacementId] = OrderedDict()
        # Sorted by last use, the longest idle first.
        self._sessions: OrderedDict[str, StickySession] = OrderedDict()

    def __len__(self) -> int:
        return len(self._jobs)

    def __contains__(self, placement_id: object, /) -> bool:
        return placement_id in self._jobs or placement_id in self._ended

    @property
    def promised(self) -> Mapping[PoolKey, Promised]:
        """The slots and memory promised on each pool since its node's last report."""
        return self._promised

    def taken(self, pools: Pools) -> Mapping[PoolKey, Promised]:
        """What to subtract from the last reports: the promises since then, and the leases that they did not count."""
        if not self._leases:
            return self.promised
        taken = dict(self.promised)
        for key, holders in self._leases.holders.items():
            if (pool := pools.get(key[0], {}).get(key[1:])) is not None:
                recent = self._counted_on.get(key[0], {})
                uncounted = sum(one not in recent for one in holders) - (pool.slots_total - pool.slots_free)
                slots, vram_bytes = taken.get(key, Promised())
                taken[key] = Promised(slots + max(0, uncounted), vram_bytes)
        return taken

    def renew(self, job: Job) -> None:
        """Start or restart a job's lease."""
        if job.node_id is None or job.lease_ms is None:
            raise InvalidField("this job has no lease to renew; place it with lease_ms", field="placement_id")
        key = job.node_id, job.pool_id, job.replica_id
        self._leases.hold(job.placement_id, key, self._clock.monotonic_ms() + job.lease_ms)

    def expire(self) -> list[NodeId]:
        """End the jobs whose leases have expired, and return their nodes."""
        nodes = map(self.end, self._leases.expire(self._clock.monotonic_ms()))
        return sorted({node_id for node_id in nodes if node_id is not None})

    @property
    def next_expiry_ms(self) -> int | None:
        """The time until `expire` must be called again, or None if there are no leases."""
        at_ms = self._leases.check_at_ms
        return None if at_ms is None else at_ms - self._clock.monotonic_ms()

    def session_preference(self, session: str) -> tuple[NodeId | None, NodeId | None]:
        """The node a session prefers, and the one it avoids."""
        seen = self._sessions.get(session)
        if seen is None or self._clock.monotonic_ms() - seen.at_ms > SESSION_MS:
            return None, None
        return (None, seen.node_id) if seen.failed else (seen.node_id, None)

    def promise(self, placement_id: PlacementId, candidate: Candidate, needs: JobNeeds, session: str | None) -> Job:
        """Reserve a slot of a candidate for a job."""
        # Jobs with a lease are never forgotten, so they must leave space for the others.
        if needs.lease_ms is not None and len(self._leases) >= self._jobs_max // 2:
            raise PoolUnavailable(f"{len(self._leases)} jobs hold a lease, the limit; release some", refused={})
        job = Job(
            placement_id=placement_id,
            node_id=candidate.node_id,
            pool_id=candidate.pool.pool_id,
            replica_id=candidate.pool.replica_id,
            vram_bytes=needs.vram_bytes,
            url=candidate.pool.url,
            lease_ms=needs.lease_ms,
        )
        if job.lease_ms is not None:
            self.renew(job)
        taken = self._promised.get(candidate.key, Promised())
        self._promised[candidate.key] = Promised(taken.slots + 1, taken.vram_bytes + needs.vram_bytes)
        self._counted_on.setdefault(candidate.node_id, {})[placement_id] = candidate.key
        self._on_node.setdefault(candidate.node_id, set()).add(placement_id)
        if session is not None:
            self._note_session(session, candidate.node_id, failed=False)
        self._keep(job)
        return job

    def find_repeat(self, request: str) -> PlacementId | None:
        """The job that an earlier copy of this request placed, even if the job is over."""
        return self._by_request.get(request)

    def note_request(self, request: str, job: Job) -> None:
        """Remember which request placed a job, so that a repeat gets the same job."""
        self._by_request[request] = job.placement_id
        if len(self._by_request) > self._jobs_max:
            self._by_request.popitem(last=False)

    def keep_fixed(self, placement_id: PlacementId, pool_id: str, replica_id: str, url: str | None = None) -> Job:
        """Note a job of the home profile that takes no slot."""
        job = Job(placement_id=placement_id, node_id=None, pool_id=pool_id, replica_id=replica_id, url=url)
        self._keep(job)
        return job

    def find(self, placement_id: PlacementId, aside: Mapping[NodeId, str]) -> Job:
        """A job. Raises `WorkerReset` if its node was lost since it was placed, even if the node has returned."""
        job = self._known(placement_id)
        if job.node_id is not None and placement_id not in self._lost and aside.get(job.node_id) in LOST_REASONS:
            self.lose_node(job.node_id)
        if placement_id in self._lost:
            raise WorkerReset(
                f"the job was lost with node {job.node_id}; place it again",
                placement_id=placement_id,
                node_id=job.node_id,
            )
        return job

    def end(self, placement_id: PlacementId) -> NodeId | None:
        """End a job and free its slot, unless the node has already counted it. Safe to repeat.

        Returns the job's node, which may have a free slot now.
        """
        if placement_id in self._ended:
            return None
        job = self._known(placement_id)
        self._leases.release(placement_id)
        self._release(placement_id, job)
        self._drop(placement_id, job)
        self._ended[placement_id] = None
        if len(self._ended) > self._jobs_max:
            self._ended.popitem(last=False)
        return job.node_id

    def settle(self, node_id: NodeId, replica_keys: Collection[ReplicaKey] | None = None) -> None:
        """A node reported these replicas, or all: drop the promises on them, since its report counts the jobs now."""
        counted = self._counted_on.pop(node_id, {})
        left = {} if replica_keys is None else {one: key for one, key in counted.items() if key[1:] not in replica_keys}
        if left:
            self._counted_on[node_id] = left
        for key in counted.keys() - left.keys():
            self._promised.pop(counted[key], None)

    def lose_node(self, node_id: NodeId) -> None:
        """Mark every job on a lost node as lost.

        Its promised slots stay promised. If the node returns, its last report counts until the next one, and a
        request may come in between.
        """
        for placement_id in self._on_node.pop(node_id, ()):
            self._lost.add(placement_id)
            self._leases.release(placement_id)
        for session, seen in list(self._sessions.items()):
            if seen.node_id == node_id and not seen.failed:
                self._note_session(session, node_id, failed=True)

    def on_merged(self, _: Draft, events: list[Event]) -> None:
        """Mark the jobs as lost on nodes that a batch marked offline, removed or restarted."""
        for event in events:
            if isinstance(event, NodeLost | NodeRemoved | NodeIncarnated):
                self.lose_node(event.node_id)
            elif isinstance(event, ClusterDestroyed):
                for node_id in list(self._on_node):
                    self.lose_node(node_id)

    def _known(self, placement_id: PlacementId) -> Job:
        job = self._jobs.get(placement_id)
        if job is None:
            raise PlacementNotFound(
                f"no placement {placement_id}; it has finished or expired, or the coordinator has changed"
            )
        return job

    def _keep(self, job: Job) -> None:
        """Remember a job and forget the oldest. The oldest one's slot stays promised until its node's next report."""
        self._jobs[job.placement_id] = job
        if len(self._jobs) > self._jobs_max:
            while (oldest := next(iter(self._jobs))) in self._leases:
                self._jobs.move_to_end(oldest)
            self._drop(oldest, self._jobs[oldest])

    def _release(self, placement_id: PlacementId, job: Job) -> None:
        if job.node_id is None or (key := self._counted_on.get(job.node_id, {}).pop(placement_id, None)) is None:
            return
        taken = self._promised[key]
        if taken.slots > 1:
            self._promised[key] = Promised(taken.slots - 1, taken.vram_bytes - job.vram_bytes)
        else:
            del self._promised[key]

    def _drop(self, placement_id: PlacementId, job: Job) -> None:
        del self._jobs[placement_id]
        self._lost.discard(placement_id)
        if job.node_id is not None and (on_node := self._on_node.get(job.node_id)) is not None:
            on_node.discard(placement_id)
            if not on_node:
                del self._on_node[job.node_id]

    def _note_session(self, session: str, node_id: NodeId, *, failed: bool) -> None:
        self._sessions[session] = StickySession(node_id=node_id, failed=failed, at_ms=self._clock.monotonic_ms())
        self._sessions.move_to_end(session)
        if len(self._sessions) > self._sessions_max:
            self._sessions.popitem(last=False)
