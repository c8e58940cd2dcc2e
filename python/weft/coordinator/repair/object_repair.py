"""Object repair: takes in the nodes' reports about their copies, and tells nodes which copies to make, check or delete.

`ObjectRepair` submits what a report changes, keeps what is not in the log (free space, which nodes have listed all
their objects), and makes a new plan when objects or nodes have changed. Each node gets its part of the plan in the
answer to its next heartbeat, and a waiting heartbeat is answered when its node's part changes.

After a start, each node lists everything it holds. Until its list is complete, a node gets no copies and deletes none,
and its copies count as the log has them. A copy that the log has and the list lacks is missing. Each list is requested
under a number that is new for every incarnation of a node and every process, so an answer to another process's request
never counts.

A deleted object is deleted on every node that has it according to the log, and also where a copy was ordered and not
reported yet. Such a copy is recalled until the node has reported what happened to it.

A plan is replaced when something it depends on has changed. A large plan is not replaced for every reported copy, since
planning would take longer than copying: it is replaced when a quarter of it is done, or at the next sweep.

How many objects are repaired at once is decided in `ledger/core/object_repair_plan.py`.

What if this process dies while a plan is carried out? Its successor begins a new term, so its generations are higher.
It asks every node for its list and plans from that.
"""

from collections.abc import Mapping, Set
from typing import Final

import msgspec

from weft.api.heartbeat import OBJECT_REPORTS_MAX, CopyOrder, StoreReport, StoreTarget
from weft.api.objects import NOT_LISTED_YET
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.placement_nodes import Roster
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.ledger.core.command_fields import GENERATION_SEEN_MAX
from weft.ledger.core.hash_ring import FilteredRing, Ring
from weft.ledger.core.object_placement import takers
from weft.ledger.core.object_repair_index import Need, Replication
from weft.ledger.core.object_repair_plan import RepairBudget, RepairPlan, plan
from weft.ledger.core.object_stores import StoreNode, Stores
from weft.ledger.core.silent_nodes import Standing
from weft.ledger.core.state import Draft
from weft.model.commands import ReportReplicas
from weft.model.events import (
    ClusterDestroyed,
    Event,
    NodeIncarnated,
    NodeRemoved,
    ObjectDeleted,
    ObjectRegistered,
    ReplicaAdded,
    ReplicaRemoved,
)
from weft.model.ids import Generation, Incarnation, NodeId
from weft.model.node import NodeStatus
from weft.model.object import ObjectHash, StoredObject, is_content_hash
from weft.runtime.telemetry import Metrics

DOUBTS_PER_NODE_MAX: Final = 1_024
"""Copies that one node is asked to verify again. Further doubts are ignored."""

_TERM_SPAN: Final = 2**32
"""Generations per term. A JSON number keeps 53 bits: space for two million terms of four billion generations."""
_GONE: Final = frozenset({"missing", "corrupt", "dropped"})
_AWAY: Final = frozenset({Standing.OFFLINE, Standing.GONE})
_UNKNOWN: Final = StoreTarget(plan=0, inventory=0)
_DONE_SHARE: Final = 4
"""The plan is replaced when one in this many of its tasks was reported; a plan of up to this many, at every report."""


class _StoreRecord:
    """What one incarnation of a node has reported about its object store."""

    __slots__ = (
        "checks",
        "ended",
        "free_bytes",
        "incarnation",
        "inventory",
        "listed",
        "recalled",
        "target",
        "used_bytes",
    )

    def __init__(self, incarnation: Incarnation, inventory: int, generation: Generation) -> None:
        self.incarnation = incarnation
        self.inventory = inventory
        self.listed: set[ObjectHash] | None = set()
        self.free_bytes = 0
        self.used_bytes = 0
        self.checks: dict[ObjectHash, None] = {}
        self.recalled: dict[ObjectHash, None] = {}
        self.ended: set[str] = set()
        self.target = StoreTarget(plan=generation, inventory=inventory)

    @property
    def is_known(self) -> bool:
        """Whether the node has listed everything it holds."""
        return self.listed is None


