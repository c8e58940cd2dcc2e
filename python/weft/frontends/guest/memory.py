"""Serves the memory of a guest on this machine, from a region that is attached here."""

import contextlib
import time
from typing import Final

import msgspec

from weft.client.regions.attachment import Attachment
from weft.dataplane import GuestContent
from weft.dataplane.stats import FaultStats
from weft.frontends.guest.firecracker_message import VmmMemory
from weft.frontends.guest.memory_file import MemoryFile
from weft.model.attachment import LOCAL_BYTES_MIN
from weft.model.errors import BadArgument, WeftError
from weft.model.sizes import format_size

GUEST_LOCAL_BYTES_MIN: Final = 2 * LOCAL_BYTES_MIN
"""The least memory for a guest here: for its own pages, and for those on their way."""
# Part of the local memory for pages on their way, and most that helps.
_PASSING_PART: Final = 8
_PASSING_BYTES_MAX: Final = 64 << 20
_FLUSHED_S: Final = 5.0


def passing_bytes(local_bytes: int) -> int:
    """How much of the local memory is for pages on their way between the guest and its region."""
    if local_bytes < GUEST_LOCAL_BYTES_MIN:
        raise BadArgument(
            f"{format_size(local_bytes)} of local memory is too little for a guest; use at least "
            f"{format_size(GUEST_LOCAL_BYTES_MIN)}"
        )
    return min(max(LOCAL_BYTES_MIN, local_bytes // _PASSING_PART), _PASSING_BYTES_MAX)


class GuestMemory:
    """The memory of a running guest. The attachment must have been made with `passing_bytes` of local memory."""

    def __init__(
        self,
        attachment: Attachment,
        memory: VmmMemory,
        local_bytes: int,
        content: GuestContent,
        common: MemoryFile | None = None,
    ) -> None:
        """Serve it from now on. `content` is what the guest begins with. Closes the VMM's descriptors."""
        self.attachment = attachment
        self._guest = attachment.memory.serve_guest(
            uffd=memory.uffd,
            memfd=memory.memfd,
            parts=memory.parts,
            local_bytes=local_bytes - passing_bytes(local_bytes),
            content=content,
        )
        memory.close()
        self._common = common
        self._flush_at_s = time.monotonic() + _FLUSHED_S
        attachment.memory.report_instead(self._stats)

    @property
    def trouble(self) -> str | None:
        """Why the guest cannot go on."""
        return self._guest.trouble

    def stats(self) -> FaultStats:
        """The guest's faults, and how much of its memory is here."""
        return self.attachment.stats()

    def reclaim(self, local_bytes: int) -> None:
        """Change how much of the guest's memory may be here. Returns once no more is.

        What a copy has changed stays here; the rest leaves, and comes back as it is touched.
        """
        if self._common is not None:
            self._common.empty()
        passing = passing_bytes(local_bytes)
        self.attachment.set_local(passing)
        self._guest.set_local(local_bytes - passing)

    def maintain(self) -> None:
        """Make room if this machine needs its memory, and flush now and then. To be called every second.

        Until a flush, lenders also keep the earlier content of pages, and no lost replica is replaced. After a flush
        that fails, the next one sends the rest.
        """
        self._guest.follow_machine()
        if time.monotonic() >= self._flush_at_s:
            with contextlib.suppress(WeftError):
                self.attachment.flush()
            self._flush_at_s = time.monotonic() + _FLUSHED_S

    def send_written(self) -> int:
        """Send what the guest has changed to its region. Returns the bytes. A flush makes them last."""
        return self._guest.send_written()

    def stop(self) -> None:
        """End the service. A guest that still runs waits at the next page that it misses."""
        self._guest.stop()

    def _stats(self, window: FaultStats) -> FaultStats:
        guest = FaultStats.from_native(self._guest.stats())
        return msgspec.structs.replace(
            guest,
            budget_bytes=guest.budget_bytes + window.budget_bytes,
            resident_bytes=guest.resident_bytes + window.resident_bytes,
            compressed_bytes=window.compressed_bytes,
            compressed_memory_bytes=window.compressed_memory_bytes,
            away_bytes=max(0, window.away_bytes - guest.resident_bytes),
            bytes_by_lender=window.bytes_by_lender,
        )
