"""The invariants that are checked after every step of a simulation.

Each `invariant_*` takes the `Judge` and raises `BrokenError` with the violation. The judge replays the log by itself
from the bytes on disk, independently of the coordinator. It reads only what was appended since the last check, so
checking after every step is cheap.
"""

from collections.abc import Callable
from typing import Final

from tests.simulation.observer import ObservedCluster
from tests.simulation.quotas import count_held, find_excess
from tests.simulation.watcher import Seen, Watcher
from weft.ledger.availability.layer import commit_to
from weft.ledger.core.memory_use import held_bytes
from weft.ledger.core.replay import follow
from weft.ledger.core.state import State, state_digest
from weft.ledger.journal.envelope import Kind, wrap
from weft.model.attachment import Mode
from weft.model.batch import Batch, unseal
from weft.model.ids import Position
from weft.model.stripes import STRIPE_BYTES
from weft.testing.lying_member import FORGED_BYTES


class BrokenError(AssertionError):
    """An invariant is violated."""


class Judge:
    """Replays the log independently, and remembers values that must never decrease."""

    def __init__(self, cluster: ObservedCluster) -> None:
        self.cluster = cluster
        self.state = State()
        self.batches: list[Batch] = []
        self.causes: dict[str, Position] = {}
        self.grown: dict[tuple[str, str], int] = {}
        self.watchers: list[Watcher] = []
        self.digests: list[bytes] = []
        self.digest_checked_at: dict[str, int] = {}
        self.looks = 0

    def look(self) -> None:
        """Read the new batches, then check every invariant. Raises `BrokenError`."""
        self.looks += 1
        fresh = self._follow()
        for invariant in INVARIANTS:
            invariant(self)
        for batch in fresh:
            self.cluster.trace.note(f"batch {batch.position} with {len(batch.entries)} events")

    def grows(self, kind: str, name: str, value: int) -> None:
        """Check that a value has not decreased."""
        before = self.grown.get((kind, name), value)
        if value < before:
            raise BrokenError(f"{kind} of {name} fell from {before} to {value}")
        self.grown[kind, name] = value

    def commitment_of(self, position: Position) -> str:
        """The commitment of the batch at a position, as layers know it."""
        layer_machines = self.cluster.layer_machines
        assert layer_machines is not None, "only layers use commitments"
        batch, body = self.batches[position - 1], self.cluster.rows()[position - 1].body
        return commit_to(wrap(layer_machines.key, batch.cluster_id, Kind.BATCH, position, body))

    def _follow(self) -> list[Batch]:
        rows = self.cluster.rows()
        known = len(self.batches)
        if len(rows) < known:
            raise BrokenError(f"{known - len(rows)} batches that were synced are gone from the journal")
        for row in rows[known:]:
            sealed = unseal(row.body, Position(row.position))
            if (excess := find_excess(self.state, sealed.batch)) is not None:
                raise BrokenError(excess)
            self.state.merge(follow(self.state, sealed))
            self.batches.append(sealed.batch)
            self.digests.append(sealed.digest)
            for cause in {entry.cause for entry in sealed.batch.entries}:
                if "~" not in cause:
                    continue
                first = self.causes.setdefault(cause.partition("~")[0], sealed.batch.position)
                if first != sealed.batch.position:
                    raise BrokenError(f"request {cause} was carried out at {first} and at {sealed.batch.position}")
        return self.batches[known:]


def invariant_replay_gives_current_state(judge: Judge) -> None:
    """Replaying the log gives the same digest as each coordinator's state at that position."""
    for host in judge.cluster.hosts:
        state = host.state
        if state is None or state.marks.position != judge.state.marks.position:
            continue
        if state.marks.position == judge.digest_checked_at.get(host.hostname) and judge.looks % 16:
            continue
        judge.digest_checked_at[host.hostname] = state.marks.position
        if state_digest(state) != state_digest(judge.state):
            raise BrokenError(f"the state of {host.hostname} at {state.marks.position} is not what its log implies")


def invariant_every_coordinator_follows_the_log(judge: Judge) -> None:
    """Every coordinator's state results from the batches in the journal, in their order."""
    for host in judge.cluster.hosts:
        state = host.state
        if state is None or not 0 < state.marks.position <= len(judge.digests):
            continue
        if state.marks.log_digest != judge.digests[state.marks.position - 1]:
            raise BrokenError(f"{host.hostname} came to {state.marks.position} by another log than the journal's")


def invariant_no_coordinator_is_ahead_of_the_disk(judge: Judge) -> None:
    """No request reads unsynced batches, and no answer names a later position."""
    for host in judge.cluster.hosts:
        state = host.state
        if state is not None and state.marks.position > len(judge.batches):
            raise BrokenError(f"readers see {state.marks.position} and the disk has {len(judge.batches)}")
    promised = judge.cluster.observer.position_promised
    if promised > len(judge.batches):
        raise BrokenError(f"an answer named position {promised} and the disk has {len(judge.batches)}")


