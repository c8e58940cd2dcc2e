"""Shipping across restarts and different logs: no batch is shipped twice, forgotten, or confused with another log's."""

import asyncio
from pathlib import Path

import msgspec
import pytest

from harness.core import register_node
from tests.availability.lab import CLUSTER, KEY, POLICY, Lab, Rng, list_as_earlier_version, until
from tests.coordinator.outages import NO_TIMER, SHORT_TIMEOUTS, E, P, S
from weft.coordinator.writer.journal_backend import JournalBackend
from weft.coordinator.writer.writer import Writer
from weft.ledger.availability.layer import commit_to
from weft.ledger.availability.layers import MemoryLayer
from weft.ledger.journal.envelope import Kind, wrap
from weft.model.availability import LayerStanding
from weft.model.batch import seal
from weft.model.errors import NoLayer, NotAvailableYet
from weft.model.ids import Cause, Position, RequestId
from weft.runtime.telemetry import Log, Metrics
from weft.testing.faults import Fault


@pytest.mark.lab(on_disk=True)
async def test_unshipped_batch_is_shipped_after_crash(lab: Lab) -> None:
    await lab.serve_cluster(NO_TIMER, SHORT_TIMEOUTS)
    lab.primary.is_down = True
    with pytest.raises(NotAvailableYet):
        await lab.register(1)
    await lab.kill()
    lab.primary.is_down = False
    await lab.serve()
    await lab.register(1)
    await lab.availability.state.until(lambda now: now.unshipped == 0)
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.parametrize("lost", ["nothing", "the notes"])
@pytest.mark.lab(on_disk=True)
async def test_restart_ships_each_batch_once(lab: Lab, lost: str) -> None:
    await lab.serve_cluster()
    await lab.register_each(range(30))
    lab.primary.is_down = True
    await lab.register_each(range(30, 40))
    await lab.kill()
    if lost == "the notes":
        lab.directory = None
    puts = {role: len(layer._blobs) for role, layer in lab.layers.items()}
    await lab.serve()
    assert lab.standing is (LayerStanding.DEGRADED if lost == "nothing" else LayerStanding.WARNING)
    lab.primary.is_down = False
    await lab.availability.state.until(lambda now: now.standing is LayerStanding.HEALTHY and now.unshipped == 0)
    await lab.register(40)
    tail = await lab.journal.tail()
    assert lab.positions(P) == list(range(1, tail + 1)), "whole and in order"
    assert lab.availability.state.now.pending == 0
    if lost == "nothing":
        assert len(lab.positions(S)) <= puts[S] + 2
        # The layer stores equal blobs once, so count the requests.
        assert lab.availability.layers[P].counts.post_count <= 14


@pytest.mark.lab(roles=[P, S], on_disk=True)
async def test_batch_without_quorum_does_not_count_after_restart(lab: Lab) -> None:
    await lab.serve_cluster()

    await lab.fail_over()
    # A quorum layer does this when one of four validators has the batch: it can be read, but the put failed.
    lab.layers[S].fails_after, lab.layers[S].latency_ms = Fault.lasting(), 10
    with pytest.raises(NotAvailableYet):
        await lab.register(1)
    tail = await lab.journal.tail()
    assert tail in lab.positions(S)
    await lab.kill()
    await lab.serve(POLICY, SHORT_TIMEOUTS)
    with pytest.raises((NotAvailableYet, NoLayer)):
        await lab.register(1)
    assert lab.availability.state.now.available < tail
    lab.layers[S].fails_after = None
    await until(lab, LayerStanding.DEGRADED)
    await lab.register(1)
    assert tail in {one.position for one in await lab.availability.pending(0, 100)}


@pytest.mark.lab(on_disk=True)
async def test_restart_during_outage_continues_failover(lab: Lab) -> None:
    await lab.serve_cluster()
    lab.primary.is_down = True
    await lab.register(1)
    await lab.kill()
    await lab.serve()
    assert (lab.standing, lab.availability.state.now.pending > 0) == (LayerStanding.DEGRADED, True)
    began_s = lab.loop.time()
    await lab.register(2)
    assert lab.loop.time() - began_s < 0.5, "the failures are not counted anew"
    await lab.recover()
    now = lab.availability.state.now
    assert (now.failover_count, now.reconciliation_count) == (1, 1)


@pytest.mark.lab(on_disk=True)
async def test_shutdown_ships_committed_batches(lab: Lab) -> None:
    await lab.serve_cluster()
    lab.primary.latency_ms = 500
    writing = asyncio.ensure_future(lab.register(1))
    await asyncio.sleep(0.1)
    coordinator, lab.coordinator = lab.coordinator, None  # type: ignore[assignment]
    lab.availability, availability = None, lab.availability  # type: ignore[assignment]
    await coordinator.stop()
    assert (await writing).position == availability.state.now.available == await lab.journal.tail()


