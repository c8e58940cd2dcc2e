"""The default number of replicas follows the pool's machines, and a program can ask for more."""

from collections import Counter

import pytest

from harness.core import CoreHarness, register_node, replay
from weft.ledger.core.departures import Departures
from weft.ledger.core.extent_replica_plan import Seen, due, held_memory, is_at_rest
from weft.ledger.core.lender_reports import LenderReport
from weft.ledger.core.state import state_digest
from weft.model import commands
from weft.model.errors import CapacityExceeded
from weft.model.stripes import STRIPE_BYTES


def join(core, name, stripes=8, hostname=""):
    core.execute(register_node(name, stripes, hostname=hostname))
    core.execute(commands.AdmitBeat(node_id=name, incarnation=1))


def pool_of(**hostnames):
    core = CoreHarness.with_cluster()
    for name, hostname in hostnames.items():
        join(core, name, hostname=hostname)
    return core


def create(core, stripes=2, replicas=None, **others):
    (planned,) = core.execute(
        commands.PlanRegion(name="x", size_bytes=stripes * STRIPE_BYTES, replicas=replicas, **others)
    )
    core.execute(commands.ConfirmRegion(region_id=planned.region_id))
    return lambda: core.state.regions.get(planned.region_id)


def holders(region):
    return [sorted(replica.node_id for replica in extent.replicas) for extent in region.layout.extents()]


def next_commands(core, region):
    reports = {node.node_id: LenderReport(incarnation=1, generation=0) for node in core.state.nodes.values()}
    return due(core.state, [region], Counter(), Seen(reports=reports))


@pytest.mark.parametrize("lenders_max", [None, 1])
def test_default_replicas_are_on_two_machines(lenders_max):
    core = pool_of(a1="ada", a2="ada", a3="ada", b="bob")
    region = create(core, 4, lenders_max=lenders_max)()
    assert region.replicas_wanted == 2
    assert all(len(names) == 2 and "b" in names for names in holders(region))


def test_one_machine_keeps_one_replica_and_adds_the_second_on_the_next():
    core = pool_of(a1="ada", a2="ada")
    region = create(core)
    assert holders(region()) == [["a1"], ["a2"]]
    assert is_at_rest(core.state, region())

    join(core, "b", 2)  # The other node of the first machine has more space.
    (adjust,) = next_commands(core, region())
    core.execute(adjust)
    assert [command.replica.node_id for command in next_commands(core, region())] == ["b", "b"]
    assert state_digest(replay(core.log)) == state_digest(core.state)


def test_pool_that_shrinks_to_one_machine_keeps_one_replica():
    core = pool_of(a="ada", b="bob")
    region = create(core)
    core.execute(commands.GiveUpNode(node_id="b", incarnation=1))
    assert not any(isinstance(one, commands.AdjustReplicas) for one in next_commands(core, region()))
    core.execute(commands.RemoveNode(node_id="b"))
    core.execute(*next_commands(core, region()))
    assert (region().replicas_wanted, is_at_rest(core.state, region())) == (1, True)


@pytest.mark.parametrize(("heard", "silent", "is_dropped"), [(5, "", False), (6, "b", False), (6, "", True)])
def test_leaving_node_keeps_its_replica_until_the_other_is_known_to_live(heard, silent, is_dropped):
    core = pool_of(a="ada", b="bob")
    region = create(core, 1)
    core.execute(commands.AdmitBeat(node_id="a", incarnation=1, lend_bytes=0))
    core.execute(*next_commands(core, region()))
    report = LenderReport(incarnation=1, generation=0, ready=frozenset({(region().region_id, 0)}))
    departures = Departures(began={"a": 5}, heard={"b": heard})
    seen = Seen(reports=dict.fromkeys("ab", report), silent=frozenset(silent), departures=departures)
    assert [command.node_id for command in due(core.state, [region()], Counter(), seen)] == ["a"] * is_dropped
    held = held_memory(core.state, "a", seen.silent, departures)
    assert (bool(held.alone), bool(held.movable)) == (not is_dropped, not silent)


def test_unreachable_second_machine_is_no_reason_for_one_copy():
    with pytest.raises(CapacityExceeded, match=r"replicas=1.*cannot reach b"):
        create(pool_of(a="ada", b="bob"), cut_off=frozenset({"b"}))


def test_given_number_stays_when_a_machine_joins():
    core = pool_of(a="ada")
    region = create(core, replicas=1)
    join(core, "b")
    assert is_at_rest(core.state, region())


@pytest.mark.parametrize("second_stripes", [1, 8])
def test_space_for_only_one_replica_is_refused_with_the_remedy(second_stripes):
    core = pool_of(a="ada")
    join(core, "b", second_stripes)
    with pytest.raises(CapacityExceeded, match="replicas=1 or WEFT_REPLICAS=1"):
        create(core, 9)
    assert create(core, 9, replicas=1)().replicas_wanted == 1


def test_more_replicas_need_space_on_other_lenders():
    core = pool_of(a="ada")
    region = create(core, 4, replicas=1)
    join(core, "b", 3)
    with pytest.raises(CapacityExceeded, match="cannot get 2 replicas"):
        core.execute(commands.AddReplicas(name="x", replicas=2))
    join(core, "c", 4)
    core.execute(commands.AddReplicas(name="x", replicas=2))
    assert core.execute(commands.AddReplicas(name="x", replicas=1)) == ()
    assert [command.replica.node_id for command in next_commands(core, region())] == ["c"]
