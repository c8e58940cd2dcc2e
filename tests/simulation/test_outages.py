"""Outages in virtual time: in the end, the primary has every acknowledged write once, in order, and nothing else.

Layers are down, hang, and fail before or after they store a blob, alone or together, for less and for longer than the
threshold. Writers retry with the same request id, as the client does. At the end, a state rebuilt from the primary's
blobs alone must equal that of a coordinator without any outage. `make sim` does this with a thousand outages.
"""

import asyncio
import random
from pathlib import Path
from typing import NamedTuple

import pytest

from harness.core import register_node
from tests.availability.lab import ALL, INTERVAL_MS, KEY, POLICY, Lab, live
from weft.ledger.availability.layer import LayerHealth
from weft.ledger.core.replay import follow
from weft.ledger.core.state import State, state_digest
from weft.ledger.journal.envelope import Kind, unwrap
from weft.model.availability import LayerStanding, ReconcilePolicy, Role
from weft.model.batch import SealedBatch, unseal
from weft.model.commands import Command, DrainNode, ResumeNode
from weft.model.errors import WeftError
from weft.model.ids import NodeId, Position
from weft.testing.faults import Fault

WRITERS = 10
RETRYING = POLICY.__class__(
    interval_ms=INTERVAL_MS, reconcile=ReconcilePolicy(retry_delay_ms=200, max_retries=1_000_000)
)
"""Retries without a practical limit: with layers that fail 70% of puts, blobs would get stuck and need an operator."""
HANG_MS = 30_000
"""The longest that a hanging layer takes before it fails or answers."""
RECOVERED = (LayerStanding.HEALTHY, LayerStanding.RECOVERING)


Write = tuple[str, Command]
"""A request id and its command."""


class RunResult(NamedTuple):
    digest: str
    order: list[Write]
    failovers: int
    reconciliations: int
    acknowledged: int


class FrozenWall:
    """A clock whose wall time stands still, so that written times do not depend on the run."""

    def __init__(self, lab: Lab) -> None:
        self._clock = lab.clock

    def now_ms(self) -> int:
        return 1_700_000_000_000

    def monotonic_ms(self) -> int:
        return self._clock.monotonic_ms()


class ReferenceMonitor:
    """Counts failovers in a simple way, from each check of the primary."""

    def __init__(self, lab: Lab) -> None:
        self.failovers = self._bad = self._good = 0
        self._is_out = self._is_recovering = False
        board = lab.availability.state
        observe, reconcile = board.observe, board.reconcile

        def observe_both(role: Role, health: LayerHealth, trouble: str = "") -> None:
            if role is Role.PRIMARY:
                self._count(health is not LayerHealth.UNAVAILABLE)
            observe(role, health, trouble)

        def reconcile_both() -> None:
            if self._is_recovering and board.now.pending == 0:
                self._is_out = self._is_recovering = False
            reconcile()

        board.observe, board.reconcile = observe_both, reconcile_both  # type: ignore[method-assign]

    def _count(self, good: bool) -> None:
        self._bad, self._good = (0, self._good + 1) if good else (self._bad + 1, 0)
        if not self._is_out and self._bad >= 3:
            self.failovers, self._is_out = self.failovers + 1, True
        elif self._is_out:
            self._is_recovering = self._good >= 2


async def cause_outages(lab: Lab, rng: random.Random, outages: int) -> None:
    """Cause `outages` outages one after the other, sometimes of several layers at once."""
    for _ in range(outages):
        await asyncio.sleep(rng.expovariate(1 / 2.0))
        affected = rng.choices(
            [[Role.PRIMARY], [Role.PRIMARY, Role.SECONDARY], list(ALL), [Role.SECONDARY]], [6, 2, 1, 1]
        )
        for role in affected[0]:
            layer = lab.layers[role]
            match rng.choice(["down", "down", "down", "hangs", "fails", "unknown", "both"]):
                case "down":
                    layer.is_down = True
                case "hangs":
                    layer.latency_ms = HANG_MS
                case "fails":
                    layer.fails_before = Fault(rng, rng=0.7)
                case "unknown":
                    layer.fails_after = Fault(rng, rng=0.7)
                case _:
                    layer.fails_before = layer.fails_after = Fault(rng, rng=0.4)
        await asyncio.sleep(rng.choice([0.5, 1.5, 4.0, 6.0, 12.0]) * rng.uniform(0.8, 1.2))
        end_outages(lab)


