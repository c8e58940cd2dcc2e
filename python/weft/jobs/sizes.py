"""How much memory a program gets here and elsewhere."""

import os
from contextlib import closing, suppress
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from weft.dataplane import MachineMemory, measure_memory
from weft.dataplane.cgroups import find_limiting_cgroups
from weft.jobs.claim_board import ClaimBoard
from weft.jobs.messages import warn
from weft.model.sizes import format_size, parse_size
from weft.runtime.command_failed import CommandFailed

# Below this, hardly any program finds space for its code.
LOCAL_BYTES_MIN: Final = 16 << 20
REMOTE_BYTES_MIN: Final = 16 << 20
_PAGE_BYTES: Final = 4096
_RUN_BYTES: Final = 64 << 20
_LAUNCHER_BYTES: Final = 24 << 20
"""The least anonymous memory of the `weft run` process itself."""
CLIENT_BYTES: Final = 16 << 20
"""What that process grows by when it loads the client and connects."""


class Sizes(Struct, frozen=True, kw_only=True):
    """The memory of one program and all that it starts."""

    local_bytes: int
    remote_bytes: int
    replicas: int
    is_remote_limited: bool = True
    """Otherwise the job takes what is free, and `remote_bytes` is only how much that was at its start."""
    disk_bytes: int = 0
    """What the disk could take at its start."""
    is_default: bool = False
    """Whether the user gave no `--local`. The job then shares its cgroup with others."""
    may_grow: bool = False
    """Whether the job may take what its cgroup has beyond `local_bytes`."""
    is_pool_unknown: bool = False
    """Whether the job starts before it has loaded the client and asked its cluster. `remote_bytes` is 0 then."""

    @property
    def has_lenders(self) -> bool:
        """Whether the job may get remote memory."""
        return self.remote_bytes > 0 or not self.is_remote_limited

    def describe(self) -> str:
        """The sizes, for `weft run -v`."""
        replicas = f" for each of {self.replicas} replicas" if self.replicas > 1 else ""
        size = format_size(self.remote_bytes)
        remote = size if self.is_remote_limited else f"the whole pool, now {size}"
        growth = " and what else its cgroup has free" if self.may_grow else ""
        return f"--local is {format_size(self.local_bytes)}{growth}, and --remote is {remote}{replicas}"


def footprint_bytes(local_bytes: int) -> int:
    """The memory in which a program with this --local fits, with its `weft run`."""
    return local_bytes * 11 // 10 + _RUN_BYTES


def largest_local_bytes(memory_bytes: int) -> int:
    """The inverse of `footprint_bytes`."""
    return (memory_bytes - _RUN_BYTES) * 10 // 11


def is_cgroup_limit(memory: MachineMemory) -> bool:
    """Whether this is the memory of a cgroup, and not of the whole machine."""
    return memory.total_bytes < os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def without_reserve(memory: MachineMemory, reserved_bytes: int) -> MachineMemory:
    """This memory, as it will be once so much more is in use."""
    return replace(memory, available_bytes=max(0, memory.available_bytes - reserved_bytes))


def without_other_jobs(memory: MachineMemory) -> MachineMemory:
    """This memory, as it would be if the other jobs in its cgroups had exited."""
    freed_bytes, bounds = 0, [memory.total_bytes]
    for cgroup in find_limiting_cgroups():
        with suppress(OSError), closing(ClaimBoard(cgroup.folder)) as board:
            held_bytes = sum(claim.held_bytes + _LAUNCHER_BYTES for claim in board.read_others())
            freed_bytes = max(freed_bytes, held_bytes)
            bounds.append(cgroup.measure().available_bytes + held_bytes)
    if not freed_bytes:
        return memory
    available_bytes = min(memory.available_bytes + freed_bytes, *bounds)
    return MachineMemory(total_bytes=memory.total_bytes, available_bytes=available_bytes)


