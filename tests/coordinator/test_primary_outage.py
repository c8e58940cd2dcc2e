"""Outages of the primary layer: the fallback takes writes, and afterwards the primary gets them in order."""

import asyncio
import json
import tarfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.core import append_all
from tests.availability.lab import INTERVAL_MS, KEY, POLICY, Lab, until
from tests.coordinator.outages import E, P, S, outage
from tests.coordinator.test_catching_up import read_log
from weft.coordinator.limits import Limits
from weft.ledger.availability.log_assembly import Target, rebuild_from_layers
from weft.ledger.core.state import state_digest
from weft.model.availability import LayerStanding, ReconcilePolicy
from weft.model.errors import NoLayer, NotAvailableYet
from weft.testing.faults import Fault


async def test_writes_during_outage_wait_for_fallback(lab: Lab) -> None:
    await lab.serve_cluster()
    lab.primary.is_down = True
    began_s = lab.loop.time()
    await asyncio.gather(*(lab.register(number) for number in range(50)))
    assert lab.loop.time() - began_s <= 3 * INTERVAL_MS / 1_000 + 1.0
    assert lab.positions(S)
    assert lab.availability.state.now.pending == len(lab.positions(S))


async def test_primary_holds_whole_log_after_outage(lab: Lab) -> None:
    await lab.serve_cluster()
    for number in range(60):
        if number == 10:
            lab.primary.is_down = True
        if number == 40:
            lab.primary.is_down = False
        await lab.register(number)
        await asyncio.sleep(0.3)
    await until(lab, LayerStanding.HEALTHY)
    await lab.register(60)
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))
    assert (await lab.availability.compare()).details == ()


async def test_writes_continue_during_long_reconciliation(lab: Lab) -> None:
    await lab.serve_cluster()
    await lab.fail_over()
    await lab.register_each(range(100))
    lab.primary.is_down = False
    lab.primary.latency_ms = 30
    await until(lab, LayerStanding.RECOVERING)
    written = 100
    waits = []
    while lab.standing is LayerStanding.RECOVERING:
        began_s = lab.loop.time()
        await lab.register(written)
        waits.append(lab.loop.time() - began_s)
        written += 1
    assert written >= 105, "writes did not wait for the whole list"
    assert max(waits) < 3.0
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.parametrize("count", [8, 40])
@pytest.mark.lab(roles=[P, S])
async def test_writes_stay_fast_while_slow_primary_recovers(lab: Lab, count: int) -> None:
    await lab.serve_cluster(POLICY.__class__(interval_ms=5_000))
    await lab.fail_over()
    await lab.register_each(range(count))
    lab.primary.is_down, lab.primary.latency_ms = False, 700
    await until(lab, LayerStanding.RECOVERING)
    waits = []
    while lab.standing is LayerStanding.RECOVERING:
        began_s = lab.loop.time()
        await lab.register(count + len(waits))
        waits.append(lab.loop.time() - began_s)
    assert max(waits) < 12.0
    assert len(waits) >= count // 3
    assert sorted(set(lab.positions(P))) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.lab(roles=[P, S])
async def test_write_without_fallback_waits_until_primary_has_caught_up(lab: Lab) -> None:
    await lab.serve_cluster()
    await lab.fail_over()
    await lab.register_each(range(100))
    lab.primary.is_down, lab.layers[S].is_down = False, True
    lab.primary.latency_ms, lab.primary.puts_at_once = 500, 64  # type: ignore[attr-defined]
    await until(lab, LayerStanding.RECOVERING)
    began_s = lab.loop.time()
    await lab.register(100)
    assert lab.loop.time() - began_s < 4.0, "one by one, a hundred batches would take 100 s"
    assert sorted(lab.positions(P)) == list(range(1, await lab.journal.tail() + 1))
    target = Target()
    await rebuild_from_layers([lab.primary], (KEY.public,), target, lambda _: None)
    assert state_digest(target.state).hex() == lab.digest()


@pytest.mark.lab(roles=[P, S])
async def test_writes_fail_in_time_when_reconciliation_stalls(lab: Lab) -> None:
    policy = POLICY.__class__(interval_ms=INTERVAL_MS, reconcile=ReconcilePolicy(max_retries=100))
    await lab.serve_cluster(policy, Limits(sweep_ms=3_600_000))
    await lab.fail_over()
    await lab.register_each(range(20))
    lab.primary.is_down, lab.layers[S].is_down = False, True
    lab.primary.fails_before = Fault.lasting()
    await until(lab, LayerStanding.RECOVERING)
    outcomes = []
    for number in range(4):
        began_s = lab.loop.time()
        with pytest.raises((NoLayer, NotAvailableYet)) as refusal:
            await lab.register(20 + number)
        outcomes.append((type(refusal.value), lab.loop.time() - began_s <= 26.0))
    assert outcomes == [(NotAvailableYet, True)] * 2 + [(NoLayer, True)] * 2
    lab.primary.fails_before.mend()
    await until(lab, LayerStanding.HEALTHY)
    await lab.register(30)
    assert sorted(lab.positions(P)) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.lab(roles=[P, E])
