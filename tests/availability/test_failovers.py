"""Outages of layers, in virtual time: where blobs go, what is pending, and when the primary is used again."""

import asyncio
import itertools

import pytest

from tests.availability.lab import INTERVAL_MS, MANUAL, POLICY, Lab, blobs, until
from weft.ledger.availability.layer import Commitment, LayerHealth, commit_to, read_blob
from weft.model.availability import LayerStanding, Role, Thresholds
from weft.model.errors import (
    BlobDamaged,
    BlobMissing,
    LayerFailed,
    LayerRefused,
    LayerUnknown,
    PendingFailed,
)
from weft.testing.faults import Fault

P, S, E = Role.PRIMARY, Role.SECONDARY, Role.EMERGENCY


async def test_outage_causes_one_failover_and_one_reconciliation(lab: Lab) -> None:
    # An earlier implementation never reconciled at a recovery threshold of two.
    availability = await lab.watch(MANUAL)
    assert await lab.tick("...") == [LayerStanding.HEALTHY] * 3
    assert (await lab.tick("x" * 10))[2:] == [LayerStanding.DEGRADED] * 8
    for blob in blobs(3):
        assert await lab.post(blob) is S
    assert availability.state.now.pending == 3
    assert (await lab.tick("..")) == [LayerStanding.DEGRADED, LayerStanding.RECOVERING]
    await until(lab, LayerStanding.HEALTHY)
    assert set(await lab.tick("." * 18)) == {LayerStanding.HEALTHY}
    now = availability.state.now
    assert (now.failover_count, now.reconciliation_count, now.pending) == (1, 1, 0)
    assert lab.kept(P) == [commit_to(blob) for blob in blobs(3)]


async def test_threshold_of_one_causes_one_failover(lab: Lab) -> None:
    availability = await lab.watch(POLICY.__class__(interval_ms=10**9, thresholds=Thresholds(failures=1, successes=1)))
    assert await lab.tick("x.") == [LayerStanding.DEGRADED, LayerStanding.RECOVERING]
    await until(lab, LayerStanding.HEALTHY)
    now = availability.state.now
    assert (now.failover_count, now.reconciliation_count) == (1, 1)


async def test_stopped_process_makes_up_one_check(lab: Lab) -> None:
    availability = await lab.watch()
    check_times_s: list[float] = []
    check = availability.monitor.check

    async def check_recorded(role: Role, timeout_ms: int | None = None) -> None:
        if role is Role.PRIMARY:
            check_times_s.append(lab.loop.time())
        if role is Role.PRIMARY and len(check_times_s) == 2:
            # This process does not run for a minute, as after a SIGSTOP.
            await asyncio.sleep(60.0)
        await check(role, timeout_ms)

    availability.monitor.check = check_recorded  # type: ignore[method-assign]
    await asyncio.sleep(70.0)
    gaps_s = [later - earlier for earlier, later in itertools.pairwise(check_times_s)]
    assert gaps_s[1] == pytest.approx(60.0, abs=0.01)
    assert all(gap_s == pytest.approx(1.0, abs=0.01) for gap_s in gaps_s[2:])
    assert len(gaps_s) > 5


