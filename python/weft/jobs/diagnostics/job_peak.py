"""Measures the peak memory of a job that is not paged, for `weft run -v`. The pager reports none for it."""

import resource
from collections.abc import Callable

from weft.jobs.diagnostics.stalls import fitting_mib
from weft.jobs.process_memory import Snapshot, proportional_bytes
from weft.model.sizes import format_size


class JobPeak:
    """The most memory that the processes below this one have had together."""

    def __init__(self, has_evicted: Callable[[], bool]) -> None:
        self._has_evicted = has_evicted
        self._sampled_bytes = 0

    def note(self, snapshot: Snapshot) -> None:
        """Measure them, unless the job is paged."""
        if not self._has_evicted():
            self._sampled_bytes = max(self._sampled_bytes, sum(map(proportional_bytes, snapshot.uses)))

    def describe(self, reported_bytes: int, local_bytes: int) -> str:
        """The advice for `--local` after a job of which nothing was evicted, given the peak that it has reported."""
        measured_bytes = max(reported_bytes, self._sampled_bytes)
        if measured_bytes > local_bytes:
            return f"nothing was paged, and the job's peak was {format_size(measured_bytes)}"
        # Samples miss a short peak. The kernel's figure includes mapped files, and this process before its `exec`.
        largest_bytes = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss << 10
        peak_bytes = max(measured_bytes, min(largest_bytes, local_bytes))
        bound = "at most " if peak_bytes > measured_bytes else ""
        return (
            f"the job fit in --local. Its peak was {bound}{format_size(peak_bytes)}, and "
            f"`--local {fitting_mib(peak_bytes)}MiB` would keep all of it local"
        )