async def test_pending_batches_are_restored_from_journal_without_fallback(lab: Lab) -> None:
    await outage(lab)
    await lab.post(b"hello world")
    lab.layers[E].is_down, lab.primary.is_down = True, False
    await until(lab, LayerStanding.RECOVERING)
    began_s = lab.loop.time()
    await lab.register(6)
    assert lab.loop.time() - began_s < 1.0
    tail = await lab.journal.tail()
    assert lab.positions(P) == list(range(1, tail + 1))
    (left,) = await lab.availability.pending(0, 10)
    assert left.position is None, "the journal does not have this blob, so it waits for the fallback"
    lab.layers[E].is_down = False
    await lab.availability.reconcile()
    await until(lab, LayerStanding.HEALTHY)


@pytest.mark.parametrize("fallback", ["there", "gone"])
@pytest.mark.lab(roles=[P, E])
async def test_manual_reconciliation_does_not_block_writes(lab: Lab, fallback: str) -> None:
    reconcile = ReconcilePolicy(auto=False)
    await outage(lab, POLICY.__class__(interval_ms=INTERVAL_MS, reconcile=reconcile))
    lab.layers[E].is_down, lab.primary.is_down = fallback == "gone", False
    await until(lab, LayerStanding.RECOVERING)
    await asyncio.sleep(2 * INTERVAL_MS / 1_000)
    began_s = lab.loop.time()
    await lab.register(6)
    assert lab.loop.time() - began_s < 1.0
    assert (await lab.journal.tail() in lab.positions(P)) is (fallback == "gone")
    lab.layers[E].is_down = False
    await lab.availability.reconcile()
    await until(lab, LayerStanding.HEALTHY)
    assert sorted(lab.positions(P)) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.lab(roles=[P, E])
async def test_stuck_batch_is_listed_and_does_not_delay_writes(lab: Lab) -> None:
    await outage(lab)
    first = len(lab.positions(P)) + 1
    lab.primary.is_down, lab.primary.fails_before = False, Fault.lasting()
    await lab.availability.state.until(lambda now: now.stuck == 1)
    began_s = lab.loop.time()
    await lab.register(6)
    assert lab.loop.time() - began_s < 0.1
    (stuck,) = await lab.availability.pending(0, 100, is_stuck=True)
    assert (stuck.position, stuck.source, stuck.retry_count) == (first, E, 4)
    assert "failed as configured" in str(stuck.last_error)
    pages = await lab.availability.pending(0, 3)
    pages += await lab.availability.pending(pages[-1].sequence, 100)
    assert [blob.commitment for blob in pages] == lab.kept(E)
    report = await lab.availability.reconcile()
    assert (report.reconciled, report.failed) == (0, 1)
    lab.primary.fails_before.mend()
    await until(lab, LayerStanding.HEALTHY)
    assert lab.positions(P) == list(range(1, await lab.journal.tail() + 1))


@pytest.mark.lab(roles=[P, E])
async def test_report_names_batch_that_fallback_has_lost(lab: Lab) -> None:
    await outage(lab)
    await lab.recover()
    lab.layers[E].damage(lost := lab.kept(E)[2], b"rot")
    (detail,) = (await lab.availability.compare()).details
    assert detail.startswith(f"{lost}: emergency returned")


@pytest.mark.lab(on_disk=True)
async def test_outage_of_earlier_version_is_finished(lab: Lab, tmp_path: Path) -> None:
    # Commit d762e2e was killed during an outage. `layers.json` has what its layers held.
    with tarfile.open(Path(__file__).parents[1] / "data" / "outage" / "d762e2e.tar.xz") as stored:
        stored.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12's Python has none.
        stored.extractall(tmp_path)
    held = json.loads((tmp_path / "layers.json").read_text())
    # The journal's own thread does not run in virtual time.
    with ThreadPoolExecutor(1) as thread:
        await append_all(lab.journal, thread.submit(asyncio.run, read_log(tmp_path)).result())
    for role, layer in lab.layers.items():
        for blob in held[role.value]:
            await layer.put(bytes.fromhex(blob))
    lab.primary.is_down = True
    await lab.serve()
    await lab.register(100)
    pending = {(blob.source, blob.commitment) for blob in await lab.availability.pending(0, 100)}
    assert pending == {(role, commitment) for role in (S, E) for commitment in lab.kept(role)}
    await lab.recover()
    assert set(lab.kept(P)) >= {*lab.kept(S), *lab.kept(E)}
    assert len(lab.kept(P)) == await lab.journal.tail() + 1, "the log and one posted blob"
    assert (await lab.availability.compare()).details == ()
