"""Replicas of extents: the plan for lost, drained and surplus ones, step by step until nothing is left to do."""

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from types import MappingProxyType

import msgspec
import pytest

from harness.core import CoreHarness, register_node
from weft.ledger.core.departures import Departures
from weft.ledger.core.extent_rebalancing import ExtentHeat, Move, even_out, make_room, move_away, move_nearer
from weft.ledger.core.extent_replica_plan import Seen, due, held_memory, is_at_rest
from weft.ledger.core.lender_reports import LenderReport
from weft.ledger.core.relieved_machines import relieved_nodes
from weft.model.attachment import Mode
from weft.model.commands import (
    AdmitBeat,
    ConfirmRegion,
    DrainNode,
    GiveUpNode,
    OpenAttachment,
    PlanRegion,
    RemoveNode,
    ResumeNode,
)
from weft.model.errors import CapacityExceeded
from weft.model.ids import Generation, Incarnation, NodeId, RegionName
from weft.model.region import Region, RegionState
from weft.model.stripes import STRIPE_BYTES

NAME = RegionName("r")


def region_of(core: CoreHarness, name: RegionName = NAME) -> Region:
    region_id = core.state.region_ids.get(name)
    assert region_id is not None
    region = core.state.regions.get(region_id)
    assert region is not None
    return region


def core_with_region(lending: Callable[..., CoreHarness], stripes: int, replicas: int, *lent: int) -> CoreHarness:
    core = lending(*lent)
    core.execute(PlanRegion(name=NAME, size_bytes=stripes * STRIPE_BYTES, replicas=replicas))
    core.execute(ConfirmRegion(region_id=region_of(core).region_id))
    return core


def holders(core: CoreHarness) -> list[str]:
    """Return the holders of each extent, as letters."""
    return ["".join(sorted(one.node_id for one in extent.replicas)) for extent in region_of(core).layout.extents()]


def reports(
    core: CoreHarness, *, state: str, provisional_at: str = "", name: RegionName = NAME
) -> dict[NodeId, LenderReport]:
    """Return a report from every node, with its extents ready and its copies in `state`.

    Those of one node can be provisional.
    """
    region = region_of(core, name)
    found = {}
    for lender in core.state.nodes.values():
        assert lender.incarnation is not None
        copies = {(region.region_id, copy.index) for copy in region.copies if copy.replica.node_id == lender.node_id}
        held = {(region.region_id, extent.index) for extent in region.held_by(lender.node_id)} - copies
        ready, reserved = (held | copies, set()) if state == "ready" else (held, copies)
        found[lender.node_id] = LenderReport(
            incarnation=lender.incarnation,
            generation=Generation(1),
            ready=frozenset(ready),
            reserved=frozenset(reserved),
            provisional=frozenset(ready) if lender.node_id == provisional_at else frozenset(),
        )
    return found


def settle(
    core: CoreHarness,
    seen: Seen | None = None,
    *,
    provisional_at: str = "",
    name: RegionName = NAME,
    also_said: Mapping[NodeId, LenderReport] = MappingProxyType({}),
) -> list[str]:
    """Carry out what is due until nothing is, and return the kinds of the commands.

    `also_said` are reports of nodes that send no more.
    """
    done: list[str] = []
    for _ in range(20):
        # A copy has its memory at once, and its content as soon as it may be filled.
        state = "ready" if any(copy.is_filling for copy in region_of(core, name).copies) else "reserved"
        told = reports(core, state=state, provisional_at=provisional_at, name=name) | also_said
        found = msgspec.structs.replace(seen or Seen(), reports=told)
        commands = due(core.state, [region_of(core, name)], Counter(), found)
        if not commands:
            return done
        for command in commands:
            done.append(type(command).__name__)
            core.execute(command)
    raise AssertionError(f"the plan does not end: {done}")


def test_replicas_are_planned_on_different_nodes(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 6, 2, 6, 6, 6)
    assert all(len(set(nodes)) == 2 for nodes in holders(core))
    assert is_at_rest(core.state, region_of(core))
    assert settle(core) == []


def test_more_replicas_than_lenders_are_refused(lending: Callable[..., CoreHarness]) -> None:
    with pytest.raises(CapacityExceeded, match=r"needs 3 replicas .* capacity is 2; .* fewer replicas"):
        core_with_region(lending, 1, 3, 6, 6)


