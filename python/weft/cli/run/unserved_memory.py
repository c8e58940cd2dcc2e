"""Finds processes that keep more memory on this machine than they should, because the library does not serve it.

Java, Node.js, .NET and Go take their heaps from the kernel in ways that no library sees, and static programs load none.
A shell or a script may start any of them. PostgreSQL and others have their data in memory that their processes share.
"""

import os
import threading
from collections.abc import Mapping, Set
from pathlib import Path
from typing import Final, NamedTuple

from weft.cli.run.program import descendants
from weft.cli.run.sizes import footprint_bytes
from weft.cli.run.unserved_causes import INHERITED, find_cause
from weft.dataplane import measure_memory
from weft.model.sizes import format_size

_TIMES_OF_SHARE: Final = 2
# Libraries and interpreters have that much for themselves.
_OWN_BYTES_MAX: Final = 64 << 20
_PROCESSES: Final = Path("/proc")


class ProcessUse(NamedTuple):
    """What a process has on this machine."""

    name: str
    private_bytes: int
    shared_bytes: int


def find_unserved(
    local_bytes: int, served: Mapping[int, int], explained: Set[int], has_warned_of_child: threading.Event
) -> str | None:
    """A sentence about a process below this one that has far more than `local_bytes` here; None if there is none.

    `served` has the part that the library keeps count of, by process. The `explained` ones have printed a reason.
    The warning about a child precedes its growth, so `has_warned_of_child` is read after the measurement.
    """
    # In a small cgroup, the warning must come before the OOM kill, which may include `weft run`.
    nearly_all_bytes = max(footprint_bytes(local_bytes), measure_memory().total_bytes * 3 // 4)
    most_bytes = min(_TIMES_OF_SHARE * local_bytes + _OWN_BYTES_MAX, nearly_all_bytes)
    for process in descendants(os.getpid()):
        use = measure_process(process)
        if use.shared_bytes > most_bytes:
            return (
                f"{use.name} has {format_size(use.shared_bytes)} of shared memory that stays local: the library pages "
                "only private memory; `weft run --swap` pages all of it"
            )
        is_unserved = process not in explained and use.private_bytes - served.get(process, 0) > most_bytes
        if is_unserved and (cause := find_cause(_PROCESSES / str(process), is_connected=process in served)) is not None:
            if cause == INHERITED and has_warned_of_child.is_set():
                continue
            local = format_size(use.private_bytes)
            return f"{use.name} has {local} that stays local: {cause}; `weft run --swap` pages all of it"
    return None


def measure_process(process: int) -> ProcessUse:
    """All sizes are 0 if it has exited."""
    try:
        lines = (_PROCESSES / str(process) / "status").read_text(errors="replace").splitlines()
    except OSError:
        return ProcessUse("", 0, 0)
    fields = dict(line.split(":\t", 1) for line in lines if ":\t" in line)
    private_bytes, shared_bytes = (int(fields.get(name, "0 kB").split()[0]) << 10 for name in ("RssAnon", "RssShmem"))
    return ProcessUse(fields["Name"], private_bytes, shared_bytes)