def plan_sizes(local: str | None, remote: str | None, replicas: int, free_bytes: int) -> Sizes:
    """Take what was asked for, or the default of `plan_local` and all of a pool that has so much free."""
    return Sizes(
        local_bytes=plan_local(local),
        remote_bytes=free_bytes // replicas if remote is None else parse_remote(remote),
        replicas=replicas,
        is_remote_limited=remote is not None,
        is_default=local is None,
        may_grow=_may_grow(local),
    )


def plan_sizes_for_unknown_pool(local: str | None) -> Sizes:
    """The same for a job that takes whatever its cluster turns out to have."""
    return Sizes(
        local_bytes=plan_local(local, reserved_bytes=CLIENT_BYTES),
        remote_bytes=0,
        replicas=1,
        is_remote_limited=False,
        is_default=local is None,
        may_grow=_may_grow(local),
        is_pool_unknown=True,
    )


def plan_sizes_alone(local: str | None) -> Sizes:
    """The same for a program that gets no memory of other machines."""
    return Sizes(
        local_bytes=plan_local(local), remote_bytes=0, replicas=1, is_default=local is None, may_grow=_may_grow(local)
    )


def for_swap(sizes: Sizes) -> Sizes:
    """A swap area is reserved at once, so by default it takes half of what is free. Raises CommandFailed."""
    if sizes.is_remote_limited:
        return sizes
    if sizes.remote_bytes // 2 < REMOTE_BYTES_MIN:
        raise CommandFailed(
            f"the other machines have {format_size(sizes.remote_bytes * sizes.replicas)} free; the default is half of "
            f"that, and at least {format_size(sizes.replicas * REMOTE_BYTES_MIN)} is needed. Lend more with `weft up` "
            "on another machine"
        )
    return replace(sizes, remote_bytes=sizes.remote_bytes // 2, is_remote_limited=True)


def _may_grow(local: str | None) -> bool:
    return local is None and is_cgroup_limit(measure_memory())


def parse_remote(remote: str) -> int:
    """The value of --remote, if it is not 0. Raises CommandFailed."""
    remote_bytes = parse_size(remote)
    if remote_bytes < REMOTE_BYTES_MIN:
        raise CommandFailed(
            f"--remote is {format_size(remote_bytes)}; use {format_size(REMOTE_BYTES_MIN)} or more, or 0 for none"
        )
    return remote_bytes


def plan_local(local: str | None, *, owns_cgroup: bool = True, reserved_bytes: int = 0) -> int:
    """The value of --local as far as it fits. Raises CommandFailed.

    The default is nearly all that the job would have alone in its cgroup, because jobs share that while they run.
    Without such a limit, it leaves half of the free memory to other programs.
    """
    memory = without_reserve(measure_memory(), reserved_bytes)
    most_bytes = max(LOCAL_BYTES_MIN, largest_local_bytes(memory.total_bytes))
    default_bytes = memory.available_bytes // 2
    if owns_cgroup and is_cgroup_limit(memory):
        default_bytes = max(default_bytes, largest_local_bytes(without_other_jobs(memory).available_bytes))
    local_bytes = min(max(default_bytes, LOCAL_BYTES_MIN), most_bytes) if local is None else parse_size(local)
    if local_bytes > most_bytes:
        # The program would be OOM-killed before its first page is evicted.
        wanted_bytes, local_bytes = local_bytes, max(LOCAL_BYTES_MIN, min(most_bytes, memory.available_bytes * 7 // 8))
        warn(
            f"--local is {format_size(wanted_bytes)}, but this machine or cgroup has "
            f"{format_size(memory.total_bytes)}, and a job needs 1.1 times --local plus {format_size(_RUN_BYTES)}; "
            f"using {format_size(local_bytes)}"
        )
    if local_bytes < LOCAL_BYTES_MIN:
        raise CommandFailed(f"--local is {format_size(local_bytes)}; the minimum is {format_size(LOCAL_BYTES_MIN)}")
    return local_bytes // _PAGE_BYTES * _PAGE_BYTES