def test_replica_of_removed_node_is_replaced(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 6, 2, 8, 8, 8)
    core.execute(RemoveNode(node_id=NodeId("a")))
    assert (region_of(core).lost_extents, region_of(core).state) == ((), RegionState.READY)
    settle(core)
    assert set(holders(core)) == {"bc"}
    assert is_at_rest(core.state, region_of(core))


def test_region_without_replicas_loses_extents_of_removed_node(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 6, 1, 6, 6)
    core.execute(RemoveNode(node_id=NodeId("a")))
    assert (len(region_of(core).lost_extents), region_of(core).state) == (1, RegionState.DAMAGED)
    assert settle(core) == []


def lend(core: CoreHarness, node_id: str, stripes: int) -> None:
    node = core.state.nodes.get(NodeId(node_id))
    assert node is not None
    core.execute(AdmitBeat(node_id=node.node_id, incarnation=node.incarnation, lend_bytes=stripes * STRIPE_BYTES))


def test_only_the_difference_moves_off_node_that_lends_less(lending: Callable[..., CoreHarness]) -> None:
    # The node a holds two extents, of 2 and 6 stripes.
    core = core_with_region(lending, 10, 1, 8, 2, 0)
    lend(core, "c", 20)
    lend(core, "a", 7)
    assert not is_at_rest(core.state, region_of(core))
    assert settle(core).count("PlanExtentCopy") == 1
    assert holders(core) == ["c", "b", "a"]
    assert is_at_rest(core.state, region_of(core))


def test_extent_that_fits_elsewhere_moves_although_it_is_too_small(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 10, 1, 8, 2, 0)
    lend(core, "c", 3)
    lend(core, "a", 3)
    settle(core)
    assert holders(core) == ["c", "b", "a"]


def test_copy_on_node_that_stops_lending_is_given_up(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 2, 1, 2, 0, 0)
    for node_id, stripes in (("b", 20), ("c", 4), ("a", 0)):
        lend(core, node_id, stripes)
    [planned] = due(core.state, [region_of(core)], Counter(), Seen(reports=reports(core, state="reserved")))
    core.execute(planned)
    lend(core, "b", 0)
    assert settle(core)[:2] == ["DropReplica", "PlanExtentCopy"]
    assert holders(core) == ["c"]


def test_extent_moves_to_avoided_node_last(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 2, 1, 2, 0, 0)
    for node_id, stripes in (("b", 20), ("c", 4), ("a", 0)):
        lend(core, node_id, stripes)
    settle(core, Seen(avoided={NodeId("b")}))
    assert holders(core) == ["c"]


@pytest.mark.parametrize(("stripes", "replicas", "held_by_a"), [(8, 1, 0), (10, 1, 2), (4, 2, 0), (6, 2, 4)])
def test_avoided_node_gets_only_what_does_not_fit_on_others(
    lending: Callable[..., CoreHarness], stripes: int, replicas: int, held_by_a: int
) -> None:
    core = lending(20, 4, 4)
    avoided = frozenset({NodeId("a")})
    core.execute(PlanRegion(name=NAME, size_bytes=stripes * STRIPE_BYTES, replicas=replicas, avoided=avoided))
    assert sum(extent.stripes for extent in region_of(core).held_by(NodeId("a"))) == held_by_a


def test_extents_move_off_drained_node(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 4, 1, 4, 4, 4)
    before = held_memory(core.state, NodeId("a"), frozenset(), Departures())
    assert (before.movable, before.alone) == (before.extents, {"r": before.extents})
    core.execute(DrainNode(node_id=NodeId("a")))
    settle(core)
    assert "a" not in "".join(holders(core))
    assert held_memory(core.state, NodeId("a"), frozenset(), Departures()).extents == 0
    drained = core.state.nodes.get(NodeId("a"))
    assert drained is not None
    assert drained.reserved_bytes == 0


def test_drain_waits_for_region_that_is_being_created(lending: Callable[..., CoreHarness]) -> None:
    core = lending(4, 4, 4)
    core.execute(PlanRegion(name=NAME, size_bytes=4 * STRIPE_BYTES, replicas=1))
    core.execute(DrainNode(node_id=NodeId("a")))
    planned = held_memory(core.state, NodeId("a"), frozenset(), Departures())
    assert planned.movable == planned.extents == len(region_of(core).held_by(NodeId("a"))) > 0
    assert planned.alone == {}, "nothing is written yet"

    core.execute(ConfirmRegion(region_id=region_of(core).region_id))
    settle(core)
    assert held_memory(core.state, NodeId("a"), frozenset(), Departures()).extents == 0


