"""The sizes that `weft run` derives from a Slurm job. Real Slurm: process/deployment/test_slurm_run.py."""

from collections.abc import Mapping

import pytest

from weft.dataplane import MachineMemory
from weft.jobs.job_sizes import JobSizes
from weft.jobs.slurm.allocation import Component
from weft.jobs.slurm.description import JobDescription, read_job
from weft.jobs.slurm.tasks import Tasks, read_tasks
from weft.runtime.command_failed import CommandFailed

GIB = 1 << 30
URL = "http://10.0.0.1:4000"
SCRIPT = {"SLURMD_NODENAME": "n1", "SLURM_TASK_PID": "70", "WEFT_COORDINATOR": URL, "WEFT_SECRET": "s" * 32}
CGROUP = MachineMemory(total_bytes=64 * GIB, available_bytes=63 * GIB)


@pytest.fixture(autouse=True)
def large_machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weft.jobs.sizes.measure_memory", lambda: CGROUP)


def job_of(node_count: int) -> JobDescription:
    return JobDescription.of([Component(None, node_count, {64 << 10: f"n[1-{node_count}]"})], URL, SCRIPT)


def step(nodes: str, counts: str) -> dict[str, str]:
    own = {"SLURM_STEP_ID": "1", "SLURM_TASK_PID": "90", "SLURM_PROCID": "0"}
    return SCRIPT | own | {"SLURM_STEP_NODELIST": nodes, "SLURM_STEP_TASKS_PER_NODE": counts}


def plan_gib(
    env: Mapping[str, str] = SCRIPT,
    *,
    node_count: int = 4,
    memory: MachineMemory = CGROUP,
    local: str | None = None,
    remote: str | None = None,
    replicas: int = 1,
) -> tuple[int, int, str | None]:
    """The local and remote GiB, and the warning, with 64 GiB on each node."""
    lent = {f"n{number + 1}": 56 * GIB for number in range(node_count)}
    sizes, lack = JobSizes(env, job_of(node_count), memory, local).plan(lent, remote, replicas)
    return sizes.local_bytes >> 30, sizes.remote_bytes >> 30, lack


def test_program_gets_its_own_node_and_what_the_others_lend() -> None:
    assert plan_gib() == (53, 3 * 56, None)


def test_replicas_divide_the_other_nodes() -> None:
    assert plan_gib(replicas=2) == (53, 3 * 28, None)


def test_own_node_lends_what_an_explicit_local_leaves_over() -> None:
    assert plan_gib(local="8GiB") == (8, 3 * 56 + 50, None)
    assert plan_gib(local="8GiB", node_count=2, replicas=2) == (8, 50, None)
    assert plan_gib(local="8GiB", remote="9GiB") == (8, 9, None)


def test_allocation_is_the_limit_without_a_cgroup() -> None:
    assert plan_gib(memory=MachineMemory(total_bytes=512 * GIB, available_bytes=500 * GIB))[0] == 54
    assert plan_gib(memory=MachineMemory(total_bytes=512 * GIB, available_bytes=32 * GIB))[0] == 27


def test_memory_that_the_script_uses_is_left_out() -> None:
    assert plan_gib(memory=MachineMemory(total_bytes=64 * GIB, available_bytes=32 * GIB))[0] == 27


def test_late_task_gets_the_same_share_as_the_others() -> None:
    late = MachineMemory(total_bytes=64 * GIB, available_bytes=20 * GIB)
    assert plan_gib(step("n[1-2]", "4,2"), memory=late) == plan_gib(step("n[1-2]", "4,2")) == (13, 2 * 56, None)


def test_step_on_all_nodes_may_borrow_from_all() -> None:
    assert plan_gib(step("n[1-4]", "2(x4)")) == (27, 4 * 56, None)


def test_login_node_keeps_the_usual_local_limit() -> None:
    assert plan_gib({"WEFT_SECRET": "s" * 32}) == (31, 4 * 56, None)


@pytest.mark.parametrize(
    ("node_count", "replicas", "cause"), [(1, 1, "no other node lends"), (2, 2, "too few nodes lend for 2 replicas")]
)
def test_job_with_too_few_nodes_only_compresses(node_count: int, replicas: int, cause: str) -> None:
    _, remote, lack = plan_gib(node_count=node_count, replicas=replicas)
    assert remote == 0
    assert lack.startswith(cause)
    assert lack.endswith(f"request --nodes={node_count + 1} or more")


def test_too_many_tasks_are_refused_with_the_remedy() -> None:
    with pytest.raises(CommandFailed, match="for each of 1000 tasks; raise --mem, or run fewer tasks"):
        plan_gib(step("n1", "1000"))


@pytest.mark.parametrize(
    ("env", "tasks"),
    [
        (step("n[0-2]", "3,2(x2)") | {"SLURM_PROCID": "4"}, Tasks(frozenset({"n0", "n1", "n2"}), 2, False)),
        (step("n1", "1") | {"OMPI_COMM_WORLD_LOCAL_SIZE": "3", "OMPI_COMM_WORLD_SIZE": "6"}, Tasks(None, 3, True)),
        ({"MPI_LOCALNRANKS": "3", "PMI_SIZE": "3", "PMI_RANK": "1"}, Tasks(frozenset({"n1"}), 3, False)),
    ],
)
def test_tasks_are_counted_for_each_launcher(env: dict[str, str], tasks: Tasks) -> None:
    assert read_tasks(env, job_of(4), "n1") == tasks


def test_job_applies_only_to_its_own_pool() -> None:
    env = SCRIPT | job_of(4).variables()
    assert read_job(env, None) == read_job(env, f"{URL}/") == job_of(4)
    assert read_job(SCRIPT, None) is None
    assert read_job(env, "http://other:8080") is None
    assert read_job(env | {"WEFT_COORDINATOR": "http://other:8080"}, None) is None


def test_damaged_description_is_refused() -> None:
    with pytest.raises(CommandFailed, match=r"WEFT_JOB is not as `weft job` sets it .*; unset it"):
        read_job({"WEFT_JOB": "1"}, None)
