"""Every way in which a user's memory grows is checked against the quota, and no repair is."""

import random
from contextlib import suppress

import pytest

from harness.core import core_with_lenders, replay
from tests.core.test_array_rows import random_command
from tests.core.test_replica_count import join, next_commands
from weft.ledger.core import quota
from weft.ledger.core.memory_use import held_bytes
from weft.ledger.core.region import existing_region
from weft.ledger.core.snapshot import capture, describe, parse_snapshot, restore, snapshot_bytes
from weft.ledger.core.state import state_digest
from weft.model import commands
from weft.model.array import ArrayDescription
from weft.model.errors import InvalidField, QuotaExceeded, QuotaNotFound, WeftError
from weft.model.stripes import STRIPE_BYTES

PAGE = 4_096


def pool(*lent, stripes):
    core = core_with_lenders(*lent)
    core.actor = "ada@one"
    limit(core, stripes)
    return core


def limit(core, stripes, user="ada"):
    core.execute(commands.SetQuota(user=user, size_bytes=int(stripes * STRIPE_BYTES)))


def create(core, name, stripes, **fields):
    (planned,) = core.execute(commands.PlanRegion(name=name, size_bytes=int(stripes * STRIPE_BYTES), **fields))
    core.execute(commands.ConfirmRegion(region_id=planned.region_id))
    return planned.region_id


def create_array(core, size_bytes, replicas=1):
    array = ArrayDescription(label="uint8", shape=(size_bytes - PAGE,), descr="'|u1'")
    return create(core, "x", size_bytes / STRIPE_BYTES, array=array, replicas=replicas)


def grow(core, region_id, size_bytes):
    core.execute(commands.ReserveRows(name="x", region_id=region_id, size_bytes=size_bytes))
    generation = existing_region(core.state, "x").layout.generation
    core.execute(commands.SettleExtents(region_id=region_id, layout_generation=generation))
    core.execute(commands.ResizeArray(name="x", region_id=region_id, row_bytes=1, rows=size_bytes - PAGE))


def held(core, user="ada"):
    return held_bytes(core.state, user) / STRIPE_BYTES


def test_requests_of_one_batch_share_the_quota():
    core = pool(32, 32, stripes=7)
    outcomes = core.execute_batch(*(commands.PlanRegion(name=name, size_bytes=1, replicas=2) for name in "abcde"))
    assert [isinstance(one, QuotaExceeded) for one in outcomes] == [False] * 3 + [True] * 2
    assert held(core) == 6


def test_default_covers_each_user_and_all_requests_without_one():
    core = pool(32, stripes=4)
    limit(core, 2, "*")
    for number, (core.actor, stripes) in enumerate([("ada@two", 4), ("bob@one", 2), ("eve@one", 2), (None, 2)]):
        create(core, f"r{number}", stripes)
        with pytest.raises(QuotaExceeded) as refusal:
            create(core, "more", 1)
    assert "requests without a user" in str(refusal.value)
    assert "weft quota set --default SIZE" in str(refusal.value)
    core.execute(commands.RemoveQuota(user="*"))
    create(core, "more", 1)
    with pytest.raises(QuotaNotFound, match="no default"):
        core.execute(commands.RemoveQuota(user="*"))


def test_refusal_names_the_largest_items_as_the_user_knows_them():
    core = pool(32, 32, stripes=20)
    create(core, "tiny", 1)
    create(core, "scratch", 2, replicas=2)
    for number in (1, 2, 3):
        create(core, f"run/sort-7-ab/{number}", 2, temporary=True)
    create(core, unique := "shared/model-0123456789abcdef", 5, temporary=True)
    with pytest.raises(QuotaExceeded, match=r"a version of model that is being written or still read \(10.0 MiB\)"):
        create(core, "more", 5)
    core.execute(commands.SealRegion(name=unique))
    core.execute(commands.PublishRegion(name=unique, alias="lab/model"))
    core.actor = "bob@one"
    create(core, "of-bob", 9)
    core.actor = "ada@two"
    with pytest.raises(QuotaExceeded) as refusal:
        create(core, "more", 3, replicas=None)
    assert str(refusal.value) == (
        "ada has a quota of 40.0 MiB and holds 32.0 MiB, so 12.0 MiB more do not fit (2 replicas of 6.0 MiB). The "
        "largest items: run/sort-7-ab (12.0 MiB), lab/model (10.0 MiB), scratch (8.0 MiB). Delete some with `weft "
        "region delete NAME`, end a job, or raise the quota with `weft quota set ada SIZE`"
    )
    assert refusal.value.free_bytes == 2 * STRIPE_BYTES


