"""Posted blobs are copied from fallbacks to the primary: in order, with retries, and each once."""

import asyncio

import pytest

from tests.availability.lab import MANUAL, POLICY, Lab, blobs, until
from weft.api.ledger import CONSISTENCY_MS_MAX
from weft.ledger.availability.layer import commit_to
from weft.model.availability import LayerStanding, ReconcilePolicy, Role
from weft.model.errors import (
    PrimaryUnhealthy,
)
from weft.testing.faults import Fault

P, S, E = Role.PRIMARY, Role.SECONDARY, Role.EMERGENCY


async def test_copies_never_go_to_fallback(lab: Lab) -> None:
    # An earlier implementation copied blobs to whichever layer took writes.
    availability = await lab.watch(MANUAL)
    await lab.tick("xxx")
    for blob in blobs(5):
        await lab.post(blob)
    before = lab.layers[S].name, list(lab.kept(S))
    lab.primary.fails_before = Fault.lasting()
    await lab.tick("..")
    await asyncio.sleep(5.0)
    assert (lab.layers[S].name, lab.kept(S), lab.kept(E)) == (*before, [])
    assert availability.state.now.pending == 5


async def test_comparison_checks_bytes_on_both_layers(lab: Lab) -> None:
    # An earlier implementation compared no data.
    availability = await lab.watch(MANUAL)
    await lab.tick("xxx")
    for blob in blobs(3):
        await lab.post(blob)
    assert len((await availability.compare()).details) == 3
    await lab.tick("..")
    await until(lab, LayerStanding.HEALTHY)
    report = await availability.compare()
    assert (report.verified, report.details) == (3, ())
    lab.layers[S].damage(commit_to(blobs(3)[1]), b"rot")
    (detail,) = (await availability.compare()).details
    assert detail.startswith(commit_to(blobs(3)[1]))
    assert "secondary" in detail


async def test_comparison_with_hanging_layer_is_partial(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    await lab.tick("xxx")
    for blob in blobs(200):
        await lab.post(blob)
    lab.layers[S].latency_ms = 3_600_000
    began_ms = lab.clock.monotonic_ms()
    report = await availability.compare()
    assert lab.clock.monotonic_ms() - began_ms <= CONSISTENCY_MS_MAX + 100
    assert report.verified + int(report.details[-1].split()[0]) == 200
    assert "could not be compared in 10 s" in report.details[-1]


async def test_layer_failure_is_logged_once_and_shown(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    lab.layers[E].is_down = True
    await lab.tick("...")
    for _ in range(3):
        await availability.monitor.check(E)
    assert availability.state.now.layers[E].trouble
    assert lab.log.getvalue().count("a layer is not accepting writes") == 1
    lab.layers[E].is_down = False
    await availability.monitor.check(E)
    assert not availability.state.now.layers[E].trouble


async def test_reconciliation_uses_configured_batch_size(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    await lab.tick("xxx")
    for blob in blobs(25):
        await lab.post(blob)
    lab.primary.latency_ms = 100
    await lab.tick("..")
    for left in (15, 5, 0):
        before = availability.state.now.pending
        await availability.state.until(lambda now, before=before: now.pending < before)
        assert availability.state.now.pending == left


@pytest.mark.parametrize(("parallel", "expected_s"), [(False, 10 * 0.2), (True, 2 * 0.2)])
async def test_reconciliation_in_parallel_or_one_by_one(lab: Lab, parallel: bool, expected_s: float) -> None:
    policy = POLICY.__class__(interval_ms=10**9, reconcile=ReconcilePolicy(parallel=parallel))
    await lab.watch(policy)
    await lab.tick("xxx")
    for blob in blobs(10):
        await lab.post(blob)
    await lab.tick(".")
    lab.primary.latency_ms = 100
    began_s = lab.loop.time()
    await lab.tick(".")
    await until(lab, LayerStanding.HEALTHY)
    # Each blob takes twice the latency: it is put and read back.
    assert lab.loop.time() - began_s == pytest.approx(expected_s + 0.1, abs=0.1)


async def test_blob_that_keeps_failing_is_stuck(lab: Lab) -> None:
    # An earlier implementation dropped it.
    availability = await lab.watch(MANUAL)
    await lab.tick("xxx")
    for blob in blobs(2):
        await lab.post(blob)
    lab.primary.fails_before = Fault.lasting()
    await lab.tick("..")
    began_s = lab.loop.time()
    await availability.state.until(lambda now: now.stuck == 2)
    assert lab.loop.time() - began_s == pytest.approx(1 + 2 + 4, abs=0.5), "the delay does not double with each retry"
    await asyncio.sleep(3_600.0)
    stuck = await availability.pending(0, 10, is_stuck=True)
    assert [(blob.retry_count, blob.is_stuck) for blob in stuck] == [(4, True)] * 2
    assert all(blob.last_error is not None and "failed as configured" in blob.last_error for blob in stuck)
    assert lab.standing is LayerStanding.RECOVERING
    failed = await availability.reconcile()
    assert (failed.processed, failed.failed, len(failed.errors)) == (2, 2, 2)
    lab.primary.fails_before.mend()
    assert (await availability.reconcile()).reconciled == 2
    assert lab.kept(P) == lab.kept(S)
    assert lab.standing is LayerStanding.HEALTHY


async def test_primary_failure_costs_no_retries(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    for _ in range(10):
        await lab.tick("xxx")
        for blob in blobs(3):
            await lab.post(blob)
        await lab.tick("..")
        await lab.fail_over()
    assert [blob.retry_count for blob in await availability.pending(0, 10)] == [0, 0, 0]


async def test_manual_reconciliation_needs_healthy_primary(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    report = await availability.reconcile()
    assert (report.processed, availability.state.now.reconciliation_count) == (0, 0)
    await lab.tick("xxx")
    with pytest.raises(PrimaryUnhealthy):
        await availability.reconcile()


async def test_interrupted_reconciliation_counts_once(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    await lab.tick("xxx")
    for blob in blobs(30):
        await lab.post(blob)
    lab.primary.latency_ms = 100
    await lab.tick("..")
    await asyncio.sleep(4.0)
    lab.primary.latency_ms = 0
    assert (await lab.tick("x")) == [LayerStanding.DEGRADED]
    left = availability.state.now.pending
    assert 0 < left < 30
    assert await lab.post(b"in between") is S
    await lab.tick("..")
    await until(lab, LayerStanding.HEALTHY)
    now = availability.state.now
    assert (now.failover_count, now.reconciliation_count, now.pending) == (1, 1, 0)
    assert lab.kept(P) == [*(commit_to(blob) for blob in blobs(30)), commit_to(b"in between")]
