"""Regions: planned on lent memory, damaged when a lender is lost, and deleted once all lenders have released them."""

from collections import Counter
from collections.abc import Callable

import pytest

from harness.core import CoreHarness, core_with_lenders, register_node
from weft.ledger.core.holdings import target_extents, target_generation
from weft.model.attachment import Mode
from weft.model.commands import (
    AdmitBeat,
    ConfirmRegion,
    DeleteRegion,
    FailRegion,
    FinishRegion,
    GiveUpNode,
    LoseExtents,
    OpenAttachment,
    PlanRegion,
    RemoveNode,
    SealRegion,
)
from weft.model.errors import (
    CapacityExceeded,
    ClusterNotFound,
    RegionExists,
    RegionInUse,
    RegionNotFound,
    RegionNotReady,
)
from weft.model.ids import Incarnation, NodeId, RegionName
from weft.model.region import Region, RegionState
from weft.model.stripes import STRIPE_BYTES

Build = Callable[..., CoreHarness]
R = RegionName("r")
A, B = NodeId("a"), NodeId("b")


def region(core: CoreHarness, name: RegionName = R) -> Region:
    region_id = core.state.region_ids.get(name)
    found = core.state.regions.get(region_id) if region_id is not None else None
    assert found is not None
    return found


def free_stripes(core: CoreHarness, node_id: NodeId) -> int:
    row = core.state.nodes.get(node_id)
    assert row is not None
    return row.free_bytes // STRIPE_BYTES


def held(core: CoreHarness, node_id: NodeId) -> list[int]:
    return [one.extent.index for one in target_extents(core.state, node_id)]


def plan(core: CoreHarness, stripes: int, name: str = "r", lenders: int | None = None) -> None:
    core.execute(PlanRegion(name=RegionName(name), size_bytes=stripes * STRIPE_BYTES, lenders_max=lenders))


def test_region_reserves_memory_of_its_lenders(lending: Build) -> None:
    core = lending(8, 8)
    plan(core, 6)
    assert region(core).state is RegionState.PLANNED
    assert (free_stripes(core, A), free_stripes(core, B)) == (5, 5)
    assert held(core, A) == [0]
    assert held(core, B) == [1]


def test_planning_changes_target_of_chosen_lenders_only(lending: Build) -> None:
    core = lending(8, 8)
    before = {name: target_generation(core.state, name) for name in (A, B)}
    plan(core, 1, lenders=1)
    assert target_generation(core.state, A) > before[A]
    assert target_generation(core.state, B) == before[B]


def test_regions_can_use_exactly_all_lent_memory(lending: Build) -> None:
    core = lending(5, 3, 1)
    plan(core, 4, "first")
    plan(core, 5, "second")
    with pytest.raises(CapacityExceeded, match="weft node --lend") as refusal:
        plan(core, 1, "third")
    assert (refusal.value.wanted_bytes, refusal.value.free_bytes) == (STRIPE_BYTES, 0)


def test_region_limited_to_one_lender_must_fit(lending: Build) -> None:
    core = lending(5, 3)
    plan(core, 5, "fits", lenders=1)
    with pytest.raises(CapacityExceeded):
        plan(core, 4, "does-not", lenders=1)


@pytest.mark.parametrize(
    ("stripes", "lenders", "expected"),
    [
        (6, None, {"host-b": 3, "host-c": 3}),
        (9, None, {"host-a": 1, "host-b": 4, "host-c": 4}),
        (12, None, {"host-a": 4, "host-b": 4, "host-c": 4}),
        (5, 1, {"host-a": 5}),
    ],
)
def test_lender_beside_the_borrower_takes_what_the_others_cannot(
    stripes: int, lenders: int | None, expected: dict[str, int]
) -> None:
    core = core_with_lenders(9, 4, 4)
    size_bytes = stripes * STRIPE_BYTES
    core.execute(PlanRegion(name=R, size_bytes=size_bytes, lenders_max=lenders, borrower="host-a"))
    given = Counter[str]()
    for extent in region(core).layout.extents():
        given[f"host-{extent.primary.node_id}"] += extent.stripes
    assert given == expected


@pytest.mark.parametrize("why", ["silent", "offline", "never beat"])
def test_unavailable_node_gets_no_extents(why: str) -> None:
    core = CoreHarness.with_cluster(register_node("a", 8))
    if why != "never beat":
        core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(1)))
    if why == "silent":
        core.silent = frozenset({A})
    if why == "offline":
        core.execute(GiveUpNode(node_id=A, incarnation=Incarnation(1)))
    with pytest.raises(CapacityExceeded):
        plan(core, 1)


