"""Explains why a job exceeds its local memory limit."""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from weft.cli.run.process_memory import measure_process
from weft.cli.run.process_tree import descendants
from weft.cli.run.supervision.budget import UNPAGED_ALLOWANCE_BYTES
from weft.cli.run.unserved_causes import SMALL_PROCESSES, find_cause
from weft.model.sizes import format_size

_EXCEEDED: Final = "the local memory limit is exceeded"
_CAUSES: Final = {
    "no_remote": "{detail}. If this machine or cgroup runs out of memory, the program may be OOM-killed",
    "write_failed": "pages cannot be written to the lenders ({detail}); check `weft status`, or raise --local",
    "unevictable": (
        "too many pages cannot be evicted, because they are locked, pinned, executable or not writable (`mprotect`), "
        "or their process is stopped; raise --local"
    ),
    "copy_on_write": (
        "pages shared by a fork are copied on write faster than they are evicted; raise --local, or start fewer "
        "processes at once"
    ),
}


def describe_excess(cause: str, detail: str) -> str:
    """The warning for a cause that the pager reports."""
    return f"{_EXCEEDED}: {_CAUSES.get(cause, cause).format(detail=detail)}"


def is_exceeded_by_unpaged(local_bytes: int, unpaged_bytes: int, paged_bytes: int) -> bool:
    """Whether the job is more than a tenth over its limit, with `paged_bytes` resident within the budget."""
    return paged_bytes + unpaged_bytes - UNPAGED_ALLOWANCE_BYTES > local_bytes * 11 // 10


def describe_unpaged(unpaged_bytes: int, managed: Mapping[int, int]) -> str | None:
    """The warning for the unpaged memory of the processes below this one; None if they have exited."""
    uses = {process: measure_process(process) for process in descendants(os.getpid())}
    sizes = {process: use.private_bytes - managed.get(process, 0) for process, use in uses.items()}
    if not sizes:
        return None
    largest = max(sizes, key=sizes.__getitem__)
    if sizes[largest] <= UNPAGED_ALLOWANCE_BYTES:
        return (
            f"{_EXCEEDED}: the job's processes have {format_size(unpaged_bytes)} that is not paged: "
            f"{SMALL_PROCESSES}; start fewer, or use `weft run --swap`"
        )
    cause = find_cause(Path(f"/proc/{largest}"), is_connected=largest in managed)
    return cause and (
        f"{_EXCEEDED}: {uses[largest].name} has {format_size(sizes[largest])} that stays local: {cause}; "
        "`weft run --swap` pages all of it"
    )
