"""The sizes of a program under `weft job`: all of the job's memory on its node, and what the other nodes lend.

The lender on the program's own node shares the job's limit with it, so eviction to that lender frees nothing. It is
capped at what the program leaves over. Only a step on all nodes sets no caps, which would leave no pool: its tasks
borrow what the tasks of other nodes leave idle.
"""

import socket
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from weft import config
from weft.dataplane import MachineMemory
from weft.jobs.sizes import (
    LOCAL_BYTES_MIN,
    REMOTE_BYTES_MIN,
    Sizes,
    footprint_bytes,
    largest_local_bytes,
    parse_remote,
    plan_local,
)
from weft.jobs.slurm.description import JobDescription
from weft.jobs.slurm.tasks import read_tasks
from weft.model.constants import MIB
from weft.model.sizes import format_size
from weft.runtime.command_failed import CommandFailed
from weft.runtime.lending_caps import cap_lending, caps_socket_name

_SERVICES_BYTES: Final = 192 * MIB
"""`weft job`, the coordinator, `srun` and a lender take about 110 MiB. Used where they cannot be measured."""
_HEADROOM_PART: Final = 16
"""This part of a node's memory stays free for the page cache, the kernel and the growth of the services."""


class JobSizes:
    """The plan for one `weft run` of a job. `memory` is that of this machine or cgroup. Raises CommandFailed."""

    def __init__(self, env: Mapping[str, str], job: JobDescription, memory: MachineMemory, local: str | None) -> None:
        slurm_name = config.text_of(env, "SLURMD_NODENAME")
        node = slurm_name or socket.gethostname()
        self._socket_name = caps_socket_name(config.require_secret(env), node)
        self._node_count = job.node_count
        self.tasks = read_tasks(env, job, node)
        count = self.tasks.local_count
        usable_bytes = _usable_bytes(memory, job.allocated_bytes(node), count)
        self._is_default = local is None
        # The shell of `salloc` may be on a login node, whose memory is not the job's.
        if local is None and slurm_name:
            local = str(_local_bytes(usable_bytes, count, node))
        self.local_bytes = plan_local(local, owns_cgroup=bool(slurm_name))
        self._spare_bytes = max(0, usable_bytes - count * footprint_bytes(self.local_bytes))

    def capping_lender(self) -> AbstractContextManager[None]:
        """During this block, the lender of this node leaves the tasks their memory."""
        return nullcontext() if self.tasks.nodes is None else cap_lending(self._socket_name, self._spare_bytes)

    def plan_alone(self) -> Sizes:
        """The sizes without remote memory."""
        return Sizes(local_bytes=self.local_bytes, remote_bytes=0, replicas=1, is_default=self._is_default)

    def plan(self, lent_bytes: Mapping[str, int], remote: str | None, replicas: int) -> tuple[Sizes, str | None]:
        """The sizes, given the most that each node lends, and a warning if no page can be evicted to a lender.

        Remote memory is reserved only when it is needed, so each task may use the whole pool.
        """
        capped = self.tasks.nodes or frozenset()
        free_space = [min(size, self._spare_bytes) if node in capped else size for node, size in lent_bytes.items()]
        pool_bytes = _capacity_bytes(free_space, replicas)
        has_pool = pool_bytes >= REMOTE_BYTES_MIN
        remote_bytes = parse_remote(remote) if remote is not None else pool_bytes if has_pool else 0
        sizes = Sizes(
            local_bytes=self.local_bytes, remote_bytes=remote_bytes, replicas=replicas, is_default=self._is_default
        )
        return sizes, None if has_pool else self._describe_lack(replicas)

    def _describe_lack(self, replicas: int) -> str:
        used_count = len(self.tasks.nodes or ())
        if self._node_count >= used_count + replicas:
            cause, remedy = "the job's nodes lend too little", "raise --mem, or --lend of `weft job`"
        else:
            cause = "no other node lends memory" if replicas == 1 else f"too few nodes lend for {replicas} replicas"
            remedy = f"request --nodes={used_count + replicas} or more"
        return f"{cause}, so memory over {format_size(self.local_bytes)} stays on this node; {remedy}"


def _usable_bytes(memory: MachineMemory, allocated_bytes: int | None, task_count: int) -> int:
    """The memory that the tasks on this node can have together."""
    is_enforced = allocated_bytes is None or memory.total_bytes <= allocated_bytes
    limit_bytes = min(memory.total_bytes, allocated_bytes or memory.total_bytes)
    estimated_bytes = max(limit_bytes - _SERVICES_BYTES, limit_bytes // 4)
    if not is_enforced:
        free_bytes = min(memory.available_bytes, estimated_bytes)
    elif task_count > 1 and allocated_bytes is not None:
        # The available memory lacks what the tasks that started earlier have taken of their shares.
        free_bytes = max(memory.available_bytes, estimated_bytes)
    else:
        free_bytes = memory.available_bytes
    return free_bytes - free_bytes // _HEADROOM_PART


def _local_bytes(usable_bytes: int, task_count: int, node: str) -> int:
    local_bytes = largest_local_bytes(usable_bytes // task_count)
    if local_bytes < LOCAL_BYTES_MIN:
        needed = format_size(footprint_bytes(LOCAL_BYTES_MIN))
        each, fewer = (f" for each of {task_count} tasks", ", or run fewer tasks") if task_count > 1 else ("", "")
        raise CommandFailed(
            f"the job has {format_size(usable_bytes)} left on {node}, and `weft run` needs {needed}{each}; raise "
            f"--mem{fewer}"
        )
    return local_bytes


def _capacity_bytes(free_space: Sequence[int], replicas: int) -> int:
    """How much fits on lenders of these sizes. Replicas need partners of their size, as in `region_placement.py`."""
    if len(free_space) < replicas:
        return 0
    highest = sorted(free_space)[-replicas]
    return sum(min(space, highest) for space in free_space) // replicas
