"""Answers the pager's requests for temporary regions: from lenders if they have space, and otherwise from a disk."""

import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any

import msgspec

from weft.jobs.disk import Disk
from weft.jobs.messages import warn
from weft.jobs.supervision.cluster_link import ClusterLink
from weft.jobs.supervision.pager_channel import Send
from weft.jobs.supervision.use import Use
from weft.model.errors import CapacityExceeded, QuotaExceeded, WeftError

if TYPE_CHECKING:
    from weft.client.regions.region_of_other_process import RemoteRegion


class TemporaryRegions:
    """The temporary regions of one job. The pager owns those on a disk.

    Requests are queued: one may wait for a dead lender, which is replaced only if the pager's reports are read.
    """

    def __init__(self, cluster: ClusterLink, disk: Disk, send: Send) -> None:
        self.disk_reason = ""
        """Where the last region on a disk is, and why."""
        self.refusal = ""
        """Why the last request was refused, if it was."""
        self._cluster, self._disk, self._send = cluster, disk, send
        self._regions: dict[int, RemoteRegion] = {}
        """Those on lenders."""
        self._next_number = 0
        self._added = threading.Condition()
        self._requests = SimpleQueue[Callable[[], None] | None]()
        self._is_stopped = False
        self._quota_notice, self._has_warned_of_quota = "", False

    @property
    def is_only_on_disk(self) -> bool:
        """Whether the job has had a region on a disk, and has none on lenders now."""
        return bool(self.disk_reason) and not self._regions

    def serve(self) -> None:
        """Carry out the requests in order until `stop` is called, and then free all regions."""
        try:
            while (request := self._requests.get()) is not None:
                request()
        finally:
            for number in list(self._regions):
                self._free(number)
            self._cluster.discard_late_region()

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
        """Have `weft top` show the job with its oldest region on lenders."""
        if regions := list(self._regions.values()):
            regions[0].report(msgspec.structs.asdict(use), use.budget_bytes)

    def warn_of_quota(self, use: Use) -> None:
        """Say once that a quota has sent pages to the disk. The pager asks early, so a file alone is no news."""
        if self._quota_notice and use.disk_bytes and not self._has_warned_of_quota:
            self._has_warned_of_quota = True
            warn(self._quota_notice)

    def _answer(self, size_bytes: int) -> None:
        try:
            self._add(size_bytes)
        except (WeftError, OSError) as refusal:
            # The pager asks early, so this may do no harm. It returns the reason if it exceeds its budget.
            self.refusal = f"{str(refusal).rstrip('.')}. Also, {self._disk.describe_lack()}"
            self._send("no_region", {"reason": self.refusal})
            return
        self.refusal = ""
        with self._added:
            self._next_number += 1
            self._added.notify_all()

    def _add(self, size_bytes: int) -> None:
        """A job waits for unreachable lenders only if no disk has space."""
        held_bytes = sum(region.size_bytes for region in self._regions.values())
        if self._disk.has_folder:
            try:
                with self._cluster.using_client():
                    region = self._cluster.regions().make_promptly(size_bytes, held_bytes)
                return self._add_remote(region)
            except (WeftError, OSError) as refusal:
                with suppress(CapacityExceeded):
                    return self._add_file(size_bytes, refusal)
        return self._add_remote(self._cluster.regions().make_patiently(size_bytes, held_bytes, self._hold))

    def _add_remote(self, region: RemoteRegion) -> None:
        region.start(self._next_number)
        self._regions[self._next_number] = region

    def _add_file(self, size_bytes: int, refusal: Exception) -> None:
        file = self._disk.make_file(size_bytes)
        cause = str(refusal)
        if isinstance(refusal, QuotaExceeded):
            self._quota_notice = f"the job continues on the disk of {file.folder}, because {cause}"
            cause = "its user's quota was used up"
        self.disk_reason = f"the disk of {file.folder}, because {cause}"
        self._send("disk_region", file._asdict())

    def _free(self, number: int) -> None:
        if (region := self._regions.pop(number, None)) is not None:
            with suppress(WeftError):
                region.end()

    def _hold(self) -> bool:
        """Have the pager keep its budget, because its next region is late. Returns whether it still needs that."""
        self._send("outage", {})
        return not self._is_stopped