def test_failed_and_deleted_regions_do_not_count():
    core = pool(32, stripes=4)
    (planned,) = core.execute(commands.PlanRegion(name="failed", size_bytes=4 * STRIPE_BYTES))
    core.execute(commands.FailRegion(region_id=planned.region_id, error="full"))
    core.execute(commands.DeleteRegion(name="failed"))
    create(core, "deleted", 4)
    core.execute(commands.DeleteRegion(name="deleted"))
    create(core, "kept", 4)
    assert held(core) == 4


def test_added_replicas_count_for_the_creator():
    core = pool(8, 8, 8, stripes=5)
    create(core, "x", 2)
    core.actor = "bob@one"
    core.execute(commands.AddReplicas(name="x", replicas=2))
    with pytest.raises(QuotaExceeded, match="ada has"):
        core.execute(commands.AddReplicas(name="x", replicas=3))
    assert (held(core), held(core, "bob")) == (4, 0)


@pytest.mark.parametrize("step_bytes", [PAGE, STRIPE_BYTES], ids=["small", "large"])
def test_array_grows_to_its_creators_quota_and_no_further(step_bytes):
    steps = 11
    core = pool(64, 64, stripes=2 * steps * step_bytes / STRIPE_BYTES)
    region_id = create_array(core, PAGE + 1 if step_bytes == PAGE else step_bytes, replicas=None)
    core.actor = "bob@one"
    for step in range(3, steps + 1):
        grow(core, region_id, step * step_bytes)
    with pytest.raises(QuotaExceeded, match="ada has"):
        grow(core, region_id, steps * step_bytes + 1)
    assert held_bytes(core.state, "ada") == 2 * steps * step_bytes


def test_spare_memory_leaves_half_of_the_quota_that_is_left():
    core = pool(64, stripes=25)
    grow(core, create_array(core, 16 * STRIPE_BYTES), 17 * STRIPE_BYTES)
    assert held(core) == 21


def test_second_machine_protects_data_even_beyond_the_quota():
    core = pool(8, stripes=5)
    region_id = create(core, "x", 4, replicas=None)
    join(core, "b")
    with pytest.raises(QuotaExceeded, match=r"holds 16.0 MiB.* second replica"):
        create(core, "more", 1)
    for _ in ("adjust", "copy"):
        core.execute(*next_commands(core, core.state.regions.get(region_id)))
    assert core.state.regions.get(region_id).copies
    assert held(core) == 8


def test_second_replica_counts_while_its_machine_is_silent():
    core = pool(8, 8, stripes=5)
    core.silent = frozenset({"b"})
    with pytest.raises(QuotaExceeded):
        create(core, "x", 4, replicas=None)


def test_lowered_quota_keeps_data_and_blocks_no_repair():
    core = pool(8, 8, stripes=4)
    region_id = create_array(core, 4 * STRIPE_BYTES)
    limit(core, 0)
    core.execute(commands.AdmitBeat(node_id="a", incarnation=2))
    assert existing_region(core.state, "x").lost_extents
    core.execute(commands.RepairArray(name="x", region_id=region_id, row_bytes=1))
    assert not existing_region(core.state, "x").lost_extents
    assert held(core) == 4


@pytest.mark.parametrize("seed", range(2))
def test_random_commands_never_exceed_a_quota(seed):
    rng, core, refused = random.Random(seed), pool(60, 40, 25, 8, stripes=12), set()
    for _ in range(500):
        with suppress(WeftError):
            try:
                core.execute(command := random_command(rng, core.state))
            except QuotaExceeded:
                refused.add(type(command))
        assert held(core) <= 12
    assert {commands.ReserveRows} <= refused <= {commands.ReserveRows, commands.PlanRegion}


def test_quotas_are_in_snapshots_and_digests_and_end_with_the_cluster():
    core = pool(8, stripes=3)
    create(core, "x", 2)
    restored = restore(parse_snapshot(snapshot_bytes(describe(capture(core.state))), core.state.marks.position))
    for state in (restored, replay(core.log)):
        assert (quota.quota_of(state, "ada"), held_bytes(state, "ada")) == (3 * STRIPE_BYTES, 2 * STRIPE_BYTES)
    restored.quotas.rows["ada"] += 1
    assert state_digest(restored) != state_digest(core.state)
    core.execute(commands.DestroyCluster())
    assert (quota.quota_of(core.state, "ada"), held(core)) == (None, 0)


def test_names_and_number_of_quotas_are_bounded(monkeypatch):
    core = pool(8, stripes=3)
    for user in ("", "a b", "a" * 65, "**"):
        with pytest.raises(InvalidField, match="user"):
            limit(core, 1, user)
    monkeypatch.setattr(quota, "QUOTAS_MAX", 1)
    limit(core, 4)
    with pytest.raises(InvalidField, match="at most 1 quotas"):
        limit(core, 1, "bob")
