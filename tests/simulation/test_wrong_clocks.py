"""A coordinator that once ran with a wrong clock must not reuse the numbers by which nodes order its answers."""

from collections.abc import Iterator

import pytest

from tests.simulation.borrower import Borrower
from tests.simulation.invariants import Judge
from tests.simulation.observer import ObservedCluster
from tests.simulation.region_use import Contents
from weft.model.region import RegionState
from weft.model.stripes import STRIPE_BYTES
from weft.testing.cluster import questions

HOUR_MS = 3_600_000


@pytest.fixture
def cluster() -> Iterator[ObservedCluster]:
    made = ObservedCluster(1, agents=3)
    made.start()
    assert made.loop.run_until(lambda: len(made.online()) == 3, 30)
    yield made
    made.close()


def restart(cluster: ObservedCluster, skew_ms: int = 0) -> None:
    cluster.host.kill()
    cluster.host.clock.jump(skew_ms)
    cluster.host.start()
    cluster.loop.run_for(10)
    cluster.host.clock.set_right()


@pytest.mark.parametrize("skew_ms", [HOUR_MS, -HOUR_MS])
def test_restarts_after_a_wrong_clock_keep_every_copy(cluster: ObservedCluster, skew_ms: int) -> None:
    restart(cluster, skew_ms)
    program = Borrower(cluster, "p", Contents())
    for _ in range(12):
        program.put(4096, 1)
    cluster.loop.run_for(10)
    judge = Judge(cluster)
    for turn in range(8):
        restart(cluster)
        judge.look()
        assert [len(stored.replicas) for stored in judge.state.objects.values()] == [1] * 12
        for _ in range(turn):
            program.ask("plan", questions.plan_region(f"r{turn}", STRIPE_BYTES, 1))
    assert not any(b"ReplicaRemoved" in row.body for row in cluster.host.rows())


@pytest.mark.parametrize(("lost_skew_ms", "restored_skew_ms"), [(HOUR_MS, 0), (0, -HOUR_MS)])
def test_nodes_follow_a_restored_log_whose_clock_is_behind(
    cluster: ObservedCluster, lost_skew_ms: int, restored_skew_ms: int
) -> None:
    disk = cluster.host.disk
    backup = list(disk.rows)
    cluster.loop.run_for(60)
    restart(cluster, lost_skew_ms)
    cluster.host.kill()
    disk.rows[:], disk.synced_count = backup, len(backup)
    restart(cluster, restored_skew_ms)
    program = cluster.program("p")
    cluster.do(program, cluster.ask(program, questions.plan_region("r", 3 * STRIPE_BYTES, 3)))
    cluster.loop.run_for(10)
    assert cluster.host.state is not None
    assert [region.state for region in cluster.host.state.regions.values()] == [RegionState.READY]
    assert cluster.observer.breaches == []
