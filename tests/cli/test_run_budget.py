"""The formula for the budget of a job's pager."""

import pytest

from weft.cli.run.supervision.budget import plan_budget, with_hysteresis
from weft.dataplane import MachineMemory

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
    [(640, 637, 640), (640, 630, 630), (640, 650, 640), (640, 660, 660), (799, 800, 800)],
)
def test_small_changes_are_ignored(current: int, planned: int, result: int) -> None:
    assert with_hysteresis(current * MIB, planned * MIB, 800 * MIB) == result * MIB