def test_name_is_reserved_until_deletion_finishes(lending: Build) -> None:
    core = lending(8)
    plan(core, 1)
    with pytest.raises(RegionExists):
        plan(core, 1)
    core.execute(DeleteRegion(name=R))
    with pytest.raises(RegionExists, match="deleting"):
        plan(core, 1)
    core.execute(FinishRegion(region_id=region(core).region_id, released=(A,)))
    plan(core, 1)


def test_missing_cluster_or_region_has_its_error() -> None:
    with pytest.raises(ClusterNotFound):
        CoreHarness().execute(SealRegion(name=R))
    with pytest.raises(RegionNotFound):
        CoreHarness.with_cluster().execute(SealRegion(name=R))


def test_restarted_lender_loses_its_extents(with_region: Build) -> None:
    core = with_region(6, 8, 8)
    core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(2)))
    assert region(core).state is RegionState.DAMAGED
    assert region(core).lost_extents == (0,)
    assert held(core, A) == []
    assert held(core, B) == [1]
    assert free_stripes(core, A) == 8


def test_removed_lender_loses_its_extents(with_region: Build) -> None:
    core = with_region(6, 8, 8)
    core.execute(RemoveNode(node_id=B))
    assert region(core).lost_extents == (1,)


def test_restart_of_lender_fails_planned_region(lending: Build) -> None:
    core = lending(8, 8)
    plan(core, 6)
    core.execute(AdmitBeat(node_id=A, incarnation=Incarnation(2)))
    assert region(core).state is RegionState.FAILED
    assert "node a started anew" in (region(core).error or "")
    assert held(core, B) == []


def test_failed_region_can_be_deleted(lending: Build) -> None:
    core = lending(8)
    plan(core, 6)
    core.execute(FailRegion(region_id=region(core).region_id, error="node a: no memory"))
    with pytest.raises(RegionNotReady, match="no memory"):
        core.execute(SealRegion(name=R))
    core.execute(DeleteRegion(name=R))
    core.execute(FinishRegion(region_id=region(core).region_id, released=(A,)))
    assert free_stripes(core, A) == 8


def test_online_lender_can_lose_an_extent(with_region: Build) -> None:
    core = with_region(6, 8, 8)
    loss = LoseExtents(
        region_id=region(core).region_id, node_id=A, incarnation=Incarnation(1), indices=(0, 1), error="bad memory"
    )
    core.execute(loss)
    assert region(core).lost_extents == (0,)
    assert free_stripes(core, A) == 8
    assert core.execute(loss) == ()


def test_memory_of_lost_extent_is_freed_once(with_region: Build) -> None:
    core = with_region(6, 8, 8)
    region_id = region(core).region_id
    core.execute(LoseExtents(region_id=region_id, node_id=A, incarnation=Incarnation(1), indices=(0,), error="x"))
    core.execute(DeleteRegion(name=R))
    core.execute(FinishRegion(region_id=region_id, released=(A, B)))
    assert (free_stripes(core, A), free_stripes(core, B)) == (8, 8)


def test_deletion_waits_for_online_lenders(with_region: Build) -> None:
    core = with_region(6, 8, 8)
    region_id = region(core).region_id
    core.execute(DeleteRegion(name=R))
    assert core.execute(FinishRegion(region_id=region_id, released=(A,))) == ()
    core.silent = frozenset({B})
    core.execute(FinishRegion(region_id=region_id, released=(A,)))
    assert len(core.state.regions) == 0


def test_deletion_without_online_lender_is_immediate(with_region: Build) -> None:
    core = with_region(6, 8)
    core.silent = frozenset({A})
    core.execute(DeleteRegion(name=R))
    assert len(core.state.regions) == 0
    assert free_stripes(core, A) == 8


def test_region_in_use_needs_force_to_delete(with_region: Build) -> None:
    core = with_region(6, 8)
    core.execute(OpenAttachment(region=R, mode=Mode.EXCLUSIVE, holder="me"))
    with pytest.raises(RegionInUse):
        core.execute(DeleteRegion(name=R))
    core.execute(DeleteRegion(name=R, force=True))
    assert len(core.state.attachments) == 0
    assert core.execute(DeleteRegion(name=R)) == ()


def test_late_reports_change_nothing(with_region: Build) -> None:
    core = with_region(6, 8)
    region_id = region(core).region_id
    assert core.execute(ConfirmRegion(region_id=region_id)) == ()
    assert core.execute(FailRegion(region_id=region_id, error="late")) == ()
    assert core.execute(FinishRegion(region_id=region_id, released=(A,))) == ()
