"""Gets a job more remote memory although the coordinator or the lenders are unreachable for a while."""

import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from weft.client.cluster import Cluster
from weft.client.regions.region_of_other_process import RemoteRegion
from weft.client.regions.temporary_regions import end_abandoned_regions
from weft.jobs.outage_notice import OutageNotice
from weft.model.errors import CapacityExceeded, WeftError

_PAUSE_S: Final = 1.0
_LATE_S: Final = 5.0
"""An attempt that takes longer counts as an outage before it has failed."""
_REJOINING_S: Final = 15.0
"""After an outage, lenders take up to this long to send a heartbeat. Until then the pool seems full."""


class RegionRetries:
    """Repeats the requests of one job."""

    def __init__(self, outage: OutageNotice) -> None:
        self._outage = outage
        self._refused_at_s = float("-inf")

    def make(self, cluster: Cluster, make: Callable[[], RemoteRegion], hold: Callable[[], bool]) -> RemoteRegion:
        """Make a region. While that is late, `hold` is called every second, and returns whether it is still needed."""
        is_done = threading.Event()

        def keep_holding() -> None:
            pause_s = _LATE_S
            while not is_done.wait(pause_s) and hold():
                pause_s = _PAUSE_S

        threading.Thread(target=keep_holding, name="weft run outage", daemon=True).start()
        try:
            return self._retry(cluster, make, hold)
        except WeftError:
            self._refused_at_s = time.monotonic()
            raise
        finally:
            is_done.set()

    def _retry(self, cluster: Cluster, make: Callable[[], RemoteRegion], hold: Callable[[], bool]) -> RemoteRegion:
        began_s, has_failed = time.monotonic(), False
        unreachable_at_s = began_s - self._outage.age_s(began_s)
        if unreachable_at_s < self._refused_at_s + _PAUSE_S:
            unreachable_at_s = float("-inf")  # That was only the wait for the last request.
        while True:
            try:
                if has_failed:
                    end_abandoned_regions(cluster)  # An earlier attempt may have left its region behind.
                return make()
            except WeftError as failure:
                if _is_outage(cluster, failure, self._outage.timeout_s):
                    unreachable_at_s = time.monotonic()
                is_late = time.monotonic() - began_s >= self._outage.timeout_s
                if is_late or time.monotonic() - unreachable_at_s > _REJOINING_S or not hold():
                    raise
            has_failed = True
            time.sleep(_PAUSE_S)


def _is_outage(cluster: Cluster, failure: WeftError, timeout_s: float) -> bool:
    """A pool that seems full is not if the coordinator has just been cut off from the lenders of all other machines."""
    if not isinstance(failure, CapacityExceeded):
        return failure.temporary
    with suppress(WeftError):
        heard, silent = set[str](), set[str]()
        for lender in cluster.describe().members:
            silent_s = (lender.last_beat_ms_ago or 0) / 1_000
            if lender.lend_bytes and silent_s < timeout_s:
                (silent if silent_s > _LATE_S or lender.status == "failed" else heard).add(lender.ip_address)
        return len(heard) <= 1 and not silent <= heard
    return True
