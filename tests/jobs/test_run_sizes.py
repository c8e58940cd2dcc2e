"""Which memory `weft run` asks for, and what it says if that is too little."""

import pytest

from weft.dataplane import MachineMemory
from weft.jobs.sizes import for_swap, plan_local, plan_sizes
from weft.runtime.command_failed import CommandFailed

MIB = 1 << 20


@pytest.mark.parametrize(("remote", "replicas", "mib"), [(None, 1, 500), (None, 2, 250), ("64MiB", 2, 64)])
def test_swap_area_gets_half_of_what_is_free_or_what_was_asked_for(remote: str | None, replicas: int, mib: int) -> None:
    assert for_swap(plan_sizes("32MiB", remote, replicas, 1000 * MIB)).remote_bytes == mib * MIB


@pytest.mark.parametrize(
    ("remote", "replicas", "said"), [("8MiB", 1, "--remote is 8.0 MiB"), (None, 2, "have 40.0 MiB free.*32.0 MiB")]
)
def test_too_little_memory_names_its_cause(remote: str | None, replicas: int, said: str) -> None:
    with pytest.raises(CommandFailed, match=said):
        for_swap(plan_sizes("32MiB", remote, replicas, 40 * MIB))


def test_job_that_starts_on_a_full_pool_may_use_it_later() -> None:
    sizes = plan_sizes("32MiB", None, 1, 0)
    assert (sizes.has_lenders, sizes.is_remote_limited) == (True, False)


@pytest.mark.parametrize(("total_mib", "local_mib"), [(650, 500), (1 << 30, 307)])
def test_default_is_nearly_all_of_a_cgroup_and_half_of_a_machine(
    monkeypatch: pytest.MonkeyPatch, total_mib: int, local_mib: int
) -> None:
    memory = MachineMemory(total_bytes=total_mib * MIB, available_bytes=614 * MIB)
    monkeypatch.setattr("weft.jobs.sizes.measure_memory", lambda: memory)
    assert plan_local(None) == local_mib * MIB