async def test_wrong_bytes_are_never_returned(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    await lab.tick("xxx")
    await lab.post(b"blob")
    await lab.tick("..")
    await until(lab, LayerStanding.HEALTHY)

    async def return_other_bytes(_: Commitment) -> bytes:
        return b"something else"

    lab.primary.get = return_other_bytes  # type: ignore[method-assign]
    with pytest.raises(BlobDamaged):
        await read_blob(lab.primary, commit_to(b"blob"))
    assert await availability.posted.get(commit_to(b"blob")) == b"blob"


async def test_fallback_blob_is_listed_after_caller_cancelled(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    await lab.tick("xxx")
    add, begun = availability.notes.put, asyncio.Event()

    async def add_slowly(*arguments: object, **named: object) -> None:
        begun.set()
        await asyncio.sleep(0.5)
        await add(*arguments, **named)  # type: ignore[arg-type]

    availability.notes.put = add_slowly  # type: ignore[method-assign]
    posting = asyncio.ensure_future(lab.post(b"blob"))
    await begun.wait()
    posting.cancel()
    await asyncio.wait({posting})
    assert availability.state.now.pending == 0
    await availability.state.until(lambda now: now.pending == 1)


async def test_refused_post_fails_at_once(lab: Lab) -> None:
    await lab.watch(MANUAL)

    async def refuse(_: bytes) -> None:
        raise LayerRefused("the token may only read", layer="memory")

    lab.primary.put = refuse  # type: ignore[method-assign,assignment]
    began_s = lab.loop.time()
    with pytest.raises(LayerRefused):
        await lab.post(b"blob")
    assert lab.loop.time() - began_s < 0.1


async def test_healthy_only_after_reconciliation(lab: Lab) -> None:
    # An earlier implementation only logged that it waited for the reconciliation.
    await lab.watch(MANUAL)
    await lab.tick("xxx")
    for blob in blobs(2):
        await lab.post(blob)
    lab.primary.fails_before = Fault.lasting()
    await lab.tick(".." + "." * 50)
    assert lab.standing is LayerStanding.RECOVERING
    lab.primary.fails_before.mend()
    await until(lab, LayerStanding.HEALTHY)
    assert lab.kept(P) == [commit_to(blob) for blob in blobs(2)]


async def test_blob_that_cannot_be_listed_is_not_acknowledged(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    await lab.tick("xxx")
    availability.notes._connection.execute("PRAGMA query_only = ON")
    with pytest.raises(PendingFailed):
        await lab.post(b"one")


async def test_emergency_layer_is_used_when_both_others_fail(lab: Lab) -> None:
    await lab.watch(MANUAL)
    lab.layers[S].is_down = True
    await lab.availability.monitor.check(S)
    assert (await lab.tick("xxx"))[-1] is LayerStanding.EMERGENCY
    assert await lab.post(b"one") is E
    lab.layers[S].is_down = False
    await lab.availability.monitor.check(S)
    assert lab.standing is LayerStanding.DEGRADED
    assert await lab.post(b"two") is S
    await lab.tick("..")
    await until(lab, LayerStanding.HEALTHY)
    assert lab.kept(P) == [commit_to(b"one"), commit_to(b"two")]


async def test_status_and_routing_agree(lab: Lab) -> None:
    # In an earlier implementation the status said "fallback" from the first failed check, but writes moved after
    # the third.
    availability = await lab.watch(MANUAL)
    moved = []
    for sign in "xxx.x..x":
        await lab.tick(sign)
        now = availability.state.now
        assert now.is_on_fallback is (now.active is not P) is (now.standing is LayerStanding.DEGRADED)
        moved.append(now.is_on_fallback)
        if now.is_on_fallback or sign == ".":
            assert (await lab.post(f"{len(moved)}".encode()) is not P) is now.is_on_fallback
    assert moved == [False, False, True, True, True, True, False, True]


async def test_fallback_blob_stays_readable(lab: Lab) -> None:
    # An earlier implementation read only from the selected layer.
    availability = await lab.watch(MANUAL)
    await lab.post(b"before")
    await lab.tick("xxx")
    await lab.post(b"during")
    during, before = commit_to(b"during"), commit_to(b"before")
    assert await availability.posted.get(during) == b"during"
    with pytest.raises(LayerFailed) as refusal:
        await availability.posted.get(before)
    assert not isinstance(refusal.value, BlobMissing), "a blob is reported missing while its layer is down"
    await lab.tick("..")
    await until(lab, LayerStanding.HEALTHY)
    assert await availability.posted.get(during) == b"during"
    lab.layers[S].is_down = True
    await availability.monitor.check(S)
    assert await availability.posted.get(during) == b"during"
    lab.layers[S].is_down = False
    with pytest.raises(BlobMissing):
        await availability.posted.get(Commitment("0" * 64))


@pytest.mark.lab(roles=[P])
async def test_put_with_lost_answer_is_repeated(lab: Lab) -> None:
    availability = await lab.watch(MANUAL)
    lab.primary.fails_after = Fault.after(0)
    assert await lab.post(b"once") is P
    assert (availability.layers[P].counts.post_count, lab.kept(P)) == (2, [commit_to(b"once")])


async def test_hanging_put_moves_to_fallback(lab: Lab) -> None:
    await lab.watch()
    lab.primary.latency_ms = 10**9
    began_s = lab.loop.time()
    assert await lab.post(b"patient") is S
    assert lab.loop.time() - began_s <= 3 * INTERVAL_MS / 1_000 + 1.0


@pytest.mark.parametrize("interval_ms", [100, 700, 1_000, 5_000])
@pytest.mark.parametrize("dies", ["refusing", "silent"])
async def test_failover_time_is_bounded(lab: Lab, interval_ms: int, dies: str) -> None:
    availability = await lab.watch(POLICY.__class__(interval_ms=interval_ms))
    # The worst moment: a check has just passed.
    assert availability.layers[P].counts.health_check_count == 1
    await asyncio.sleep(interval_ms / 1_000 + 0.001)
    assert availability.layers[P].counts.health_check_count == 2
    if dies == "refusing":
        lab.primary.is_down = True
    else:
        lab.primary.latency_ms = 10**9
    began_s = lab.loop.time()
    assert await lab.post(b"first") is S
    assert lab.loop.time() - began_s <= 3 * interval_ms / 1_000 + 1.0


async def test_slow_primary_is_degraded_but_used(lab: Lab) -> None:
    availability = await lab.watch(POLICY.__class__(interval_ms=5_000))
    lab.primary.latency_ms = 3_000
    await asyncio.sleep(60.0)
    now = availability.state.now
    assert (now.standing, now.layers[P].health) == (LayerStanding.HEALTHY, LayerHealth.DEGRADED)


async def test_hanging_check_delays_no_other_layer(lab: Lab) -> None:
    lab.layers[S].latency_ms = lab.layers[E].latency_ms = 10**9
    availability = await lab.watch()
    assert (availability.state.now.watched.secondary, availability.state.now.watched.emergency) == (False, False)
    checks = availability.layers[P].counts.health_check_count
    await asyncio.sleep(10.0)
    assert availability.layers[P].counts.health_check_count >= checks + 9


async def test_failed_put_triggers_check_of_fallback(lab: Lab) -> None:
    await lab.watch(POLICY.__class__(interval_ms=60_000))
    await lab.tick("xxx")
    lab.layers[S].is_down = True
    began_s = lab.loop.time()
    assert await lab.post(b"one") is E
    assert lab.loop.time() - began_s < 1.0


async def test_fallback_that_rejects_puts_is_skipped(lab: Lab) -> None:
    availability = await lab.watch()
    lab.layers[S].fails_before = Fault.lasting()
    await lab.fail_over()
    began_s = lab.loop.time()
    assert await lab.post(b"one") is E
    assert lab.loop.time() - began_s < 1.0
    assert lab.standing is LayerStanding.EMERGENCY
    assert availability.layers[S].counts.post_count == 3
    assert lab.log.getvalue().count("did not accept a blob") == 1, "the failure was logged more than once"
    lab.layers[S].fails_before.mend()  # type: ignore[attr-defined]
    await until(lab, LayerStanding.DEGRADED)
    assert await lab.post(b"two") is S


@pytest.mark.lab(roles=[P, S])
async def test_puts_to_only_fallback_are_limited(lab: Lab) -> None:
    availability = await lab.watch()
    lab.layers[S].fails_before = Fault.lasting()
    await lab.fail_over()
    with pytest.raises(LayerFailed):
        await lab.post(b"one")
    assert lab.standing is LayerStanding.UNAVAILABLE
    assert availability.layers[S].counts.post_count == 3


async def test_timed_out_put_has_unknown_outcome(lab: Lab) -> None:
    await lab.watch(MANUAL)
    lab.primary.latency_ms = 10**9
    with pytest.raises(LayerUnknown):
        await lab.availability.posted.post(b"one", within_ms=500)