def invariant_writes_are_logged_once_acknowledged(judge: Judge) -> None:
    """Every acknowledged change has an event in the log, and its batch is in a layer if there are layers."""
    promised, layer_machines = judge.cluster.observer.causes_promised, judge.cluster.layer_machines
    for request_id, what in promised.items():
        position = judge.causes.get(request_id)
        if position is None:
            raise BrokenError(f"{what} was acknowledged under {request_id} and is not in the log")
        if layer_machines is not None and not layer_machines.keeps(judge.commitment_of(position)):
            raise BrokenError(f"{what} was acknowledged as available at {position}, and no layer has it")
    promised.clear()


def invariant_no_lie_is_committed(judge: Judge) -> None:
    """Only the lying members of a chain give an object this size."""
    if any(stored.size_bytes == FORGED_BYTES for stored in judge.state.objects.values()):
        raise BrokenError("a forged event is in the log")


def invariant_no_promise_was_broken(judge: Judge) -> None:
    """The observer found no broken promise at the moment of an answer."""
    if breaches := judge.cluster.observer.breaches:
        raise BrokenError(breaches[0])


def invariant_no_process_failed(judge: Judge) -> None:
    """No process logged an unexpected error, ended with one, or left an exception unhandled."""
    cluster = judge.cluster
    failures = [failure for machine in cluster.machines.values() for failure in machine.failures]
    errors = [error for host in cluster.hosts for error in host.errors]
    found = cluster.layer_machines.errors() if cluster.layer_machines is not None else []
    for met in (errors, found, failures, cluster.loop.mishaps):
        if met:
            raise BrokenError(met[0])


def invariant_watchers_see_the_log(judge: Judge) -> None:
    """Watchers receive every event of the log exactly once, in order, and nothing that is not synced."""
    for watcher in judge.watchers:
        if watcher.breaches:
            raise BrokenError(watcher.breaches[0])
        while watcher.fresh:
            seen = watcher.fresh.popleft()
            if seen.position > len(judge.batches):
                raise BrokenError(f"{watcher.name} saw {seen.position} and the disk has {len(judge.batches)}")
            batch = judge.batches[seen.position - 1]
            entry = batch.entries[seen.index]
            is_last = seen.index == len(batch.entries) - 1
            kind = type(entry.event).__name__
            due = Seen(batch.position, seen.index, is_last, entry.sequence, batch.at_ms, entry.cause, kind)
            if seen != due:
                raise BrokenError(f"{watcher.name} was handed {seen} and the log has {due}")


def invariant_slots_are_reserved_once(judge: Judge) -> None:
    """No more slots of a pool are reserved than were free at its node's last report."""
    coordinator = judge.cluster.host.coordinator
    if coordinator is None:
        return
    for key, promised in coordinator._jobs.promised.items():
        pool = coordinator._observations.pools_of(key[0]).get(key[1:])
        if promised.slots < 1 or pool is None or promised.slots > pool.slots_free:
            free = "gone" if pool is None else f"described with {pool.slots_free} free"
            raise BrokenError(f"{promised.slots} slots of {key} are promised, and the pool is {free}")


def invariant_engines_have_ready_pools(judge: Judge) -> None:
    """Every registered engine belongs to a pool that its node reports as ready, at the same address."""
    coordinator = judge.cluster.host.coordinator
    if coordinator is None:
        return
    for node_id in coordinator.bindings.owners:
        for binding in coordinator.bindings.of(node_id):
            replica_key = (binding.pool_id, binding.replica_id)
            pool = coordinator._observations.pools_of(node_id).get(replica_key) if node_id is not None else None
            if pool is None or not pool.ready or pool.url != binding.url:
                raise BrokenError(f"{binding.pool_id} of {node_id} is bound to {binding.url} and described as {pool}")


def invariant_one_writer_per_region(judge: Judge) -> None:
    """An exclusive attachment is the only one of its region, and a sealed region has none."""
    state = judge.state
    for region in state.regions.values():
        modes = [
            attachment.mode
            for attachment_id in region.attachment_ids
            if (attachment := state.attachments.get(attachment_id)) is not None
        ]
        if len(modes) != len(region.attachment_ids):
            raise BrokenError(f"region {region.name} names an attachment that is not there")
        if Mode.EXCLUSIVE in modes and (len(modes) > 1 or region.sealed):
            raise BrokenError(f"region {region.name} has {len(modes)} attachments, one of them exclusive")
    listed = sum(len(region.attachment_ids) for region in state.regions.values())
    if listed != len(state.attachments):
        raise BrokenError(f"{len(state.attachments)} attachments are open and regions name {listed}")


def invariant_generations_never_decrease(judge: Judge) -> None:
    """These never decrease: a region's generation and floor, a node's generation, and the log's term."""
    state = judge.state
    for region in state.regions.values():
        judge.grows("the generation", region.region_id, region.generation)
        judge.grows("the floor", region.region_id, region.floor)
        if region.floor > region.generation + 1:
            raise BrokenError(f"region {region.name} refuses generation {region.floor} before it was ever given")
    for node in state.nodes.values():
        judge.grows("the target", node.node_id, node.generation)
    if state.ledger is not None:
        judge.grows("the term", "the log", state.ledger.term)