def test_extents_move_off_node_that_stops_lending(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 4, 1, 4, 4, 4)
    core.execute(AdmitBeat(node_id=NodeId("b"), incarnation=Incarnation(1), lend_bytes=0))
    settle(core)
    assert "b" not in "".join(holders(core))


def test_extents_stay_if_no_node_has_space(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 6, 1, 3, 3)
    core.execute(DrainNode(node_id=NodeId("a")))
    assert settle(core) == []
    held = held_memory(core.state, NodeId("a"), frozenset(), Departures())
    assert (held.extents, held.movable) == (1, 0)


def test_copy_waits_until_writer_uses_new_layout(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 2, 1, 2, 2)
    core.execute(OpenAttachment(region=NAME, mode=Mode.EXCLUSIVE, holder="p", takeover=False))
    (attachment_id,) = region_of(core).attachment_ids
    core.execute(DrainNode(node_id=NodeId("a")))
    assert settle(core, Seen(layouts={attachment_id: Generation(1)})) == ["PlanExtentCopy"]
    assert "a" in holders(core)
    settle(core, Seen(layouts={attachment_id: Generation(99)}))
    assert "a" not in holders(core)


def test_replica_of_offline_node_is_dropped(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 2, 2, 2, 2)
    core.execute(GiveUpNode(node_id=NodeId("a"), incarnation=Incarnation(1)))
    assert set(settle(core)) == {"DropReplica"}
    assert set(holders(core)) == {"b"}


def test_copy_without_online_source_is_dropped(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 1, 1, 2, 2)
    core.execute(OpenAttachment(region=NAME, mode=Mode.EXCLUSIVE, holder="p", takeover=False))
    source = region_of(core).layout.extents()[0].primary
    core.execute(DrainNode(node_id=source.node_id))
    assert settle(core) == ["PlanExtentCopy"]
    core.execute(GiveUpNode(node_id=source.node_id, incarnation=source.incarnation))
    assert settle(core) == ["DropReplica"]


def test_source_stays_until_copy_could_take_back_unflushed_writes(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 1, 1, 1, 1)
    (source,) = holders(core)
    other = "b" if source == "a" else "a"
    core.execute(DrainNode(node_id=NodeId(source)))
    assert settle(core, provisional_at=other) == ["PlanExtentCopy", "BeginExtentCopy", "FinishExtentCopy"]
    assert holders(core) == ["ab"]
    assert due(core.state, [region_of(core)], Counter(), Seen()) == [], "no node has reported yet"
    held = held_memory(core.state, NodeId(source), frozenset(), Departures())
    assert (held.movable, held.copied) == (1, 1)
    assert settle(core) == ["DropReplica"]
    assert holders(core) == [other]


def test_flushed_content_on_offline_node_is_kept(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 1, 1, 1, 1)
    (source,) = holders(core)
    other = "b" if source == "a" else "a"
    core.execute(DrainNode(node_id=NodeId(source)))
    settle(core, provisional_at=other)
    core.execute(GiveUpNode(node_id=NodeId(source), incarnation=Incarnation(1)))
    assert settle(core, provisional_at=other) == []
    assert settle(core) == ["DropReplica"], "the program has flushed to the other node"
    assert holders(core) == [other]


def test_copy_avoids_node_with_an_earlier_one(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 1, 1, 1, 1)
    region = region_of(core)
    source = region.layout.extents()[0].primary.node_id
    core.execute(DrainNode(node_id=source))
    told = reports(core, state="reserved")
    (other,) = told.keys() - {source}
    left = msgspec.structs.replace(told[other], reserved=frozenset({(region.region_id, 0)}))
    assert due(core.state, [region], Counter(), Seen(reports={**told, other: left})) == []
    (command,) = due(core.state, [region], Counter(), Seen(reports=told))
    assert type(command).__name__ == "PlanExtentCopy"


def test_copy_that_is_not_needed_any_more_is_dropped(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 1, 1, 2, 2)
    core.execute(OpenAttachment(region=NAME, mode=Mode.EXCLUSIVE, holder="p", takeover=False))
    source = region_of(core).layout.extents()[0].primary.node_id
    core.execute(DrainNode(node_id=source))
    assert settle(core) == ["PlanExtentCopy"]
    core.execute(ResumeNode(node_id=source))
    assert settle(core) == ["DropReplica"]
    assert holders(core) == [source]


