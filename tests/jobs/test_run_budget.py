"""The formula for the budget of a job's pager."""

import pytest

from weft.dataplane import MachineMemory
from weft.jobs.sizes import Sizes
from weft.jobs.supervision.budget import Overflow, plan_budget, plan_growth, with_hysteresis
from weft.jobs.supervision.budget_keeper import BudgetKeeper
from weft.jobs.supervision.pager_channel import count_shards
from weft.jobs.supervision.use import Use

MIB = 1 << 20


def budget_mib(local: int = 800, unpaged: int = 0, held: int = 0, available: int = 1024) -> int:
    memory = MachineMemory(total_bytes=1024 * MIB, available_bytes=available * MIB)
    return plan_budget(local * MIB, unpaged * MIB, held * MIB, memory) // MIB


def test_unpaged_memory_counts_beyond_its_allowance() -> None:
    assert [budget_mib(unpaged=size) for size in (0, 32, 132)] == [800, 800, 700]


def test_budget_has_a_floor() -> None:
    assert budget_mib(unpaged=5000) == budget_mib(available=0) == 100
    assert budget_mib(local=16, unpaged=5000) == 8


def test_budget_follows_the_cgroup_and_is_stable_during_eviction() -> None:
    assert budget_mib(held=800, available=8) == budget_mib(held=760, available=48) == 760
    assert budget_mib(held=760, available=200) == 800


@pytest.mark.parametrize(
    ("current", "planned", "result"),
    [(640, 639, 640), (640, 638, 638), (640, 643, 640), (640, 644, 644), (799, 800, 800)],
)
def test_small_changes_are_ignored(current: int, planned: int, result: int) -> None:
    assert with_hysteresis(current * MIB, planned * MIB, 800 * MIB) == result * MIB


@pytest.mark.parametrize(
    ("may_grow", "expected"), [(True, [[(800, 968)], [], [(770, 786)]]), (False, [[], [], [(770, 770)]])]
)
def test_lone_job_may_get_the_rest_of_its_cgroup(monkeypatch, may_grow, expected):
    monkeypatch.setattr("weft.jobs.supervision.budget_keeper.measure_memory", lambda: memory)
    sent = []
    sizes = Sizes(local_bytes=800 * MIB, remote_bytes=0, replicas=1, may_grow=may_grow)
    keeper = BudgetKeeper(sizes, Use, lambda _, it: sent[-1].append(tuple(size // MIB for size in it.values())))
    for here, available in (800, 200), (950, 50), (800, 18):
        sent.append([])
        memory = MachineMemory(total_bytes=1024 * MIB, available_bytes=available * MIB)
        keeper.note(Use(is_paging=True, here_bytes=here * MIB))
    assert sent == expected


def test_growth_leaves_room_for_much_mapped_code():
    memory = MachineMemory(total_bytes=1024 * MIB, available_bytes=200 * MIB)
    assert [plan_growth(800 * MIB, mapped * MIB, memory) // MIB for mapped in (0, 32, 132)] == [968, 968, 918]


@pytest.mark.parametrize(("available", "expected"), [(900, [850, 950, 1150, 900, 800]), (128, [850, 880, 800])])
def test_job_without_remote_memory_gets_space_as_its_pages_return(monkeypatch, available, expected):
    memory = MachineMemory(total_bytes=1024 * MIB, available_bytes=available * MIB)
    monkeypatch.setattr("weft.jobs.supervision.budget_keeper.measure_memory", lambda: memory)
    sent = []
    sizes = Sizes(local_bytes=800 * MIB, remote_bytes=0, replicas=1)
    keeper = BudgetKeeper(sizes, Use, lambda _, it: sent.append(it["most_bytes"] // MIB))
    for stranded, restored in (700, 900), (750, 900), (750, 1000), (750, 2000), (500, 2000), (400, 2000), (700, 3000):
        keeper.note(
            Use(is_paging=True, here_bytes=800 * MIB, stranded_bytes=stranded * MIB, restored_pages=restored * 256)
        )
    assert sent == expected


@pytest.mark.parametrize(("stranded", "unpaged", "expected"), [(600, 232, 900), (0, 900, 800), (9000, 0, 2400)])
def test_overflow_counts_unpaged_memory_and_is_bounded(stranded, unpaged, expected):
    overflow = Overflow(800 * MIB)
    overflow.note(Use(stranded_bytes=stranded * MIB, unpaged_bytes=unpaged * MIB))
    assert overflow.limit_bytes == expected * MIB


def test_shards_follow_the_cpus_and_the_limit():
    machines = (2, 65536), (16, 65536), (256, 65536), (256, 1024)
    for remote, expected in ((MIB, [1, 4, 8, 2]), (0, [2, 4, 8, 2])):
        sizes = [(cpus, Sizes(local_bytes=mib * MIB, remote_bytes=remote, replicas=1)) for cpus, mib in machines]
        assert [count_shards({}, *machine) for machine in sizes] == expected
