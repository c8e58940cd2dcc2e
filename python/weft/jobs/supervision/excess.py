"""Explains why a job exceeds its local memory limit."""

from pathlib import Path
from typing import Final

from weft.jobs.diagnostics.unserved_causes import SMALL_PROCESSES, find_cause
from weft.jobs.process_memory import Snapshot
from weft.jobs.supervision.budget import UNPAGED_ALLOWANCE_BYTES
from weft.model.sizes import format_size

_EXCEEDED: Final = "the local memory limit is exceeded"
_CAUSES: Final = {
    "no_remote": "{detail}. If this machine or cgroup runs out of memory, the program may be OOM-killed",
    "write_failed": "pages cannot be written to the lenders ({detail}); check `weft status`, or raise --local",
    "unevictable": (
        "too many pages cannot be evicted, because they are locked, pinned or not writable (`mprotect`), "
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


def describe_unpaged(unpaged_bytes: int, snapshot: Snapshot) -> str | None:
    """The warning for the unpaged memory of a job; None if its processes have exited."""
    sizes = {process: snapshot.unpaged_bytes(process) for process in snapshot.uses}
    if not sizes:
        return None
    largest = max(sizes, key=sizes.__getitem__)
    if sizes[largest] <= UNPAGED_ALLOWANCE_BYTES:
        return (
            f"{_EXCEEDED}: the job's processes have {format_size(unpaged_bytes)} that is not paged: "
            f"{SMALL_PROCESSES}; start fewer, or use `weft run --swap`"
        )
    cause = find_cause(Path(f"/proc/{largest}"), is_connected=largest in snapshot.managed_bytes)
    return cause and (
        f"{_EXCEEDED}: {snapshot.uses[largest].name} has {format_size(sizes[largest])} that stays local: {cause}; "
        "`weft run --swap` pages all of it"
    )
