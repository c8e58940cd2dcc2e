"""Reserves a job's memory on lenders."""

import itertools
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from typing import Final

from weft.api.regions import JobUse
from weft.client.cluster import Cluster
from weft.client.regions.region_of_other_process import RemoteRegion, Say
from weft.jobs.outage_notice import OutageNotice
from weft.jobs.sizes import Sizes
from weft.jobs.supervision.region_retries import RegionRetries
from weft.model.constants import MIB
from weft.model.errors import CapacityExceeded, QuotaExceeded, TimedOut, WeftError
from weft.model.sizes import format_size

# A region smaller than this is not worth its connections.
_REGION_BYTES_MIN: Final = 8 * MIB
_LAST_REGION_BYTES_MIN: Final = MIB
_PROMPT_S: Final = 1.0
"""How long a job waits for a region on lenders, if it has a disk."""
_SLOW_S_MAX: Final = 5.0
"""A cluster that has made one within this time is only slow, and is given twice as long from then on."""
_KEPT_S: Final = 300.0
"""The lease of a region is not renewed before the pager has it."""


class _Attempt:
    """Makes a region in its own thread. That of an executor would delay the exit of `weft run`."""

    def __init__(self, make: Callable[[], RemoteRegion]) -> None:
        self.region = Future[RemoteRegion]()
        self.began_s, self.took_s = time.monotonic(), 0.0
        threading.Thread(target=self._run, args=[make], name="weft run region", daemon=True).start()

    def _run(self, make: Callable[[], RemoteRegion]) -> None:
        try:
            region = make()
        except Exception as failure:
            self.region.set_exception(failure)
            return
        self.took_s = time.monotonic() - self.began_s
        self.region.set_result(region)


class LenderRegions:
    """Makes regions, whose names begin with `name`.

    Its methods take the size that is wanted, and that of the job's other regions on lenders. They raise WeftError.
    """

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        sizes: Sizes,
        outage: OutageNotice,
        send: Say,
        job: Callable[[], JobUse],
    ) -> None:
        self._cluster, self._name, self._sizes, self._send, self._job = cluster, name, sizes, send, job
        self._retries = RegionRetries(outage)
        self._serials = itertools.count(1)
        self._prompt_s = _PROMPT_S
        self._late: _Attempt | None = None

    def make_promptly(self, size_bytes: int, held_bytes: int) -> RemoteRegion:
        """Make one attempt. If that takes long, its region is kept for the next call, and no other is begun."""
        size_bytes = self._plan(size_bytes, held_bytes)
        if (region := self._take_late(size_bytes)) is not None:
            return region
        if self._late is None:
            attempt = _Attempt(partial(self._make_largest, size_bytes))
            if wait([attempt.region], self._prompt_s).done:
                return attempt.region.result()
            self._late = attempt
        raise TimedOut("the coordinator or a lender was slow to answer; `weft status` shows whether a machine is down")

    def make_patiently(self, size_bytes: int, held_bytes: int, hold: Callable[[], bool]) -> RemoteRegion:
        """Wait out an outage, as `RegionRetries` does."""
        size_bytes = self._plan(size_bytes, held_bytes)
        make = partial(self._make_largest, size_bytes)
        return self._take_late(size_bytes) or self._retries.make(self._cluster, make, hold)

    def close(self) -> None:
        """Free a region that came late."""
        if self._late is not None:
            self._late.region.add_done_callback(_discard)

    def _plan(self, size_bytes: int, held_bytes: int) -> int:
        if not self._sizes.is_remote_limited:
            return size_bytes
        limit_bytes = self._sizes.remote_bytes
        if limit_bytes - held_bytes < _REGION_BYTES_MIN:
            raise CapacityExceeded(f"the program has reached its {format_size(limit_bytes)} limit (--remote)")
        return min(size_bytes, limit_bytes - held_bytes)

    def _take_late(self, bytes_max: int) -> RemoteRegion | None:
        if (late := self._late) is None or not late.region.done():
            return None
        self._late = None
        if late.region.exception() is not None:
            return None
        if late.took_s < _SLOW_S_MAX:
            self._prompt_s = 2 * late.took_s
        if time.monotonic() - late.began_s < _KEPT_S and late.region.result().size_bytes <= bytes_max:
            return late.region.result()
        threading.Thread(target=_discard, args=[late.region], name="weft run region", daemon=True).start()
        return None

    def _make_largest(self, size_bytes: int) -> RemoteRegion:
        name, replicas, wanted_bytes = f"{self._name}/{next(self._serials)}", self._sizes.replicas, size_bytes
        # The free memory is only an upper bound: replicas need space on different lenders.
        while wanted_bytes >= min(size_bytes, _LAST_REGION_BYTES_MIN):
            try:
                return RemoteRegion(self._cluster, name, wanted_bytes, replicas=replicas, say=self._send, job=self._job)
            except QuotaExceeded as refusal:
                if not 0 < refusal.free_bytes < wanted_bytes:
                    raise
                wanted_bytes = refusal.free_bytes
            except CapacityExceeded:
                wanted_bytes = min(wanted_bytes, self._cluster.capacity().free_bytes // replicas) // 2
        lack = "the other machines are full" if replicas == 1 else f"fewer than {replicas} lenders have free memory"
        raise CapacityExceeded(f"{lack}; `weft up` on another machine lends more")


def _discard(attempt: Future[RemoteRegion]) -> None:
    if attempt.exception() is None:
        with suppress(WeftError):
            attempt.result().end()
