"""Finds processes that keep more memory on this machine than they should, because the library does not serve it.

Static programs load no library, and a shell or a script may start one. PostgreSQL and others have their data in memory
that their processes share.
"""

from pathlib import Path
from typing import Final

from weft.dataplane import measure_memory
from weft.jobs.diagnostics.unserved_causes import find_cause
from weft.jobs.process_memory import Snapshot
from weft.jobs.sizes import footprint_bytes
from weft.model.sizes import format_size

_TIMES_OF_SHARE: Final = 2
# Libraries and interpreters have that much for themselves.
_OWN_BYTES_MAX: Final = 64 << 20
_PROCESSES: Final = Path("/proc")


def find_unserved(local_bytes: int, snapshot: Snapshot) -> str | None:
    """A warning about a process with far more than `local_bytes` resident; None if there is none."""
    # In a small cgroup, the warning must come before the OOM kill, which may include `weft run`.
    nearly_all_bytes = max(footprint_bytes(local_bytes), measure_memory().total_bytes * 3 // 4)
    most_bytes = min(_TIMES_OF_SHARE * local_bytes + _OWN_BYTES_MAX, nearly_all_bytes)
    for process, use in snapshot.uses.items():
        if use.shared_bytes > most_bytes:
            return (
                f"{use.name} has {format_size(use.shared_bytes)} of shared memory that stays local: the library pages "
                "only private memory; `weft run --swap` pages all of it"
            )
        is_unserved = snapshot.unpaged_bytes(process) > most_bytes
        is_connected = process in snapshot.managed_bytes
        if is_unserved and (cause := find_cause(_PROCESSES / str(process), is_connected=is_connected)) is not None:
            local = format_size(use.private_bytes)
            return f"{use.name} has {local} that stays local: {cause}; `weft run --swap` pages all of it"
    return None