@pytest.mark.lab(on_disk=True)
async def test_new_disk_finds_shipped_batches_on_primary(lab: Lab) -> None:
    await lab.serve_cluster()
    await lab.register_each(range(150))
    await lab.kill()
    lab.directory = None
    await lab.serve()
    await lab.register(150)
    tail = await lab.journal.tail()
    assert lab.positions(P) == list(range(1, tail + 1))
    counts = lab.availability.layers[P].counts
    assert (counts.post_count, counts.get_count) == (2, 1), "two posts: the term and the write; one read of the rest"


@pytest.mark.parametrize("differs_in", ["content", "cluster"])
async def test_different_batch_at_same_position_does_not_count(lab: Lab, differs_in: str) -> None:
    await lab.serve_cluster()
    await lab.register_each(range(150))
    wrapped = lab.wrapped
    await lab.kill()
    lab.layers[P] = MemoryLayer(lab.clock, Rng("another primary"))
    for sealed in await lab.journal.read(Position(0), 1_000):
        batch = sealed.batch
        rival = seal(msgspec.structs.replace(batch, at_ms=batch.at_ms + 1))
        foreign = wrap(KEY, CLUSTER, Kind.BATCH, batch.position, sealed.body)
        await lab.primary.put(foreign if differs_in == "cluster" else wrapped(rival if batch.position > 2 else sealed))
    await lab.serve()
    await lab.register(150)
    held, log = set(lab.kept(P)), await lab.journal.read(Position(0), 1_000)
    assert [sealed.batch.position for sealed in log if commit_to(wrapped(sealed)) not in held] == []


@pytest.mark.parametrize("count", [3, 150])
async def test_deposed_writer_ships_only_after_new_term(lab: Lab, count: int) -> None:
    await lab.serve_cluster()
    await lab.register(1)
    writer, wrapped = lab.coordinator.writer, lab.wrapped
    layer, shipped = lab.availability.layers[P], lab.positions(P)
    before = layer.counts.post_count
    log = Log(lab.log, lab.clock.now_ms)
    seal = lab.coordinator._journal.seal
    other = JournalBackend(Writer(log, Metrics()), lab.journal, lab.clock, Rng("other"), log, seal=seal)
    await other.open("other")
    running = asyncio.ensure_future(other.run())
    for number in range(count):
        await other.writer.submit(register_node(f"other-{number}"), Cause(RequestId(f"other-{number}"), named=True))
    running.cancel()
    lab.coordinator.backend.doubt()
    await asyncio.sleep(60)
    assert not writer.is_leader
    tail = await lab.journal.tail()
    assert (writer.state.marks.position, lab.positions(P)) == (tail, shipped), "it follows, and ships nothing"
    shipped_by_other = await lab.journal.read(Position(len(shipped)), count - 1)
    for sealed in shipped_by_other:
        await lab.primary.put(wrapped(sealed))
    assert await lab.coordinator.backend.begin_term("again")
    lab.coordinator._on_begun()
    await lab.register(2)
    tail = await lab.journal.tail()
    assert lab.positions(P) == list(range(1, tail + 1))
    posted = layer.counts.post_count - before
    assert posted == tail - len(shipped) - len(shipped_by_other), "others' batches are not repeated"


@pytest.mark.lab(on_disk=True)
async def test_pending_batch_of_abandoned_log_never_reaches_primary(lab: Lab, tmp_path: Path) -> None:
    await lab.serve_cluster()
    await lab.register(1)
    (sealed,) = await lab.journal.read(Position(1), 1)
    other = seal(msgspec.structs.replace(sealed.batch, at_ms=sealed.batch.at_ms + 1))
    blob = lab.wrapped(other)
    await lab.layers[E].put(blob)
    await lab.kill()
    await list_as_earlier_version(tmp_path, {2: commit_to(blob)}, f"{sealed.batch.cluster_id.hex()} 2")
    await lab.serve()
    await lab.register(2)
    await until(lab, LayerStanding.HEALTHY)
    assert commit_to(blob) not in lab.kept(P)
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


async def test_hanging_primary_does_not_delay_start(lab: Lab) -> None:
    lab.primary.latency_ms = 10**9
    began_s = lab.loop.time()
    await lab.serve(POLICY.__class__(interval_ms=60_000))
    assert lab.loop.time() - began_s < 1.0
    lab.primary.latency_ms = 0
    await lab.availability.monitor.check(P)
    assert 'weft_layer_requests{kind="health_check",role="primary"} 2' in lab.coordinator.metrics.text()
