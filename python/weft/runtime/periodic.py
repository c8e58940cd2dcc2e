"""Runs small periodic tasks, such as renewing a lease, in one daemon thread beside the program.

A task is a function that returns the seconds until its next run, or None when it is finished. Tasks handle their own
errors. An exception that escapes is a defect: it is logged, and the task runs again after a pause.
"""

import heapq
import logging
import threading
import time
from collections.abc import Callable, Sequence

Task = Callable[[], float | None]

_log = logging.getLogger(__name__)

# How long `stop` waits for a running task. The thread is a daemon and may outlive it.
_STOP_S = 1.0
# The pause after an exception. Giving up instead would let a lease expire under a running program.
_AGAIN_S = 5.0


class PeriodicTasks:
    """A thread with a list of tasks. Each first runs when the thread starts."""

    def __init__(self, name: str, tasks: Sequence[Task]) -> None:
        self._name = name
        self._stopped = threading.Event()
        started_s = time.monotonic()
        self._due: list[tuple[float, int, Task]] = [(started_s, order, task) for order, task in enumerate(tasks)]
        self._thread = threading.Thread(target=self._work, name=name, daemon=True)

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread soon. A task may call it too, and calling it twice is harmless."""
        self._stopped.set()
        if self._thread.is_alive() and self._thread is not threading.current_thread():
            self._thread.join(_STOP_S)

    def _work(self) -> None:
        while self._due and not self._stopped.is_set():
            due_s, order, task = self._due[0]
            if self._stopped.wait(max(0.0, due_s - time.monotonic())):
                return
            heapq.heappop(self._due)
            try:
                again_s = task()
            except Exception:
                _log.exception("a task of %s failed, and runs again in %g s", self._name, _AGAIN_S)
                again_s = _AGAIN_S
            if again_s is not None:
                heapq.heappush(self._due, (time.monotonic() + again_s, order, task))
