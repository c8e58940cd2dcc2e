"""The simulator: `python -m tests.simulation.sim --seeds 200`. Runs clusters with random faults and checks their
invariants.

Each seed is one run. Every step draws a random action and lets some time pass, and then checks every `invariant_*`.
After the last step the faults stop, and the cluster must recover within a limited time. Every running node must be
online and hold exactly what it should, every other node must be known to be gone, and no plan may be open. A
coordinator that restarts and reads its log must find nothing left to do.

A failed run prints its seed and the command to repeat it. It fails the same way every time.
"""

import argparse
import contextlib
import functools
import gc
import multiprocessing
import random
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TextIO

import msgspec

from tests.simulation.actions import Actions
from tests.simulation.chain_actions import ChainActions
from tests.simulation.invariants import BrokenError, Judge
from tests.simulation.observer import ObservedCluster
from weft.ledger.core.holdings import target_extents
from weft.ledger.core.replay import follow
from weft.ledger.core.state import State, state_digest
from weft.ledger.journal.envelope import Kind, unwrap
from weft.model.availability import LayerStanding
from weft.model.batch import unseal
from weft.model.errors import JournalDamaged, QuotaExceeded
from weft.model.events import (
    ClusterDestroyed,
    ExtentCopied,
    NodeDrained,
    NodeIncarnated,
    NodeLost,
    RegionPlanned,
    ReplicaAdded,
    ReplicaRemoved,
    TermOpened,
)
from weft.model.ids import NodeId, Position
from weft.model.node import NodeStatus
from weft.model.region import RegionState, Replica
from weft.testing.coordinator_machine import REMARKS
from weft.testing.lender_machine import SimulatedMachine
from weft.testing.loop import StuckError

AGENTS = 50
STEPS = 400
_STEP_S_MEAN = 0.35
_COLLECT_STEPS = 50
_REST_S_MAX = 300.0
"""How long recovery may take: a reservation may need a minute and a half, and detecting a lost node a minute."""
_FLUSH_EVERY_S = 60.0
"""Writers flush this often during a long recovery. An extent with unflushed pages moves only after their flush, and a
coordinator that has waited two minutes for it leaves the extent where it is for an hour."""
_QUIET_S = 15.0
"""How long the cluster must stay unchanged afterwards: five heartbeats of every node."""


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a run."""

    seed: int
    run_s: float
    recovery_s: float
    lines: int
    digest: str
    batches: int
    counts: dict[str, int]


class SimulationFailedError(Exception):
    """A run that violated an invariant."""

    def __init__(self, seed: int, step: int, what: str, last: list[str]) -> None:
        super().__init__(f"seed {seed}, step {step}: {what}")
        self.seed, self.step, self.what, self.last = seed, step, what, last


def kind_of(seed: int) -> tuple[bool, bool]:
    """Whether a seed's cluster has availability layers, and whether two coordinators share its journal."""
    return seed % 4 in (2, 0), seed % 4 in (3, 0)


