"""Reserves a job's memory on lenders."""

import itertools
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress
from functools import partial
from typing import Final

from weft.client import Cluster, JobUse
from weft.client.regions.region_of_other_process import RemoteRegion, Say
from weft.jobs.outage_notice import OutageNotice
from weft.jobs.sizes import Sizes
from weft.jobs.supervision.region_retries import RegionRetries
from weft.model.constants import MIB
from weft.model.errors import CapacityExceeded, TimedOut, WeftError
from weft.model.sizes import format_size

# A region smaller than this is not worth its connections.
_REGION_BYTES_MIN: Final = 8 * MIB
_LAST_REGION_BYTES_MIN: Final = MIB
_PROMPT_S: Final = 1.0
"""A healthy cluster makes a region in a tenth of this."""


class LenderRegions:
    """Makes regions, whose names begin with `name`. Without a cluster, every request is refused.

    Its methods take the size that is wanted, and that of the job's other regions on lenders. They raise WeftError.
    """

    def __init__(
        self,
        cluster: Cluster | None,
        name: str,
        sizes: Sizes,
        outage: OutageNotice,
        send: Say,
        job: Callable[[], JobUse],
    ) -> None:
        self._cluster, self._name, self._sizes, self._send, self._job = cluster, name, sizes, send, job
        self._retries = RegionRetries(outage)
        self._serials = itertools.count(1)
        self._late: Future[RemoteRegion] | None = None

    def make_promptly(self, size_bytes: int, held_bytes: int) -> RemoteRegion:
        """Make one attempt, and give it up if it takes long. No other follows until that one has ended."""
        _, make = self._plan(size_bytes, held_bytes)
        if self._late is None or self._late.done():
            attempt = _start(make)
            if wait([attempt], _PROMPT_S).done:
                return attempt.result()
            attempt.add_done_callback(_discard)
            self._late = attempt
        raise TimedOut("the coordinator or a lender did not answer; `weft status` shows which machines are down")

    def make_patiently(self, size_bytes: int, held_bytes: int, hold: Callable[[], bool]) -> RemoteRegion:
        """Wait out an outage, as `RegionRetries` does."""
        cluster, make = self._plan(size_bytes, held_bytes)
        return self._retries.make(cluster, make, hold)

    def _plan(self, size_bytes: int, held_bytes: int) -> tuple[Cluster, Callable[[], RemoteRegion]]:
        if self._cluster is None:
            raise CapacityExceeded("the job has no lenders; `weft up` starts a cluster")
        limit_bytes = self._sizes.remote_bytes
        left_bytes = limit_bytes - held_bytes if self._sizes.is_remote_limited else size_bytes + _REGION_BYTES_MIN
        if left_bytes < _REGION_BYTES_MIN:
            raise CapacityExceeded(f"the program has reached its {format_size(limit_bytes)} limit (--remote)")
        return self._cluster, partial(self._make_largest, self._cluster, min(size_bytes, left_bytes))

    def _make_largest(self, cluster: Cluster, size_bytes: int) -> RemoteRegion:
        name, replicas, wanted_bytes = f"{self._name}/{next(self._serials)}", self._sizes.replicas, size_bytes
        # The free memory is only an upper bound: replicas need space on different lenders.
        while wanted_bytes >= min(size_bytes, _LAST_REGION_BYTES_MIN):
            with suppress(CapacityExceeded):
                return RemoteRegion(cluster, name, wanted_bytes, replicas=replicas, say=self._send, job=self._job)
            wanted_bytes = min(wanted_bytes, cluster.capacity().free_bytes // replicas) // 2
        lack = "the other machines are full" if replicas == 1 else f"fewer than {replicas} lenders have free memory"
        raise CapacityExceeded(f"{lack}; `weft up` on another machine lends more")


def _start(make: Callable[[], RemoteRegion]) -> Future[RemoteRegion]:
    """An executor's thread would delay the exit of `weft run`."""
    attempt = Future[RemoteRegion]()

    def run() -> None:
        try:
            attempt.set_result(make())
        except Exception as failure:
            attempt.set_exception(failure)

    threading.Thread(target=run, name="weft run region", daemon=True).start()
    return attempt


def _discard(attempt: Future[RemoteRegion]) -> None:
    if attempt.exception() is None:
        with suppress(WeftError):
            attempt.result().end()
