"""Which extents are on their way to another node, and for how long."""

from collections import Counter

from harness.core import CoreHarness, core_with_lenders, register_node
from harness.fakes import FakeClock
from tests.core.test_extent_replica_plan import NAME, core_with_region, holders, region_of, reports, settle
from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.repair.extent_moves import Moves
from weft.ledger.core.extent_replica_plan import Seen, due
from weft.model.commands import AdmitBeat, ConfirmRegion, DropReplica, PlanRegion
from weft.model.ids import Incarnation, NodeId
from weft.model.stripes import STRIPE_BYTES


def test_move_lasts_while_it_copies_and_then_waits_a_while_for_a_flush() -> None:
    core, clock = CoreHarness.with_cluster(register_node("full", 1)), FakeClock()
    core.execute(AdmitBeat(node_id=NodeId("full"), incarnation=Incarnation(1)))
    core.execute(PlanRegion(name=NAME, size_bytes=STRIPE_BYTES))
    core.execute(ConfirmRegion(region_id=region_of(core).region_id))
    core.execute(register_node("roomy", 8))
    core.execute(AdmitBeat(node_id=NodeId("roomy"), incarnation=Incarnation(1)))
    moves = Moves(Faults(clock), clock, enabled=True)

    def plan_after(ms: int) -> set[NodeId]:
        clock.advance(ms)
        moves.plan(core.state, frozenset(), frozenset())
        return {move.target for move in moves.wanted.values()}

    def take_step() -> str:
        seen = Seen(moves=moves.wanted, reports=reports(core, state="reserved"))
        (command,) = due(core.state, [region_of(core)], Counter(), seen)
        core.execute(command)
        return type(command).__name__

    assert plan_after(0) == {"roomy"}
    assert [take_step(), take_step()] == ["PlanExtentCopy", "BeginExtentCopy"]
    assert plan_after(3_600_000) == {"roomy"}
    settle(core, Seen(moves=moves.wanted), provisional_at="roomy")
    assert plan_after(60_000) == {"roomy"}
    assert plan_after(60_000) == set()
    # The copy is the one that is given up, and the extent stays for an hour.
    settle(core, provisional_at="roomy")
    assert holders(core) == ["full"]
    assert plan_after(3_500_000) == set()
    assert plan_after(100_000) == {"roomy"}
    # A copy that does not begin is given up too.
    assert take_step() == "PlanExtentCopy"
    assert plan_after(120_000) == set()


def test_extent_is_copied_elsewhere_if_the_target_of_its_move_has_ended() -> None:
    core, clock = core_with_region(core_with_lenders, 3, 2, 4, 4, 4), FakeClock()
    moves = Moves(Faults(clock), clock, enabled=True)
    ended = NodeId("b")
    last_said = reports(core, state="ready")[ended]
    # A program could not write to a node that was killed, and gave up its replicas. The node looks empty now.
    for extent in region_of(core).layout.extents():
        core.execute(DropReplica(region_id=region_of(core).region_id, index=extent.index, node_id=ended, reason="test"))
    moves.plan(core.state, frozenset(), frozenset())
    assert [move.target for move in moves.wanted.values()] == [ended]

    clock.advance(10_000)
    silent = frozenset({ended})
    moves.plan(core.state, silent, frozenset())
    settle(core, Seen(moves=moves.wanted, silent=silent), also_said={ended: last_said})
    assert holders(core) == ["ac", "ac", "ac"]