def test_region_whose_program_is_silent_gets_no_further_copies(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 4, 1, 4, 4, 4)
    core.execute(DrainNode(node_id=NodeId("a")))
    assert settle(core, Seen(stuck={region_of(core).region_id})) == []


def test_hot_extent_moves_to_nearer_node(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 4, 1, 8, 8)
    region = region_of(core)
    far, near = region.layout.extents()
    heat = {far.index: ExtentHeat(100.0, 900.0), near.index: ExtentHeat(100.0, 90.0)}
    move = move_nearer(core.state, region, heat, frozenset())
    assert move == Move(
        region_id=region.region_id, index=far.index, source=far.primary.node_id, target=near.primary.node_id
    )
    settle(core, Seen(moves={(move.region_id, move.index): move}))
    assert set(holders(core)) == {move.target}
    heat[far.index] = ExtentHeat(5_000.0, 95.0)
    assert move_nearer(core.state, region_of(core), heat, frozenset()) is None


@pytest.mark.parametrize("heat", [ExtentHeat(1.0, 900.0), ExtentHeat(100.0, 150.0), ExtentHeat(100.0, 0.0)])
def test_cold_near_or_unmeasured_extents_stay(lending: Callable[..., CoreHarness], heat: ExtentHeat) -> None:
    core = core_with_region(lending, 4, 1, 8, 8)
    region = region_of(core)
    far, near = region.layout.extents()
    assert move_nearer(core.state, region, {far.index: heat, near.index: ExtentHeat(9.0, 90.0)}, frozenset()) is None


@pytest.mark.parametrize("machines", [("near", "far"), ("far", "near"), ("near", "near")])
def test_extent_moves_beside_its_reader_and_stays(machines: tuple[str, str]) -> None:
    core = core_with_region(lend_on(*machines), 1, 1, 8, 8)
    core.execute(OpenAttachment(region=NAME, mode=Mode.EXCLUSIVE, holder="near:1", takeover=False))
    is_near = machines["ab".index(holders(core)[0])] == "near"
    move = move_nearer(core.state, region_of(core), {0: ExtentHeat(100.0, 90.0)}, frozenset())
    assert (move is None) == is_near


def lend_on(*hosts: str) -> Callable[..., CoreHarness]:
    """Lenders a, b, … on machines of these names."""

    def lend(*stripes: int) -> CoreHarness:
        nodes = list(zip("abcdef", stripes, hosts, strict=False))
        core = CoreHarness.with_cluster(*(register_node(name, count, hostname=host) for name, count, host in nodes))
        for name, _, _ in nodes:
            core.execute(AdmitBeat(node_id=NodeId(name), incarnation=Incarnation(1)))
        return core

    return lend