class ObjectRepair:
    """Plans copies and deletions so that every object has the wanted number of copies.

    `initialize` follows the replay of the log, and `begin_term` each time this coordinator becomes the writer. For each
    heartbeat, `receive` takes in the node's report, and `target` is what the answer tells the node to do.
    """

    def __init__(
        self,
        writer: Writer,
        beats: Heartbeats,
        roster: Roster,
        reachability: Reachability,
        metrics: Metrics,
    ) -> None:
        self._reachability = reachability
        self._cut_off = frozenset[NodeId]()
        self._writer = writer
        self._beats = beats
        self._roster = roster
        self._budget = RepairBudget()
        self._records: dict[NodeId, _StoreRecord] = {}
        self._storeless: set[NodeId] = set()
        self._nodes = Stores()
        self._replication = Replication(self._nodes)
        # Dictionaries without values instead of sets, because a simulation must be repeatable and a set has no order.
        self._changed_nodes: dict[NodeId, None] = {}
        self._takers: tuple[Ring, FilteredRing] | None = None
        self._changed_objects: dict[ObjectHash, None] = {}
        self._late: list[NodeId] = []
        self._last_generation = 0
        self.plan = RepairPlan(generation=Generation(0))
        self._is_stale = True
        """Whether something that the plan depends on has changed."""
        self._reported_count = 0
        """Tasks that nodes have reported on since the plan was made."""
        self._copying: dict[ObjectHash, list[NodeId]] = {}
        self._dropping: dict[ObjectHash, list[NodeId]] = {}
        self._recalled_from: dict[ObjectHash, dict[NodeId, None]] = {}
        self._stale_targets: dict[NodeId, None] = {}
        """The nodes whose target must be computed again."""
        self._changes = metrics.counter("weft_replicas_total", "Copies gained and lost, by cause.", ("change",))
        self._failures = metrics.counter("weft_copies_failed_total", "Copies a node could not make.")
        metrics.gauge(
            "weft_objects",
            "Registered objects, including deleted ones that nodes still hold.",
            lambda: len(writer.state.objects),
        )
        metrics.gauge(
            "weft_objects_restless",
            "Under- or over-replicated objects.",
            lambda: sum(self._replication.count(need) for need in Need if need is not Need.AWAITED),
        )
        metrics.gauge(
            "weft_objects_deleting",
            "Deleted objects that nodes still hold.",
            lambda: self.replication.deleted_count,
        )
        metrics.gauge("weft_copies_planned", "Copies currently planned.", lambda: len(self.plan.copies))

    def initialize(self) -> None:
        """Start with the objects and nodes of the replayed state."""
        state = self._writer.state
        self._changed_nodes.update(dict.fromkeys(state.nodes.keys()))
        self._changed_objects.update(dict.fromkeys(state.objects.keys()))
        self._follow()
        self._replication.settle()

    @property
    def nodes(self) -> Stores:
        """The nodes' stores, brought up to date."""
        self._follow()
        return self._nodes

    def used_bytes(self) -> int:
        """The space that objects use on the nodes that take copies, as these have reported."""
        return sum(record.used_bytes for node_id, record in self._records.items() if self._takes(node_id))

    def _takes(self, node_id: NodeId) -> bool:
        store = self.nodes.get(node_id)
        return store is not None and store.takes

    @property
    def takers(self) -> FilteredRing:
        """The ring of the nodes that take copies; computed again only when that set of nodes changes."""
        nodes, ring = self.nodes, self._roster.ring
        if self._takers is None or self._takers[0] is not ring:
            self._takers = ring, takers(nodes, ring)
        return self._takers[1]

    @property
    def replication(self) -> Replication:
        """The replication state of the objects, brought up to date."""
        self._follow()
        return self._replication

    async def receive(
        self, node_id: NodeId, incarnation: Incarnation, said: StoreReport, *, is_of_uploads: bool = False
    ) -> None:
        """Take in a node's report about its objects, and submit the changes that follow from it.

        After a report that `is_of_uploads`, planning waits for the next sweep. The other targets of a put report a
        moment later, and a plan would have them copy what they are receiving.
        """
        # A node that restarts sends its first heartbeat without a report.
        self._storeless.discard(node_id)
        record = self._records.get(node_id)
        if record is None or record.incarnation != incarnation:
            seen = max(said.plan, said.inventory)
            record = self._records[node_id] = _StoreRecord(incarnation, self._next(seen), self._next(seen))
            self._stale_targets[node_id] = None
        elif said.plan > record.target.plan:
            # The record was made from a delayed heartbeat, and the node ignores plans below the one that it has.
            record.target = msgspec.structs.replace(record.target, plan=self._next(said.plan))
        record.free_bytes, record.used_bytes = said.free_bytes, said.used_bytes
        self._changed_nodes[node_id] = None
        is_news = bool(said.findings)
        is_all = False
        held = [ObjectHash(one.hash) for one in said.findings if one.state == "held"]
        gone = [(ObjectHash(one.hash), one.state) for one in said.findings if one.state in _GONE]
        self._failures.add(sum(1 for one in said.findings if one.state == "failed"))
        if record.listed is not None and said.inventory == record.inventory:
            record.listed.update(held)
            record.listed.difference_update(object_hash for object_hash, _ in gone)
            if said.complete:
                gone += [(object_hash, "missing") for object_hash in self._unlisted(node_id, record.listed)]
                is_news = is_all = True
        for one in said.findings:
            record.checks.pop(ObjectHash(one.hash), None)
            if one.state != "held":
                self._forget_recall(node_id, ObjectHash(one.hash))
            if one.state != "failed":
                record.ended.add(one.hash)
            for doubted in one.doubted:
                self.doubt(NodeId(doubted), ObjectHash(one.hash))
        shown = set(held)
        gone = [one for one in gone if one[0] not in shown]
        # One heartbeat may report more objects than fit into one command.
        for start in range(0, len(held) + len(gone), OBJECT_REPORTS_MAX):
            end, behind = start + OBJECT_REPORTS_MAX, len(held)
            command = ReportReplicas(
                node_id=node_id,
                incarnation=incarnation,
                held=tuple(held[start:end]),
                gone=tuple(gone[max(0, start - behind) : max(0, end - behind)]),
            )
            await self._writer.submit(command, internal_cause(f"beat:{node_id}"))
        if is_all:
            # Only now: if a command above failed, the node's next report makes up for it.
            record.listed = None
            self._changed_nodes[node_id] = None
        if is_news:
            self._stale_targets[node_id] = None
            if not is_of_uploads:
                self.replan_when_due(len(said.findings))

    def can_verify(self, node_id: NodeId, object_hash: ObjectHash, *, now: bool = False) -> bool:
        """Whether a node has an object store and can verify its copy; with `now`, without first coming back online."""
        if node_id not in self._records or not is_content_hash(object_hash):
            return False
        return not now or self.nodes.get(node_id) is not None

    def doubt(self, node_id: NodeId, object_hash: ObjectHash) -> None:
        """Ask a node to verify a copy that a reader or another node has doubts about."""
        record = self._records.get(node_id)
        if record is not None and len(record.checks) < DOUBTS_PER_NODE_MAX and is_content_hash(object_hash):
            record.checks[object_hash] = None
            self._stale_targets[node_id] = None
            self.replan_when_due()

    def has_news(self, node_id: NodeId, said: StoreReport) -> bool:
        """Whether a node's target has changed since the one its report names."""
        target = self.target(node_id)
        return target.plan != said.plan or target.inventory != said.inventory

    def target(self, node_id: NodeId) -> StoreTarget:
        """The part of the plan that a node carries out."""
        record = self._records.get(node_id)
        return record.target if record is not None else _UNKNOWN

    def note_storeless(self, node_id: NodeId) -> None:
        """Note that this incarnation of a node has no object store."""
        self._storeless.add(node_id)

    def passed_over(self, found: StoredObject, but: Set[NodeId], count_max: int) -> Mapping[NodeId, str]:
        """At most `count_max` nodes that normally take copies but cannot take this object now, each with the reason.

        An offline node is included unless it reported that it has no store, even if this process has never heard from
        it: unknown nodes must not make the cluster look smaller. A draining node is not included.
        """
        nodes, reasons = self.nodes, dict[NodeId, str]()
        for node in self._writer.state.nodes.values():
            is_out = node.incarnation is None or node.node_id in self._storeless or node.drained
            if is_out or node.node_id in but or node.status is NodeStatus.DRAINING:
                continue
            if len(reasons) >= count_max:
                break
            seen = nodes.get(node.node_id)
            if seen is None:
                reasons[node.node_id] = "it is offline"
            elif self._beats.standing(node) is not Standing.ONLINE:
                reasons[node.node_id] = "it is unresponsive"
            elif node.node_id in self._cut_off:
                reasons[node.node_id] = "other machines cannot reach it"
            elif not seen.takes:
                reasons[node.node_id] = NOT_LISTED_YET
            elif seen.free_bytes < found.size_bytes:
                reasons[node.node_id] = f"it has {seen.free_bytes} bytes free"
        return reasons

    def replan_when_due(self, reported_count: int = 1) -> None:
        """Plan again after `reported_count` reports, unless the plan is large compared with what was reported since."""
        self._reported_count += reported_count
        if self._reported_count * _DONE_SHARE >= len(self.plan.copies) + len(self.plan.drops):
            self.replan()

    def replan(self) -> None:
        """Make a new plan if needed, and answer the heartbeats of nodes whose part changed. Safe to repeat."""
        self._follow()
        self._reported_count = 0
        if self._is_stale:
            self._is_stale = False
            self._mark_planned()
            self._make_plan()
            self._mark_planned()
        charged, self._stale_targets = self._stale_targets, {}
        if not charged:
            return
        copies: dict[NodeId, list[CopyOrder]] = {}
        drops: dict[NodeId, list[str]] = {}
        for copy in self.plan.copies:
            order = CopyOrder(hash=copy.object_hash, size_bytes=copy.size_bytes, sources=list(copy.sources))
            copies.setdefault(copy.target, []).append(order)
        for drop in self.plan.drops:
            drops.setdefault(drop.node_id, []).append(drop.object_hash)
        for node_id in charged:
            if (record := self._records.get(node_id)) is not None:
                dropped = [*record.recalled, *(one for one in drops.get(node_id, []) if one not in record.recalled)]
                self._set_target(node_id, record, copies.get(node_id, []), dropped)

    def begin_term(self) -> None:
        """Forget all reports at the start of a term, because another coordinator has given the nodes targets since."""
        self._changed_nodes.update(dict.fromkeys(self._records))
        self._records.clear()
        self._recalled_from.clear()

    def on_merged(self, draft: Draft, events: list[Event]) -> None:
        """Note what a batch changed, and forget the reports of nodes that left or restarted."""
        self._changed_objects.update(dict.fromkeys(draft.objects.changed))
        self._changed_nodes.update(dict.fromkeys(draft.nodes.changed))
        revived = False
        for event in events:
            if isinstance(event, NodeRemoved | NodeIncarnated):
                self._forget(event.node_id)
            elif isinstance(event, ClusterDestroyed):
                for node_id in [*self._records, *self._storeless]:
                    self._forget(node_id)
            elif isinstance(event, ObjectDeleted):
                self._recall(event.object_hash)
            elif isinstance(event, ObjectRegistered):
                revived = revived or event.object_hash in self._dropping
                for node_id in list(self._recalled_from.get(event.object_hash, ())):
                    self._forget_recall(node_id, event.object_hash)
                    self._stale_targets[node_id] = None
            elif isinstance(event, ReplicaAdded):
                self._changes.add(1, "added")
            elif isinstance(event, ReplicaRemoved):
                self._changes.add(1, event.reason)
        if revived:
            # Before any heartbeat is answered, so that no node is still told to delete its copy.
            self.replan()

    def _forget(self, node_id: NodeId) -> None:
        """Forget the reports of a node that left or restarted."""
        self._storeless.discard(node_id)
        if (record := self._records.get(node_id)) is not None:
            for object_hash in list(record.recalled):
                self._forget_recall(node_id, object_hash)
            del self._records[node_id]

    def _recall(self, object_hash: ObjectHash) -> None:
        """Recall the ordered copies of a deleted object: the nodes delete them on arrival."""
        for node_id in self._copying.get(object_hash, ()):
            if (record := self._records.get(node_id)) is not None:
                record.recalled[object_hash] = None
                self._recalled_from.setdefault(object_hash, {})[node_id] = None
                self._stale_targets[node_id] = None

    def _forget_recall(self, node_id: NodeId, object_hash: ObjectHash) -> None:
        """Stop recalling a copy."""
        if (nodes := self._recalled_from.get(object_hash)) is not None and node_id in nodes:
            del self._records[node_id].recalled[object_hash]
            del nodes[node_id]
            if not nodes:
                del self._recalled_from[object_hash]

    def _mark_planned(self) -> None:
        """Mark the targets of all nodes in the plan to be computed again."""
        for named in (self._copying, self._dropping):
            for nodes in named.values():
                self._stale_targets.update(dict.fromkeys(nodes))

    def _make_plan(self) -> None:
        """Plan for the current objects, and index the plan by object."""
        generation = Generation(self._last_generation)
        if any(self._replication.count(need) for need in (Need.SHORT, Need.SURPLUS, Need.DELETING)):
            # Reading the ring brings it up to date, which is a waste if there is nothing to plan.
            self.plan = plan(self._replication, self._nodes, self._roster.ring, self._budget, generation)
        else:
            self.plan = RepairPlan(generation=generation)
        self._copying, self._dropping = {}, {}
        for copy in self.plan.copies:
            self._copying.setdefault(copy.object_hash, []).append(copy.target)
        for drop in self.plan.drops:
            self._dropping.setdefault(drop.object_hash, []).append(drop.node_id)

    def _set_target(self, node_id: NodeId, record: _StoreRecord, copies: list[CopyOrder], drops: list[str]) -> None:
        """Set a node's target, under a new generation if it differs from the one before.

        A task that the node reported as done and that is needed again also gets a new generation, because the node
        does not repeat finished tasks.
        """
        before = record.target
        checks = list[str](record.checks)
        ended, record.ended = record.ended, set()
        is_same = (before.copies, before.drops, before.checks) == (copies, drops, checks)
        if is_same and ended.isdisjoint([*drops, *checks, *(copy.hash for copy in copies)]):
            return
        record.target = msgspec.structs.replace(
            before, plan=self._next(before.plan), copies=copies, drops=drops, checks=checks
        )
        self._beats.answer(node_id)

    def _follow(self) -> None:
        """Bring nodes and objects up to date: those that changed, and the nodes that have been silent for a while."""
        late = self._beats.late()
        if (cut_off := self._reachability.cut_off()) != self._cut_off:
            self._changed_nodes.update(dict.fromkeys(sorted(cut_off ^ self._cut_off)))
            self._cut_off = cut_off
        if not (late or self._late or self._changed_nodes or self._changed_objects):
            return
        changed_nodes = self._changed_nodes | dict.fromkeys([*late, *self._late])
        self._changed_nodes, self._late = {}, late
        for node_id in changed_nodes:
            before, now = self._nodes.get(node_id), self._describe(node_id)
            if now == before:
                continue
            self._is_stale = True
            self._nodes.put(node_id, now)
            if (before is not None and before.takes) is not (now is not None and now.takes):
                self._takers = None
            if before is None or now is None or before.counts is not now.counts:
                self._replication.review(node_id)
        if self._changed_objects:
            changed_objects, self._changed_objects = self._changed_objects, {}
            self._is_stale = True
            for object_hash in changed_objects:
                self._replication.note(object_hash, self._writer.state.objects.get(object_hash))

    def _describe(self, node_id: NodeId) -> StoreNode | None:
        """A node's store as planning sees it now; None if the node is offline or gone."""
        node = self._writer.state.nodes.get(node_id)
        if node is None or (standing := self._beats.standing(node)) in _AWAY:
            return None
        record = self._records.get(node_id)
        heard = record is not None and standing in (Standing.ONLINE, Standing.DRAINING)
        stays = standing is not Standing.DRAINING and not node.drained
        return StoreNode(
            zone=node.zone,
            free_bytes=record.free_bytes if record is not None else 0,
            counts=stays,
            takes=heard and stays and record is not None and record.is_known and node_id not in self._cut_off,
            gives=heard,
        )

    def _unlisted(self, node_id: NodeId, named: set[ObjectHash]) -> list[ObjectHash]:
        """The objects that a node holds, or held when it went offline, according to the log, and has not listed."""
        return [object_hash for object_hash in self.replication.held_by(node_id) if object_hash not in named]

    def _next(self, seen: int) -> Generation:
        """A new generation for a node, higher than those of earlier terms and than `seen`, which the node has.

        The log does not have these numbers, so only the node knows how far an earlier term got.
        """
        state = self._writer.state
        assert state.ledger is not None, "a ledger is opened before heartbeats are answered"
        # Terms that earlier versions began have no first generation.
        begin = max(state.generations.first, state.ledger.term * _TERM_SPAN)
        self._last_generation = max(self._last_generation, begin) + 1
        return Generation(max(self._last_generation, min(seen, GENERATION_SEEN_MAX) + 1))