class Simulation:
    """One run of a cluster."""

    def __init__(
        self,
        seed: int,
        *,
        agents: int = AGENTS,
        steps: int = STEPS,
        uses_regions: bool = False,
        uses_quotas: bool = False,
        members: int = 0,
        out: TextIO | None = None,
    ) -> None:
        rng = random.Random(f"simulation {seed}")
        layered, paired = (False, False) if members else kind_of(seed)
        self.seed = seed
        self.steps = steps
        self.cluster = ObservedCluster(
            seed,
            agents=agents,
            lend_stripes=64,
            on_memory=rng.random() < 0.25 and not (layered or paired or members),
            cloud=rng.random() < 0.7,
            layered=layered,
            on_chain=rng.random() < 0.5,
            paired=paired,
            members=members,
            out=out,
        )
        self.actions = (ChainActions if members else Actions)(
            self.cluster, rng, uses_regions=uses_regions, uses_quotas=uses_quotas
        )
        self.judge = Judge(self.cluster)
        self.judge.watchers = self.actions.watchers
        self._rng = rng
        self._step = 0

    def run(self) -> Outcome:
        """Run the simulation. Raises `SimulationFailedError`."""
        # An unhandled exception is reported on garbage collection, which must happen at the same step every time.
        gc.collect()
        gc.disable()
        try:
            self._run_steps()
            run_s = self.cluster.loop.time()
            self._recover()
            recovery_s = self.cluster.loop.time() - run_s
            self._check_stability()
            self._replay_all()
            self._rebuild_from_the_primary()
        except (BrokenError, StuckError, JournalDamaged) as error:
            raise SimulationFailedError(self.seed, self._step, str(error), self.cluster.trace.last()) from error
        finally:
            self.cluster.close()
            gc.enable()
        trace = self.cluster.trace
        return Outcome(
            seed=self.seed,
            run_s=run_s,
            recovery_s=recovery_s,
            lines=trace.count,
            digest=trace.digest,
            batches=len(self.judge.batches),
            counts=self._counts(),
        )

    def _run_steps(self) -> None:
        self.cluster.start_hosts()
        for machine in self.cluster.machines.values():
            if machine.rack is not None and self._rng.random() < 0.5:
                machine.rack.start("p0", 2, ("small",))
            if self._rng.random() < 0.9:
                machine.start()
        for watcher in self.actions.watchers:
            watcher.start()
        for step in range(1, self.steps + 1):
            self._step = step
            self.actions.act()
            self.cluster.loop.run_for(min(10.0, self._rng.expovariate(1 / _STEP_S_MEAN)))
            if self._step % _COLLECT_STEPS == 0:
                gc.collect()
            self.judge.look()

    def _recover(self) -> None:
        self.actions.relent()
        deadline_s = self.cluster.loop.time() + _REST_S_MAX
        flush_s = self.cluster.loop.time() + _FLUSH_EVERY_S
        while (unrest := self._unrest()) is not None:
            if self.cluster.loop.time() >= deadline_s:
                raise BrokenError(f"no rest {_REST_S_MAX:.0f} s after the last fault: {unrest}")
            self.actions.tidy()
            if self.cluster.loop.time() >= flush_s:
                flush_s += _FLUSH_EVERY_S
                for borrower in self.actions.borrowers:
                    borrower.flush_all()
            self.cluster.loop.run_for(1.0)
            self.judge.look()

    def _check_stability(self) -> None:
        """A restarted coordinator must find nothing to do, and no node may carry a task out twice."""
        cluster, known = self.cluster, len(self.judge.batches)
        steps = {name: machine.memory.steps for name, machine in cluster.machines.items() if machine.memory is not None}
        for host in cluster.hosts:
            host.kill()
        for host in cluster.hosts:
            host.start()
        cluster.loop.run_for(_QUIET_S)
        self.judge.look()
        events = [entry.event for batch in self.judge.batches[known:] for entry in batch.entries]
        if extra := [event for event in events if not isinstance(event, TermOpened)]:
            raise BrokenError(f"a coordinator that started anew at rest found something to do: {extra[0]!r}")
        for name, machine in cluster.machines.items():
            if machine.memory is not None and machine.memory.steps != steps.get(name):
                raise BrokenError(f"{name} carried its target out twice")
        if (unrest := self._unrest()) is not None:
            raise BrokenError(f"rest did not last: {unrest}")

    def _replay_all(self) -> None:
        """Replay the whole log from the beginning without interruption."""
        state = State()
        for row in self.cluster.rows():
            state.merge(follow(state, unseal(row.body, Position(row.position))))
        if state_digest(state) != state_digest(self.judge.state):
            raise BrokenError("replaying the whole log gives another state than following it did")

    def _rebuild_from_the_primary(self) -> None:
        """Rebuild the state from the primary's blobs alone, which must have every batch once."""
        layer_machines = self.cluster.layer_machines
        if layer_machines is None:
            return
        batches: dict[Position, bytes] = {}
        for blob in layer_machines.primary.blobs().values():
            envelope = unwrap(blob, [layer_machines.key.public])
            if (
                envelope.kind is Kind.BATCH
                and batches.setdefault(Position(envelope.sequence), envelope.payload) != envelope.payload
            ):
                raise BrokenError(f"the primary has two batches for position {envelope.sequence}")
        state = State()
        for position in sorted(batches):
            if position != state.marks.position + 1:
                raise BrokenError(f"the primary has nothing for position {state.marks.position + 1}")
            state.merge(follow(state, unseal(batches[position], position)))
        if state_digest(state) != state_digest(self.judge.state):
            raise BrokenError(
                f"the primary leads to position {state.marks.position} and another state than the journal, which is "
                f"at {self.judge.state.marks.position}"
            )

    def _unrest(self) -> str | None:
        """Why the cluster has not recovered yet, or None."""
        cluster, state = self.cluster, self.cluster.host.state
        if state is None or cluster.host.coordinator is None:
            return "the coordinator does not serve"
        if self.actions.under_way:
            return "programs still wait for answers"
        if (what := self._availability_unrest(state)) is not None:
            return what
        if state.cluster is None:
            return "the cluster has not been founded again"
        for watcher in self.actions.watchers:
            if watcher.position != state.marks.position:
                return f"{watcher.name} has seen {watcher.position} of {state.marks.position}"
        for region in state.regions.values():
            if region.state in (RegionState.PLANNED, RegionState.DELETING):
                return f"region {region.name} is {region.state}"
        if (what := self._extent_unrest(state)) is not None:
            return what
        online = cluster.online()
        for name, machine in cluster.machines.items():
            node = state.nodes.get(NodeId(name))
            if machine.leaving and machine.process is not None:
                return f"{name} has not left"
            if not machine.is_running:
                if node is not None and node.incarnation is not None and node.status is not NodeStatus.OFFLINE:
                    return f"{name} does not run and is {node.status}"
                continue
            if node is None or name not in online:
                return f"{name} runs and is {'unknown' if node is None else node.status}"
            if node.incarnation != machine.incarnation:
                return f"{name} has an incarnation that the log does not know yet"
            if node.drained:
                return f"{name} is drained"
            if (what := self._engine_unrest(machine)) is not None:
                return what
            wanted = {
                (passed.region.region_id, passed.extent.index): passed.extent.size_bytes
                for passed in target_extents(state, NodeId(name))
            }
            passed = machine.memory.held if machine.memory is not None else {}
            if wanted != passed:
                return f"{name} holds {len(passed)} extents and should hold {len(wanted)}"
            if machine.shelf.bad:
                return f"{name} keeps {len(machine.shelf.bad)} copies that went bad"
            if not cluster.host.coordinator._beats.holds(NodeId(name), node.generation):
                return f"{name} has not confirmed that it holds its target"
        return self._object_unrest(state)

    def _extent_unrest(self, state: State) -> str | None:
        """Check that no extent is copied or has a replica too many, and that nothing more can be done for any.

        An extent keeps all of its replicas while every holder is offline, because any of them may be the one to return.
        """
        for region in state.regions.values():
            kept = [extent for extent in region.layout.extents() if extent.index not in region.lost_extents]
            surplus = [extent for extent in kept if len(extent.replicas) > region.replicas_wanted]
            if region.copies or not all(_is_away(state, replica) for extent in surplus for replica in extent.replicas):
                return f"extents of region {region.name} are being moved"
        coordinator = self.cluster.host.coordinator
        # Extents may move to such a node as soon as that ends, as it does for a coordinator that starts anew.
        if coordinator and (unusable := coordinator._extents._reachability.unusable() & set(self.cluster.online())):
            return f"{min(unusable)} still counts as silent or cut off"
        return "extents have too few replicas" if coordinator and not coordinator._extents.is_idle else None

    def _availability_unrest(self, state: State) -> str | None:
        """Check that the primary has everything, and that every other coordinator has read the whole log."""
        for host in self.cluster.hosts:
            if host.state is None or host.state.marks.position != state.marks.position:
                return f"{host.hostname} has not followed to {state.marks.position}"
        coordinator = self.cluster.host.coordinator
        if coordinator is None or coordinator.availability is None:
            return None
        now = coordinator.availability.state.now
        if now.standing is not LayerStanding.HEALTHY or now.unshipped or now.pending:
            return f"availability is {now.standing}, {now.unshipped} batches unshipped, {now.pending} pending"
        return None

    def _engine_unrest(self, machine: SimulatedMachine) -> str | None:
        """Check that the coordinator knows a machine's engines correctly, has their addresses, and has no slots
        reserved.
        """
        coordinator, rack, node_id = self.cluster.host.coordinator, machine.rack, NodeId(machine.name)
        if coordinator is None or rack is None:
            return None
        described = coordinator._observations.pools_of(node_id)
        believed = {pool.pool_id: (pool.slots_free, pool.slots_total) for pool in described.values() if pool.is_open}
        if believed != rack.ready():
            return f"{machine.name} has engines {rack.ready()} and is believed to have {believed}"
        bound = {binding.pool_id: binding.url for binding in coordinator.bindings.of(node_id)}
        if bound != {pool_id: rack.engines[pool_id].url for pool_id in believed}:
            return f"the engines of {machine.name} are bound as {bound}"
        if any(key[0] == node_id for key in coordinator._jobs.promised):
            return f"slots of {machine.name} are still promised"
        return None

    def _object_unrest(self, state: State) -> str | None:
        """Check that the coordinator's record matches the running machines' disks, and that every object has all
        possible copies.
        """
        coordinator = self.cluster.host.coordinator
        if coordinator is None or not coordinator.object_repair.plan.is_empty:
            return "objects are being healed"
        running = [machine for machine in self.cluster.machines.values() if machine.is_running]
        for stored in state.objects.values():
            there = [machine.name for machine in running if machine.shelf.is_good(stored.object_hash)]
            booked = [node_id for node_id in stored.replicas if self.cluster.machines[node_id].is_running]
            if sorted(there) != sorted(booked):
                return f"object {stored.object_hash} is on {there} and the state says {booked}"
            wanted = min(stored.replicas_wanted, len(running))
            # While a holder is offline no copy is deleted, because that node may not come back.
            all_here = len(booked) == len(stored.replicas)
            if there and (len(there) < wanted or (all_here and len(there) > wanted)):
                return f"object {stored.object_hash} has {len(there)} copies and wants {wanted}"
        return None

    def _counts(self) -> dict[str, int]:
        """Count what happened, because a run without events proves nothing."""
        events = [entry.event for batch in self.judge.batches for entry in batch.entries]
        kinds = (TermOpened, NodeIncarnated, NodeLost, RegionPlanned)
        counts = {kind.__name__: sum(isinstance(event, kind) for event in events) for kind in kinds}
        counts["Objects"] = len(self.judge.state.objects)
        counts["ReplicaAdded"] = sum(isinstance(event, ReplicaAdded) for event in events)
        counts["ReplicaRemoved"] = sum(isinstance(event, ReplicaRemoved) for event in events)
        counts["Granted"] = len(self.cluster.observer.floors_promised)
        counts["NodeDrained"] = sum(isinstance(event, NodeDrained) for event in events)
        counts["ClusterDestroyed"] = sum(isinstance(event, ClusterDestroyed) for event in events)
        dispatches = self.cluster.observer.dispatches.values()
        counts["Placed"] = sum(one.placed_count for one in dispatches)
        counts["Reset"] = sum(one.reset_count for one in dispatches)
        counts["Full"] = sum(one.full_count for one in dispatches)
        for remark in REMARKS:
            counts[remark.title().replace(" ", "")] = sum(host.remarks[remark] for host in self.cluster.hosts)
        counts["Watched"] = sum(watcher.count for watcher in self.actions.watchers)
        counts["Copied"] = sum(isinstance(event, ExtentCopied) for event in events)
        counts["Flushed"] = self.actions.contents.flushes
        counts["Read"] = self.actions.contents.reads
        counts["OverQuota"] = sum(one.refusals[QuotaExceeded.code] for one in self.actions.borrowers)
        counts["Beats"] = self.cluster.observer.heartbeat_count
        return counts


