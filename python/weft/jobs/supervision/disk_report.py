"""Has `weft top` show a job whose pages are only on its disk. Other jobs report with the lease of a region."""

import threading
from collections.abc import Callable
from typing import Final

from weft.api.overview import DiskJobBody
from weft.api.regions import JobUse
from weft.client.cluster import Cluster
from weft.model.errors import WeftError

_LOOK_S: Final = 1.0
_REPORT_S: Final = 5.0
_REQUEST_S: Final = 1.0
"""Also the most that an unreachable coordinator delays the end of a job."""


class DiskReport:
    """Reports in a thread of its own, so that nothing else waits for the coordinator."""

    def __init__(self, cluster: Cluster, job: Callable[[], JobUse], is_only_on_disk: Callable[[], bool]) -> None:
        self._cluster, self._job, self._is_only_on_disk = cluster, job, is_only_on_disk
        self._is_listed = False
        self._is_done = threading.Event()

    def watch(self, has_ended: threading.Event) -> None:
        """Report until the job has ended, and then take it off the list."""
        pause_s = _LOOK_S
        while not has_ended.wait(pause_s):
            if self._is_only_on_disk():
                self._is_listed = self._send(is_last=False)
                pause_s = _REPORT_S
            else:
                self._withdraw()
                pause_s = _LOOK_S
        self._withdraw()
        self._is_done.set()

    def await_withdrawal(self) -> None:
        """Wait briefly for `watch` to return. Without that, the coordinator lists the job for half a minute more."""
        if self._is_listed:
            self._is_done.wait(_REQUEST_S)

    def _withdraw(self) -> None:
        if self._is_listed:
            self._send(is_last=True)
            self._is_listed = False

    def _send(self, *, is_last: bool) -> bool:
        """Returns whether it has arrived. The job may be on its disk just because the coordinator is down."""
        body = DiskJobBody(job=self._job(), holder=self._cluster.holder, is_last=is_last)
        try:
            self._cluster.ask(self._cluster.coordinator.report_disk_job(body, _REQUEST_S))
        except WeftError:
            return False
        return True
