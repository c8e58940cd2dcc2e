"""Finds a job that exceeds the local limit through processes that are not paged yet.

A process is paged from a quarter of the limit on, not counting what it inherits from a parent that is not paged yet.
"""

from collections.abc import Iterable, Mapping, Set
from contextlib import suppress
from pathlib import Path
from typing import Final

from weft.model.sizes import format_size

_PROCESS_BYTES: Final = 32 << 20
"""What each process may use outside the limit, `weft run` included."""
_PROCESSES: Final = Path("/proc")


def find_excess(local_bytes: int, processes: Iterable[int], connected: Set[int]) -> str | None:
    """A sentence if the `processes` that are not `connected` to `weft run` take the job beyond `local_bytes`."""
    resident = {process: _read_bytes(process, "status", "RssAnon") for process in processes}
    allowed_bytes = local_bytes * 11 // 10 + _PROCESS_BYTES * (len(resident) + 1)
    # A larger one has another cause, which `find_unserved` names.
    unpaged = {process for process, size in resident.items() if size <= local_bytes * 5 // 4} - connected

    def exceeds(sizes: Mapping[int, int]) -> bool:
        # A paged process that exceeds its share reports that itself.
        paged_bytes = min(sum(sizes.get(process, 0) for process in connected), local_bytes)
        return paged_bytes + sum(sizes[process] for process in unpaged) > allowed_bytes

    # The proportional size needs a scan of the page tables, and the resident size is its upper bound.
    if not exceeds(resident):
        return None
    proportional = {process: _read_bytes(process, "smaps_rollup", "Pss_Anon") for process in resident}
    if not exceeds(proportional):
        return None
    unpaged_bytes = sum(proportional[process] for process in unpaged)
    return (
        f"the local memory limit is exceeded: {format_size(unpaged_bytes)} are in processes that were forked before "
        "paging began, or that each use less than a quarter of --local; start fewer, or use `weft run --swap`"
    )


def measure_job(processes: Iterable[int]) -> int:
    """The anonymous resident memory of the `processes`. Pages that they share count once."""
    return sum(_read_bytes(process, "smaps_rollup", "Pss_Anon") for process in processes)


def _read_bytes(process: int, file: str, field: str) -> int:
    """0 if the process has exited, or may not be inspected."""
    with suppress(OSError, IndexError):
        text = (_PROCESSES / str(process) / file).read_text(errors="replace")
        return int(text.partition(f"\n{field}:")[2].split()[0]) << 10
    return 0