def end_outages(lab: Lab) -> None:
    for layer in lab.layers.values():
        layer.is_down, layer.latency_ms, layer.fails_before, layer.fails_after = False, 5, None, None


def writes_of(writer: int, count: int) -> list[Write]:
    """Return one writer's commands: its nodes join, are drained and are resumed, in this order."""
    writes: list[Write] = []
    for number in range(count):
        name = f"w{writer}-{number // 5}"
        turn = number % 5
        if turn == 0:
            command: Command = register_node(name)
        else:
            command = (DrainNode if turn % 2 else ResumeNode)(node_id=NodeId(name))
        writes.append((f"writer-{writer}-{number}", command))
    return writes


async def write_all(lab: Lab, writes: list[Write], rng: random.Random, pause_s: float = 0.0) -> int:
    """Send the writes one after the other, and retry each until it is acknowledged."""
    acknowledged = 0
    for request, command in writes:
        while True:
            try:
                await lab.write(command, request)
                acknowledged += 1
                break
            except WeftError as error:
                if not error.temporary:
                    raise
                await asyncio.sleep(0.5)
        if pause_s:
            await asyncio.sleep(rng.expovariate(1 / pause_s))
    return acknowledged


def run_with_outages(writers: list[list[Write]], outages: int, *, duration_s: float = 0.0, seed: int = 0) -> RunResult:
    """Carry out all writes during the outages, check the primary, and return the result."""
    results: list[RunResult] = []

    async def scenario(lab: Lab) -> None:
        rng = random.Random(f"outages {seed}")
        lab.clock = FrozenWall(lab)  # type: ignore[assignment]
        end_outages(lab)
        await lab.serve(RETRYING)
        reference = ReferenceMonitor(lab)
        await lab.create_cluster()
        causing = asyncio.ensure_future(cause_outages(lab, rng, outages))
        writing = [write_all(lab, writes, rng, duration_s / len(writes)) for writes in writers]
        acknowledged = sum(await asyncio.gather(*writing))
        await causing
        end_outages(lab)
        await lab.availability.state.until(lambda now: now.standing is LayerStanding.HEALTHY and now.unconfirmed == 0)
        now = lab.availability.state.now
        assert now.failover_count == reference.failovers
        assert lab.positions(Role.PRIMARY) == list(range(1, await lab.journal.tail() + 1)), "each once, in order"
        assert (await lab.availability.compare()).details == ()
        rebuilt = rebuild(lab)
        assert state_digest(rebuilt).hex() == lab.digest()
        # The position depends on which writes shared a batch; the content does not.
        rebuilt.marks = State().marks
        order = [request.split("~")[0] for request in causes(lab) if request.startswith("writer")]
        assert len(order) == len(set(order)) == acknowledged, "each applied once"
        known = dict(write for writes in writers for write in writes)
        results.append(
            RunResult(
                state_digest(rebuilt).hex(),
                [(request, known[request]) for request in order],
                now.failover_count,
                now.reconciliation_count,
                acknowledged,
            )
        )

    live(scenario)
    return results[0]


def causes(lab: Lab) -> list[str]:
    """Return the cause of each event in the primary's blobs, in order."""
    return [entry.cause for sealed in primary_batches(lab) for entry in sealed.batch.entries]