def test_memory_that_a_program_lends_out_leaves_its_machine_for_good() -> None:
    core = core_with_region(lend_on("own", "other"), 1, 1, 8, 7)
    assert holders(core) == ["a"]
    core.execute(OpenAttachment(region=NAME, mode=Mode.EXCLUSIVE, holder="own:1", takeover=False))
    region = region_of(core)
    beside = relieved_nodes(core.state, {region.attachment_ids[0]: STRIPE_BYTES // 2})[region.region_id]
    move = move_away(core.state, region, beside, frozenset())
    assert move == Move(region_id=region.region_id, index=0, source=NodeId("a"), target=NodeId("b"))
    settle(core, Seen(moves={(region.region_id, 0): move}, layouts={region.attachment_ids[0]: Generation(99)}))
    region, often = region_of(core), {0: ExtentHeat(100.0, 90.0)}
    assert holders(core) == ["b"]
    assert move_away(core.state, region, beside, frozenset()) is None
    assert move_nearer(core.state, region, often, frozenset(), relieved=beside) is None
    assert move_nearer(core.state, region, often, frozenset()) is not None


@pytest.mark.parametrize("plan", [even_out, make_room])
def test_load_does_not_spread_to_the_machine_that_it_left(plan: Callable[..., Move | None]) -> None:
    core = core_with_region(lend_on("other"), 1, 1, 8)
    rest = RegionName("rest")
    core.execute(PlanRegion(name=rest, size_bytes=7 * STRIPE_BYTES))
    core.execute(ConfirmRegion(region_id=region_of(core, rest).region_id))
    for name, host, stripes in (("b", "own", 40), ("c", "third", 36)):
        core.execute(register_node(name, stripes, hostname=host))
        core.execute(AdmitBeat(node_id=NodeId(name), incarnation=Incarnation(1)))
    move = partial(plan, core.state, frozenset())
    regions = (region_of(core), region_of(core, rest))
    usual, relieving = move(), move(relieved={region.region_id: {NodeId("b")} for region in regions})
    assert usual is not None
    assert relieving is not None
    assert (usual.target, relieving.target) == ("b", "c")


def test_lost_memory_is_copied_to_the_machine_that_it_left_only_if_no_other_has_space() -> None:
    core = core_with_region(lend_on("other", "third", "own", "fourth"), 1, 2, 9, 8, 6, 4)
    beside = {region_of(core).region_id: {NodeId("c")}}
    core.execute(DrainNode(node_id=NodeId("a")))
    settle(core, Seen(relieved=beside))
    assert holders(core) == ["bd"]


def test_program_relieves_its_machine_unless_all_of_its_region_fits_there() -> None:
    core = core_with_region(lend_on("own"), 1, 1, 8)
    core.execute(OpenAttachment(region=NAME, mode=Mode.EXCLUSIVE, holder="own:1", takeover=False))
    (attachment_id,) = region_of(core).attachment_ids
    assert relieved_nodes(core.state, {}) == {region_of(core).region_id: {"a"}}
    assert relieved_nodes(core.state, {attachment_id: STRIPE_BYTES}) == {}


def test_extent_does_not_move_to_a_near_node_that_lends_nothing(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 1, 1, 8, 0)
    core.execute(OpenAttachment(region=NAME, mode=Mode.EXCLUSIVE, holder="host-b:1", takeover=False))
    assert move_nearer(core.state, region_of(core), {0: ExtentHeat(100.0, 90.0)}, frozenset()) is None


def test_full_node_hands_over_extents_only_once(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 8, 1, 4, 4)
    assert make_room(core.state, frozenset()) is None
    core.execute(register_node("z", 40))
    core.execute(AdmitBeat(node_id=NodeId("z"), incarnation=Incarnation(1)))
    move = make_room(core.state, frozenset())
    assert move is not None
    assert move.target == "z"
    settle(core, Seen(moves={(move.region_id, move.index): move}))
    settled = 0
    while (again := make_room(core.state, frozenset())) is not None:
        assert again.target == "z"
        settle(core, Seen(moves={(again.region_id, again.index): again}))
        settled += 1
        assert settled < 3


def test_load_spreads_again_after_a_rolling_restart(lending: Callable[..., CoreHarness]) -> None:
    core = lending(16)
    names = [RegionName(f"r{number}") for number in range(6)]
    for name in names:
        core.execute(PlanRegion(name=name, size_bytes=STRIPE_BYTES))
        core.execute(ConfirmRegion(region_id=region_of(core, name).region_id))
    for name in "yz":
        core.execute(register_node(name, 16))
        core.execute(AdmitBeat(node_id=NodeId(name), incarnation=Incarnation(1)))
    moves = 0
    while (move := even_out(core.state, frozenset())) is not None:
        [name] = [name for name in names if region_of(core, name).region_id == move.region_id]
        settle(core, Seen(moves={(move.region_id, move.index): move}), name=name)
        moves += 1
        assert moves < 6, "the moves do not end"
    shares = [node.reserved_bytes / node.lend_bytes for node in core.state.nodes.values()]
    assert max(shares) - min(shares) < 0.25


def test_regions_that_are_read_stay_where_they_are(lending: Callable[..., CoreHarness]) -> None:
    core = core_with_region(lending, 8, 1, 16)
    core.execute(register_node("z", 16))
    core.execute(AdmitBeat(node_id=NodeId("z"), incarnation=Incarnation(1)))
    assert even_out(core.state, frozenset(), reading={region_of(core).region_id}) is None


@pytest.mark.parametrize("has_writer", [True, False])
def test_damaged_region_is_rebalanced_only_without_a_writer(
    lending: Callable[..., CoreHarness], has_writer: bool
) -> None:
    core = core_with_region(lending, 4, 1, 2, 2)
    if has_writer:
        core.execute(OpenAttachment(region=NAME, mode=Mode.EXCLUSIVE, holder="p"))
    core.execute(register_node("z", 64))
    core.execute(AdmitBeat(node_id=NodeId("z"), incarnation=Incarnation(1)))
    assert make_room(core.state, frozenset()) is not None
    core.execute(RemoveNode(node_id=NodeId("a")))
    assert region_of(core).lost_extents
    assert (make_room(core.state, frozenset()) is None) == has_writer
