"""Allocates and frees a job's remote memory, in temporary regions."""

import itertools
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, Final

import msgspec

from weft.client import Cluster, JobUse
from weft.client.regions.region_of_other_process import RemoteRegion, Say
from weft.jobs.outage_notice import OutageNotice
from weft.jobs.sizes import Sizes
from weft.jobs.supervision.region_retries import RegionRetries
from weft.jobs.supervision.use import Use
from weft.model.constants import MIB
from weft.model.errors import CapacityExceeded, WeftError
from weft.model.sizes import format_size

# A region smaller than this is not worth its connections.
_REGION_BYTES_MIN: Final = 8 * MIB
_LAST_REGION_BYTES_MIN: Final = MIB


class TemporaryRegions:
    """The temporary regions of one job. `region` begins their names. Without a cluster, every request is refused.

    Requests are queued: one may wait for a dead lender, which is replaced only if the pager's reports are read.
    """

    def __init__(
        self,
        cluster: Cluster | None,
        region: str,
        sizes: Sizes,
        *,
        outage: OutageNotice,
        send: Say,
        job: Callable[[], JobUse],
    ) -> None:
        self._cluster, self._region, self._sizes = cluster, region, sizes
        self._send, self._job = send, job
        self._retried = RegionRetries(outage)
        self._names = itertools.count(1)
        self._regions: dict[int, RemoteRegion] = {}
        self._next_number = 0
        self._added = threading.Condition()
        self._requests = SimpleQueue[Callable[[], None] | None]()
        self._is_stopped = False

    def serve(self) -> None:
        """Carry out the requests in order until `stop` is called, and then free all regions."""
        try:
            while (request := self._requests.get()) is not None:
                request()
        finally:
            for number in list(self._regions):
                self._free(number)

    def stop(self) -> None:
        """Have `serve` return."""
        self._is_stopped = True
        self._requests.put(None)

    def request(self, size_bytes: int) -> None:
        """Have the pager answered with a region of at most this size, or with the reason why there is none."""
        self._requests.put(partial(self._answer, size_bytes))

    def release(self, number: int) -> None:
        """Have an empty region freed."""
        self._requests.put(partial(self._free, number))

    def note_state(self, number: int, state: dict[str, Any]) -> None:
        """Pass the pager's report about a region on to its lease."""
        with self._added:
            # The pager learns of a region just before it is added here.
            self._added.wait_for(lambda: number != self._next_number)
        if (region := self._regions.get(number)) is not None:
            region.note_state(**state)

    def report(self, use: Use) -> None:
        """Have `weft top` show the job with its first region."""
        if (region := self._regions.get(0)) is not None:
            region.report(msgspec.structs.asdict(use), use.budget_bytes)

    def _answer(self, size_bytes: int) -> None:
        try:
            region = self._make(size_bytes)
        except (WeftError, OSError) as refusal:
            # The pager asks early, so this may do no harm. It returns the reason if it exceeds its budget.
            self._send("no_region", {"reason": str(refusal)})
            return
        with self._added:
            self._regions[self._next_number] = region
            self._next_number += 1
            self._added.notify_all()

    def _free(self, number: int) -> None:
        if (region := self._regions.pop(number, None)) is not None:
            with suppress(WeftError):
                region.end()

    def _make(self, size_bytes: int) -> RemoteRegion:
        if self._cluster is None:
            raise CapacityExceeded(
                "it does not fit in --local even when compressed; raise --local, or start a cluster with `weft up`"
            )
        left_bytes = self._sizes.remote_bytes - sum(region.size_bytes for region in self._regions.values())
        if left_bytes < _REGION_BYTES_MIN:
            raise CapacityExceeded(
                f"the program has reached its {format_size(self._sizes.remote_bytes)} limit (--remote)"
            )
        make = partial(self._make_largest, self._cluster, size_bytes, left_bytes)
        return self._retried.make(self._cluster, make, self._hold)

    def _make_largest(self, cluster: Cluster, size_bytes: int, left_bytes: int) -> RemoteRegion:
        name, number = f"{self._region}/{next(self._names)}", self._next_number
        wanted_bytes, replicas = min(size_bytes, left_bytes), self._sizes.replicas
        # The free memory is only an upper bound: replicas need space on different lenders.
        while wanted_bytes >= min(size_bytes, _LAST_REGION_BYTES_MIN):
            with suppress(CapacityExceeded):
                return RemoteRegion(
                    cluster, name, wanted_bytes, replicas=replicas, number=number, say=self._send, job=self._job
                )
            wanted_bytes = min(wanted_bytes, cluster.capacity().free_bytes // replicas) // 2
        lack = "the other machines are full" if replicas == 1 else f"fewer than {replicas} lenders have free memory"
        raise CapacityExceeded(f"{lack}; `weft up` on another machine lends more")

    def _hold(self) -> bool:
        """Have the pager keep its budget, because its next region is late. Returns whether it still needs that."""
        self._send("outage", {})
        return not self._is_stopped
