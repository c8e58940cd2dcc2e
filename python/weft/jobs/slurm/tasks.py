"""The tasks that `srun` or `mpirun` has started together with this process, which share the memory of their nodes."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from weft import config
from weft.jobs.slurm.allocation import expand_counts, expand_hosts
from weft.jobs.slurm.description import JobDescription, task_of

_LAUNCHERS: Final = (
    ("OMPI_COMM_WORLD_LOCAL_SIZE", "OMPI_COMM_WORLD_SIZE", "OMPI_COMM_WORLD_RANK"),
    ("MPI_LOCALNRANKS", "PMI_SIZE", "PMI_RANK"),
)
"""The variables of Open MPI's `mpirun` and of Hydra (MPICH, Intel MPI): ranks on this node, all ranks, own rank."""


class Tasks(NamedTuple):
    """`nodes` have tasks, and `local_count` run on this one. `nodes` is None if they are several and may be all."""

    nodes: frozenset[str] | None
    local_count: int
    is_first: bool


def read_tasks(env: Mapping[str, str], job: JobDescription, node: str) -> Tasks:
    """The tasks of this process's step. A process that no launcher has started is the only one."""
    # Under `mpirun`, Slurm's variables describe its daemons.
    for local_size, size, rank in _LAUNCHERS:
        if count := config.count_of(env, local_size, 0, lowest=0):
            nodes = frozenset({node}) if config.count_of(env, size, count) == count else None
            return Tasks(nodes, count, config.count_of(env, rank, 0, lowest=0) == 0)
    hosts = expand_hosts(config.text_of(env, "SLURM_STEP_NODELIST"))
    counts = dict(zip(hosts, expand_counts(config.text_of(env, "SLURM_STEP_TASKS_PER_NODE")), strict=False))
    # The step around `weft job` does not count: of the shells of `srun --pty`, only one runs.
    if node not in counts or task_of(env) == job.task:
        return Tasks(frozenset({node}), 1, is_first=True)
    nodes = None if len(counts) >= job.node_count > 1 else frozenset(counts)
    return Tasks(nodes, counts[node], config.count_of(env, "SLURM_PROCID", 0, lowest=0) == 0)
