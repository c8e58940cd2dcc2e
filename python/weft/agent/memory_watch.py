"""Watches the memory of the machine, and tells the coordinator how much of it the node offers."""

import asyncio
from pathlib import Path
from typing import Final, Protocol

from weft.agent.extent_plan import Holdings
from weft.agent.memory_offer import MemoryOffer, MemoryReading
from weft.agent.status_log import StatusLog
from weft.coordinator_client.interfaces import AsyncClock
from weft.dataplane.machine import measure_memory
from weft.model.sizes import format_size

_LOOK_S: Final = 0.5
"""Short enough to begin a move before a program that grows slowly has taken everything."""


class ReadMemory(Protocol):
    """Reads the machine's memory; None if the kernel does not provide it."""

    def __call__(self) -> MemoryReading | None: ...


class Offering(Protocol):
    """Where the offer goes: the heartbeats."""

    def offer(self, lend_bytes: int) -> None:
        """Report from now on that the node lends this much."""


async def watch_memory(
    read: ReadMemory, lend_bytes: int, holdings: Holdings, heartbeats: Offering, clock: AsyncClock, log: StatusLog
) -> None:
    """Offer what the machine's programs leave, until cancelled."""
    offer = MemoryOffer(lend_bytes)
    while True:
        await clock.sleep(_LOOK_S)
        reading = await asyncio.to_thread(read)
        before = offer.offered_bytes
        if reading is None or offer.update(reading, holdings.reserved_bytes, clock.now_s()) == before:
            continue
        heartbeats.offer(offer.offered_bytes)
        if offer.offered_bytes:
            log.remark(f"this machine has memory to spare again, and lends up to {format_size(offer.offered_bytes)}")
        else:
            log.remark(
                f"programs of this machine need its memory; the {format_size(holdings.reserved_bytes)} of regions here "
                "move to machines with room"
            )


def read_memory(root: Path = Path("/")) -> MemoryReading | None:
    """Read the memory of the machine and its control groups, and this process's part, from the files below `root`."""
    try:
        memory = measure_memory(root)
        status = dict(line.split(":", 1) for line in (root / "proc/self/status").read_text().splitlines())
        return MemoryReading(
            total_bytes=memory.total_bytes,
            available_bytes=memory.available_bytes,
            cached_bytes=int(status["RssFile"].split()[0]) << 10,
            pinned_bytes=int(status["RssShmem"].split()[0]) << 10,
            stalled=_read_stalled(root),
        )
    except (OSError, ValueError, LookupError):
        return None


def _read_stalled(root: Path) -> float:
    """The share from a line like `some avg10=1.50 avg60=0.80 ...`; 0 on kernels without pressure stall information."""
    try:
        line = (root / "proc/pressure/memory").read_text(encoding="ascii").partition("\n")[0]
        return float(line.partition("avg10=")[2].split()[0]) / 100
    except (OSError, ValueError, IndexError):
        return 0.0
