"""People leave Weft on in an office: nothing is lost, nothing is killed, and the pool has most of what is idle."""

from contextlib import closing

import pytest

from tests.simulation.office import Office


def live_through(seed: int, *, machines: int, days: int, hour_s: float) -> None:
    office = Office(seed, machines=machines, hour_s=hour_s)
    with closing(office.cluster):
        office.run(days)
        record, contents = office.record, office.contents
        pool, spilled = record.pool_sum / record.idle_sum, record.spilled_sum / record.held_sum
        print(
            f"seed {seed}: the pool had {pool:.3f} of the idle memory; {spilled:.4f} of what it held was on disks; "
            f"{record.sleeps} sleeps, {record.shutdowns} shutdowns, {record.squeezes} programs needed lent memory; "
            f"{contents.flushes} flushes, {contents.reads} reads"
        )
        assert min(record.sleeps, record.shutdowns, record.squeezes, contents.flushes) > 0, "too little happened"
        assert office.missing_writes() == []
        assert office.cluster.observer.breaches == []
        assert [failure for machine in office.cluster.machines.values() for failure in machine.failures] == []
        assert record.kills == []
        assert pool >= 0.8
        assert spilled < 0.01, "extents stay on disks instead of moving to machines with room"


def test_day_in_office_loses_nothing() -> None:
    live_through(0, machines=10, days=1, hour_s=15)


@pytest.mark.long
@pytest.mark.timeout(1_800)
@pytest.mark.parametrize("seed", range(3))
def test_week_in_office_loses_nothing(seed: int) -> None:
    live_through(seed, machines=30, days=7, hour_s=20)
