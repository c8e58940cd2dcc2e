"""Samples the processes of a job, once for all diagnostics."""

import os
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from weft.jobs.process_memory import Snapshot, measure_process
from weft.jobs.process_tree import descendants

_PAUSE_S: Final = 0.1
_SAMPLE_PART: Final = 250
"""Sampling takes at most this part of a CPU. So does each diagnostic that is `paced`."""

Diagnostic = Callable[[Snapshot], None]


def watch(
    managed: Callable[[], Mapping[int, int]], diagnostics: Sequence[Diagnostic], has_ended: threading.Event
) -> None:
    """Pass snapshots of the processes below this one to the diagnostics, until the job `has_ended`."""
    pause_s = _PAUSE_S
    while not has_ended.wait(pause_s):
        began_s, managed_bytes = time.thread_time(), managed()
        uses = {process: measure_process(process) for process in descendants(os.getpid())}
        pause_s = max(_PAUSE_S, _SAMPLE_PART * (time.thread_time() - began_s))
        snapshot = Snapshot(time.monotonic(), uses, managed_bytes)
        for diagnostic in diagnostics:
            diagnostic(snapshot)


def paced(diagnostic: Diagnostic) -> Diagnostic:
    """Skip snapshots for a diagnostic that reads much more of /proc."""
    due_s = 0.0

    def note(snapshot: Snapshot) -> None:
        nonlocal due_s
        if snapshot.time_s >= due_s:
            began_s = time.thread_time()
            diagnostic(snapshot)
            due_s = snapshot.time_s + _SAMPLE_PART * (time.thread_time() - began_s)

    return note