def invariant_each_term_has_one_writer(judge: Judge) -> None:
    """A superseded writer may not have noticed yet, but it never shares its successor's term."""
    terms = [host.coordinator.writer.term for host in judge.cluster.hosts if host.coordinator is not None]
    if shared := [term for term in terms if term and terms.count(term) > 1]:
        raise BrokenError(f"term {shared[0]} has two writers")


def invariant_floor_admits_open_attachments(judge: Judge) -> None:
    """The floor never excludes an open attachment."""
    state = judge.state
    for region in state.regions.values():
        open_generations = [
            attachment.generation
            for attachment_id in region.attachment_ids
            if (attachment := state.attachments.get(attachment_id)) is not None
        ]
        if open_generations and min(open_generations) < region.floor:
            raise BrokenError(f"region {region.name} shuts out an attachment that is open")


def invariant_reserved_memory_is_correct(judge: Judge) -> None:
    """A node's reserved bytes equal the extents it holds, and its free memory is never negative."""
    state = judge.state
    charged: dict[str, int] = {}
    for node_id, region_ids in state.holdings.items():
        for region_id in region_ids:
            region = state.regions.get(region_id)
            if region is None:
                raise BrokenError(f"{node_id} holds region {region_id}, which is not there")
            charged[node_id] = charged.get(node_id, 0) + sum(
                extent.size_bytes for extent in region.held_by(node_id) if extent.index not in region.lost_extents
            )
    for node in state.nodes.values():
        if node.reserved_bytes != charged.get(node.node_id, 0) or node.free_bytes < 0:
            raise BrokenError(
                f"{node.node_id} is charged with {node.reserved_bytes} bytes and holds {charged.get(node.node_id, 0)}"
            )


def invariant_memory_uses_are_correct(judge: Judge) -> None:
    """The total that a quota limits is the sum of the user's regions, also in a state that came from a snapshot."""
    for state in (judge.state, *(host.state for host in judge.cluster.hosts if host.state is not None)):
        counted = count_held(state)
        for user in sorted({*counted, *state.memory_uses.keys()}):
            if (total := held_bytes(state, user)) != counted[user]:
                raise BrokenError(f"user {user!r} is charged with {total} bytes and holds {counted[user]}")


def invariant_layouts_do_not_overlap(judge: Judge) -> None:
    """Every stripe of a region belongs to one extent, every extent has its own index, and none is empty."""
    for region in judge.state.regions.values():
        if judge.grown.get(("layout", region.region_id)) == region.layout.generation:
            continue
        judge.grows("layout", region.region_id, region.layout.generation)
        next_stripe = 0
        for band in region.layout.bands:
            if band.first_stripe != next_stripe or sum(extent.stripes for extent in band.extents) != band.stripes:
                raise BrokenError(f"region {region.name} has a band that does not follow from the one before")
            if any(extent.stripes < 1 for extent in band.extents):
                raise BrokenError(f"region {region.name} has an empty extent")
            for extent in band.extents:
                if len({replica.node_id for replica in extent.replicas}) != len(extent.replicas) or not extent.replicas:
                    raise BrokenError(f"extent {extent.index} of region {region.name} is on {extent.replicas}")
            next_stripe += band.stripes
        indices = [extent.index for extent in region.layout.extents()]
        if next_stripe * STRIPE_BYTES != region.reserved_bytes or sorted(set(indices)) != indices:
            raise BrokenError(f"region {region.name} has {next_stripe} stripes in extents {indices}")


def invariant_lenders_keep_generations(judge: Judge) -> None:
    """A lender's minimum generation never decreases while it holds an extent, and it never holds more than it lends."""
    for machine in judge.cluster.machines.values():
        memory = machine.memory
        if memory is None:
            continue
        if memory.held_bytes > machine.lend_bytes:
            raise BrokenError(f"{machine.name} holds {memory.held_bytes} bytes and lends {machine.lend_bytes}")
        for region_id, generation in memory.gates.items():
            hostname = f"{machine.name}/{machine.incarnation}/{memory.gates_closed[region_id]}"
            judge.grows("the gate", f"{region_id} on {hostname}", generation)


def invariant_lost_extents_stay_lost(judge: Judge) -> None:
    """A lost extent never counts as held again, because it belongs to one run of its node."""
    for region in judge.state.regions.values():
        judge.grows("the lost extents", region.region_id, len(region.lost_extents))
        for extent in region.layout.extents():
            for replica in extent.replicas if extent.index not in region.lost_extents else ():
                node = judge.state.nodes.get(replica.node_id)
                if node is None or node.incarnation != replica.incarnation:
                    raise BrokenError(f"extent {extent.index} of {region.name} counts as held by an ended incarnation")


INVARIANTS: Final[tuple[Callable[[Judge], None], ...]] = tuple(
    value for name, value in sorted(globals().items()) if name.startswith("invariant_")
)