def primary_batches(lab: Lab) -> list[SealedBatch]:
    """Return the batches among the primary's blobs, sorted by position."""
    envelopes = [unwrap(blob, [KEY.public]) for _, blob in lab.primary._blobs]
    batches = [envelope for envelope in envelopes if envelope.kind is Kind.BATCH]
    batches.sort(key=lambda envelope: envelope.sequence)
    return [unseal(envelope.payload, Position(envelope.sequence)) for envelope in batches]


def rebuild(lab: Lab) -> State:
    """Rebuild the state from the primary's blobs alone."""
    state = State()
    for sealed in primary_batches(lab):
        state.merge(follow(state, sealed))
    return state


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("outages", "writes"), [(60, 600), pytest.param(1_000, 10_000, marks=pytest.mark.long)])
def test_state_after_outages_equals_state_without(outages: int, writes: int) -> None:
    with_outages = run_with_outages(
        [writes_of(writer, writes // WRITERS) for writer in range(WRITERS)], outages, duration_s=6.5 * outages
    )
    # The same writes in the order of the log, one by one, without failures.
    without_outages = run_with_outages([with_outages.order], 0)
    assert (with_outages.acknowledged, without_outages.acknowledged) == (writes, writes)
    assert with_outages.digest == without_outages.digest
    assert with_outages.failovers == with_outages.reconciliations > outages // 10
    assert (without_outages.failovers, without_outages.reconciliations) == (0, 0)


async def test_outages_below_threshold_cause_no_failover(lab: Lab) -> None:
    rng = random.Random(7)
    await lab.serve_cluster()
    writing = asyncio.ensure_future(write_all(lab, writes_of(0, 200), rng, 0.5))
    for _ in range(50):
        lab.primary.is_down = True
        await asyncio.sleep(1.8 * INTERVAL_MS / 1_000)
        lab.primary.is_down = False
        await asyncio.sleep(1.2 * INTERVAL_MS / 1_000)
    await writing
    now = lab.availability.state.now
    assert (now.failover_count, now.reconciliation_count, lab.kept(Role.SECONDARY)) == (0, 0, [])


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in (1, 2))])
def test_crashes_during_outages_lose_no_acknowledged_write(seed: int, tmp_path: Path) -> None:
    async def scenario(lab: Lab) -> None:
        rng = random.Random(f"kills {seed}")
        end_outages(lab)
        await lab.serve_cluster(POLICY)
        causing = asyncio.ensure_future(cause_outages(lab, rng, 12))
        acknowledged: list[int] = []
        number = 0
        while not causing.done():
            writing = [asyncio.ensure_future(lab.register(number + one)) for one in range(5)]
            await asyncio.sleep(0.2)
            await asyncio.wait(writing, timeout=rng.expovariate(1 / 2.0))
            if rng.random() < 0.1:
                await lab.kill()
                for task in writing:
                    task.cancel()
                await asyncio.gather(*writing, return_exceptions=True)
            acknowledged += [
                number + one
                for one, task in enumerate(writing)
                if task.done() and not task.cancelled() and task.exception() is None
            ]
            for task in writing:
                task.cancel()
            number += 5
            if lab.coordinator is None:
                await lab.serve(POLICY)
        end_outages(lab)
        await lab.availability.state.until(lambda now: now.standing in RECOVERED and now.unshipped == 0)
        await lab.availability.reconcile()
        assert (lab.standing, lab.availability.state.now.unconfirmed) == (LayerStanding.HEALTHY, 0)
        positions = lab.positions(Role.PRIMARY)
        assert sorted(set(positions)) == list(range(1, await lab.journal.tail() + 1))
        assert len(positions) == len(set(positions)), "none twice"
        state = rebuild(lab)
        assert state_digest(state).hex() == lab.digest()
        missing = [one for one in acknowledged if state.nodes.get(NodeId(f"n{one}")) is None]
        assert missing == []
        assert len(acknowledged) > 20

    live(scenario, directory=tmp_path, seed=seed)