def _is_away(state: State, replica: Replica) -> bool:
    """Whether a replica's node is offline and may return with it."""
    node = state.nodes.get(replica.node_id)
    return node is not None and node.status is NodeStatus.OFFLINE and node.incarnation == replica.incarnation


def main(arguments: list[str] | None = None) -> int:
    """Run the seeds; the exit status says whether all of them passed."""
    flags = _parser().parse_args(arguments)
    first = flags.seed if flags.seed is not None else 1
    began_s = time.monotonic()
    failed = []
    for seed, (passed, report) in enumerate(_runs(range(first, first + flags.seeds), flags), start=first):
        print(report, flush=True)
        if not passed:
            failed.append(seed)
    took_s = time.monotonic() - began_s
    print(f"{flags.seeds - len(failed)} of {flags.seeds} seeds held, in {took_s:.0f} s")
    if failed:
        print("failed: " + " ".join(str(seed) for seed in failed))
    return 1 if failed else 0


def _runs(seeds: range, flags: argparse.Namespace) -> Iterator[tuple[bool, str]]:
    """Each seed's result, in order. Seeds are independent, so several processes may share them."""
    run = functools.partial(_run, flags=flags)
    if flags.jobs == 1:
        yield from map(run, seeds)
        return
    with multiprocessing.get_context("spawn").Pool(flags.jobs) as workers:
        yield from workers.imap(run, seeds)


