"""Watches the memory and the battery of the machine, and tells the coordinator how much the node offers."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

from msgspec import structs

from weft.agent.extent_plan import Holdings
from weft.agent.heartbeats import HeartbeatSender
from weft.agent.memory_offer import MemoryOffer, MemoryReading, automatic_share
from weft.agent.memory_server import Memory
from weft.agent.sleep_watch import PowerState
from weft.agent.status_log import StatusLog
from weft.api.client.interfaces import AsyncClock
from weft.api.heartbeat import Lending
from weft.dataplane.lender import Lender
from weft.dataplane.machine import measure_memory, measure_stalls
from weft.model.sizes import format_size
from weft.model.spilling import describe_obstacle, obstacle_number

_LOOK_S: Final = 0.5
"""Short enough to begin a move before a program that grows slowly has taken everything."""
_BATTERY_S: Final = 30.0
"""The firmware of some laptops takes a tenth of a second to report the battery."""

ReadMemory = Callable[[], Awaitable[MemoryReading | None]]
"""Reads the machine's memory; None if the kernel does not provide it."""


class MemoryWatch:
    """The offer of one incarnation of a node."""

    def __init__(
        self,
        read: ReadMemory,
        *,
        lend_bytes: int,
        holdings: Holdings,
        memory: Memory,
        heartbeats: HeartbeatSender,
        power: PowerState | None,
        clock: AsyncClock,
        now_ms: Callable[[], int],
        status_log: StatusLog,
        on_share: Callable[[int], None] | None = None,
    ) -> None:
        """With `on_share`, `lend_bytes` follows the machine's total memory, and that function gets each value."""
        self._on_share = on_share
        self._read = read
        self._offer = MemoryOffer(lend_bytes)
        self._lend_bytes = lend_bytes
        self._holdings = holdings
        self._memory = memory
        self._heartbeats = heartbeats
        self._clock = clock
        self._status_log = status_log
        self._now_ms = now_ms
        self._since_ms = now_ms()
        self._is_giving_back = False
        self._obstacle = 0
        self._power = power
        self._announcements = 0 if power is None else power.announcements

    async def run(self) -> None:
        """Offer what the machine's programs leave, until cancelled."""
        while True:
            await self._clock.sleep(_LOOK_S)
            await self.look()

    async def look(self) -> None:
        """Read the machine once, and pass on what follows from it."""
        if (reading := await self._read()) is None:
            return
        if self._on_share is not None:
            self._lend_bytes = automatic_share(reading.total_bytes)
            self._offer.set_most(self._lend_bytes)
            self._on_share(self._lend_bytes)
        reading = structs.replace(reading, lent_bytes=reading.lent_bytes + self._memory.cache_bytes())
        offer, held_bytes = self._offer, self._holdings.reserved_bytes
        spilled_bytes, spill_error = self._memory.spill_report()
        if self._power is not None and self._power.announcements != self._announcements:
            self._announcements = self._power.announcements
            offer.note_sleep(self._clock.now_s())
        before_bytes = offer.offered_bytes
        if offer.update(reading, held_bytes, self._clock.now_s(), can_spill=spill_error is None) != before_bytes:
            self._since_ms = self._now_ms()
            self._remark(held_bytes, has_risen=offer.offered_bytes > before_bytes, spill_error=spill_error)
        obstacle = self._memory.counters().get("spill_obstacle", 0)
        if obstacle not in (0, self._obstacle):
            self._status_log.remark(
                f"this node cannot spill lent memory: {describe_obstacle(obstacle)} ({spill_error})"
            )
        self._obstacle = obstacle
        lending = Lending(
            lend_bytes_max=self._lend_bytes,
            lends_since_ms=self._since_ms,
            given_back_bytes=offer.given_back_bytes,
            spilled_bytes=spilled_bytes,
            spill_obstacle=obstacle,
            on_battery=reading.battery is not None,
            avoided=offer.is_avoided or obstacle in map(obstacle_number, ("full", "failed")),
        )
        # A cap only keeps new extents away. It bypasses the offer, which would be slow to rise after it.
        cap_bytes = self._lend_bytes if reading.cap_bytes is None else max(reading.cap_bytes, held_bytes)
        self._heartbeats.offer(min(offer.offered_bytes, cap_bytes), lending)

    def _remark(self, held_bytes: int, *, has_risen: bool, spill_error: str | None) -> None:
        """Say when the node begins to give memory back, and when that is over."""
        offered_bytes = self._offer.offered_bytes
        if not self._is_giving_back and not has_risen and offered_bytes < held_bytes:
            self._is_giving_back = True
            meanwhile = "spills to disk until then" if spill_error is None else f"cannot spill to disk: {spill_error}"
            self._status_log.remark(
                f"this machine can no longer lend the {format_size(held_bytes)} that regions use; the excess migrates "
                f"to machines with free capacity, and {meanwhile}"
            )
        elif self._is_giving_back and has_risen and offered_bytes >= held_bytes:
            self._is_giving_back = False
            self._status_log.remark(f"this machine has free memory again, and lends up to {format_size(offered_bytes)}")


class MachineMeter:
    """Reads the machine from the kernel's files below `root`."""

    def __init__(
        self, clock: AsyncClock, root: Path = Path("/"), read_cap: Callable[[], int | None] = lambda: None
    ) -> None:
        self._read_cap = read_cap
        self._clock = clock
        self._root = root
        self._battery: float | None = None
        self._battery_at_s = float("-inf")

    async def read(self) -> MemoryReading | None:
        """Read the memory of the machine and its control groups, and this process's part."""
        return await asyncio.to_thread(self._read, self._clock.now_s())

    def _read(self, now_s: float) -> MemoryReading | None:
        if now_s - self._battery_at_s >= _BATTERY_S:
            self._battery, self._battery_at_s = read_battery(self._root), now_s
        try:
            memory = measure_memory(self._root)
            unmapped_bytes = Lender.unmapped_bytes()
            status = (self._root / "proc/self/status").read_bytes()
            return MemoryReading(
                total_bytes=memory.total_bytes,
                available_bytes=memory.available_bytes,
                lent_bytes=(int(status.partition(b"\nRssShmem:")[2].split()[0]) << 10) + unmapped_bytes,
                stalled=measure_stalls(self._root),
                battery=self._battery,
                cap_bytes=self._read_cap(),
            )
        except OSError, ValueError, LookupError:
            return None


def read_battery(root: Path) -> float | None:
    """The share of the charge that is left in the fullest battery, if the machine runs on its batteries.

    The files are those of the kernel's `sysfs-class-power`. The batteries of mice and keyboards have the scope
    `Device`. A battery may discharge while the machine is plugged in, to stay below a limit of its charge.
    """
    supplies = []
    for path in (root / "sys/class/power_supply").glob("*/uevent"):
        with contextlib.suppress(OSError):
            lines = path.read_text(errors="replace").splitlines()
            supply = dict(line.removeprefix("POWER_SUPPLY_").partition("=")[::2] for line in lines)
            if supply.get("SCOPE") != "Device" and supply.get("PRESENT") != "0":
                supplies.append(supply)
    is_plugged_in = any(supply.get("ONLINE", "0") != "0" for supply in supplies)
    if is_plugged_in or not any(supply.get("STATUS") == "Discharging" for supply in supplies):
        return None
    charges = [int(percent) for supply in supplies if (percent := supply.get("CAPACITY", "")).isdigit()]
    return max(charges, default=100) / 100
