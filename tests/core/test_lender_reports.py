"""The commands that follow from lenders' reports: none before all have reported, and none twice."""

from collections.abc import Callable

import pytest

from harness.core import CoreHarness
from weft.ledger.core.lender_reports import UNATTACHED_MS_MAX, LenderReport, next_command
from weft.model.commands import Command, ConfirmRegion, DeleteRegion, FailRegion, FinishRegion, LoseExtents, PlanRegion
from weft.model.ids import Generation, Incarnation, NodeId, RegionId, RegionName
from weft.model.region import Region, reserve_ms_max
from weft.model.stripes import STRIPE_BYTES

Build = Callable[..., CoreHarness]
A, B = NodeId("a"), NodeId("b")
R = RegionName("r")
LATEST = Generation(2**53 - 1)


def region(core: CoreHarness) -> Region:
    (found,) = core.state.regions.values()
    return found


def ready(region_id: RegionId, *indices: int, incarnation: int = 1, generation: Generation = LATEST) -> LenderReport:
    return LenderReport(
        incarnation=Incarnation(incarnation),
        generation=generation,
        ready=frozenset((region_id, index) for index in indices),
    )


def failed(region_id: RegionId, index: int, incarnation: int = 1) -> LenderReport:
    return LenderReport(
        incarnation=Incarnation(incarnation), generation=LATEST, failed={(region_id, index): "no memory"}
    )


def next_for(core: CoreHarness, **reports: LenderReport) -> Command | None:
    received = {NodeId(name): report for name, report in reports.items()}
    return next_command(core.state, region(core), received, core.silent, core.now_ms - region(core).created_at_ms)


@pytest.fixture
def planned(lending: Build) -> CoreHarness:
    """Return a core with planned region r on a (extent 0) and b (extent 1)."""
    core = lending(8, 8)
    core.execute(PlanRegion(name=R, size_bytes=6 * STRIPE_BYTES))
    return core


def test_region_is_confirmed_once_all_extents_are_ready(planned: CoreHarness) -> None:
    region_id = region(planned).region_id
    assert next_for(planned) is None
    assert next_for(planned, a=ready(region_id, 0)) is None
    assert next_for(planned, a=ready(region_id, 0), b=ready(region_id)) is None
    both = next_for(planned, a=ready(region_id, 0), b=ready(region_id, 1))
    assert both == ConfirmRegion(region_id=region_id)


def test_report_of_other_incarnation_is_ignored(planned: CoreHarness) -> None:
    region_id = region(planned).region_id
    assert next_for(planned, a=ready(region_id, 0), b=ready(region_id, 1, incarnation=2)) is None


def test_lender_failure_fails_region_with_reason(planned: CoreHarness) -> None:
    region_id = region(planned).region_id
    outcome = next_for(planned, a=ready(region_id, 0), b=failed(region_id, 1))
    assert outcome == FailRegion(region_id=region_id, error="node b: no memory")


def test_late_plan_fails_and_names_missing_lender(planned: CoreHarness) -> None:
    region_id = region(planned).region_id
    planned.now_ms += reserve_ms_max(6 * STRIPE_BYTES) + 1
    outcome = next_for(planned, a=ready(region_id, 0))
    assert outcome == FailRegion(region_id=region_id, error="no memory from b in time")


def test_confirmed_region_needs_no_command(planned: CoreHarness) -> None:
    region_id = region(planned).region_id
    reports = {"a": ready(region_id, 0), "b": ready(region_id, 1)}
    command = next_for(planned, **reports)
    assert command is not None
    planned.execute(command)
    assert next_for(planned, **reports) is None


def test_reported_loss_is_recorded_once(with_region: Build) -> None:
    core = with_region(6, 8, 8)
    region_id = region(core).region_id
    loss = next_for(core, b=failed(region_id, 1))
    assert loss == LoseExtents(
        region_id=region_id, node_id=B, incarnation=Incarnation(1), indices=(1,), error="no memory"
    )
    core.execute(loss)
    assert next_for(core, b=failed(region_id, 1)) is None


def test_deletion_finishes_once_all_lenders_released(with_region: Build) -> None:
    core = with_region(6, 8, 8)
    core.execute(DeleteRegion(name=R))
    region_id = region(core).region_id
    assert next_for(core, a=ready(region_id), b=ready(region_id, 1)) is None
    assert next_for(core, a=ready(region_id)) is None
    assert next_for(core, a=ready(region_id, generation=Generation(0)), b=ready(region_id)) is None
    gone = next_for(core, a=ready(region_id), b=ready(region_id))
    assert gone == FinishRegion(region_id=region_id, released=(A, B))


def test_silent_lender_does_not_delay_deletion(with_region: Build) -> None:
    core = with_region(6, 8, 8)
    core.execute(DeleteRegion(name=R))
    core.silent = frozenset({B})
    region_id = region(core).region_id
    assert next_for(core, a=ready(region_id)) == FinishRegion(region_id=region_id, released=(A,))


def test_failed_temporary_region_is_deleted_after_lease(lending: Build) -> None:
    core = lending(8)
    core.execute(PlanRegion(name=R, size_bytes=STRIPE_BYTES, temporary=True))
    core.execute(FailRegion(region_id=region(core).region_id, error="no memory"))
    core.now_ms += UNATTACHED_MS_MAX
    assert next_for(core) is None
    core.now_ms += 1
    assert next_for(core) == DeleteRegion(name=R)