def _run(seed: int, flags: argparse.Namespace) -> tuple[bool, str]:
    began_s = time.monotonic()
    try:
        with contextlib.ExitStack() as stack:
            out = stack.enter_context(Path(flags.trace).open("w")) if flags.trace else None
            flagged = {"agents": flags.agents, "steps": flags.steps, "uses_regions": flags.regions}
            outcome = Simulation(seed, **flagged, uses_quotas=flags.quotas, members=flags.members, out=out).run()
    except SimulationFailedError as error:
        report = [f"seed {seed} FAILED at step {error.step}: {error.what}"]
        if flags.last:
            report += [f"    {line}" for line in error.last[-flags.last :]]
        report.append(
            f"    reproduce: python -m tests.simulation.sim --seed {seed} --agents {flags.agents} --steps {flags.steps}"
            + (" --regions" if flags.regions else "")
            + (" --quotas" if flags.quotas else "")
            + (f" --members {flags.members}" if flags.members else "")
        )
        return False, "\n".join(report)
    counted = " ".join(f"{name}={count}" for name, count in outcome.counts.items())
    return True, (
        f"seed {seed} held: {outcome.run_s:.0f} s simulated, recovered after {outcome.recovery_s:.0f}, "
        f"{outcome.lines} lines, {outcome.digest[:16]}, {counted}, {time.monotonic() - began_s:.1f} s"
    )


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="tests.simulation.sim", description="Clusters in one thread, each from one seed."
    )
    parser.add_argument("--seeds", type=int, default=1, help="how many seeds to run")
    parser.add_argument("--seed", type=int, help="the first of them; 1 unless given")
    parser.add_argument("--agents", type=int, default=AGENTS, help="machines in each cluster")
    parser.add_argument("--steps", type=int, default=STEPS, help="actions in each run")
    parser.add_argument("--regions", action="store_true", help="mostly use regions; best with few machines")
    parser.add_argument("--quotas", action="store_true", help="change quotas, and compete for them")
    parser.add_argument("--members", type=int, default=0, help="run this many coordinators as a chain")
    parser.add_argument("--jobs", type=int, default=1, help="processes that share the seeds")
    parser.add_argument("--last", type=int, default=12, help="lines of the trace to print for a failure")
    parser.add_argument("--trace", metavar="FILE", help="where to write every line of the trace")
    return parser


if __name__ == "__main__":
    sys.exit(main())
