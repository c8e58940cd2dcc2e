"""A simulated machine as its owner uses it: the memory of the owner's programs, the disk, and the lid.

It stands in for the kernel and for `rust/transport/src/lender/spilling.rs`. Lent memory goes to the disk at the disk's
speed while programs need it, and a program that finds no memory waits for that. If nothing can go to the disk, the
kernel has to kill a process.
"""

from typing import Final

from weft.agent.memory_offer import MemoryReading
from weft.agent.sleep_watch import PowerState

_DISK_BYTES_PER_S: Final = 200 << 20
_RESERVE_BYTES: Final = 256 << 20


class SimulatedPower(PowerState):
    """What the service manager announces. `is_allowed` says that the node no longer delays the machine."""

    is_allowed = False

    def allow(self) -> None:
        """Let the machine go down now."""
        self.is_allowed = True


class Owner:
    """The memory of one machine. The owner's programs grow by `growth_bytes_per_s` until they have `wanted_bytes`."""

    def __init__(self, total_bytes: int, used_bytes: int, *, has_disk: bool = True) -> None:
        self.total_bytes = total_bytes
        self.used_bytes = self.wanted_bytes = used_bytes
        self.growth_bytes_per_s = 0
        self.spilled_bytes = 0
        self.has_disk = has_disk
        self.power = SimulatedPower()

    @property
    def idle_bytes(self) -> int:
        """The memory that the owner's programs leave."""
        return self.total_bytes - self.used_bytes

    def pass_second(self, held_bytes: int) -> bool:
        """Let programs and the disk work for a second. Returns False if the kernel has to kill a process."""
        asked_bytes = min(self.wanted_bytes, self.used_bytes + self.growth_bytes_per_s)
        if self.has_disk:
            due_bytes = max(0, asked_bytes + held_bytes + _RESERVE_BYTES - self.total_bytes)
            self.spilled_bytes = min(due_bytes, self.spilled_bytes + _DISK_BYTES_PER_S, held_bytes)
        space_bytes = self.total_bytes - held_bytes + self.spilled_bytes
        self.used_bytes = min(asked_bytes, max(space_bytes, self.used_bytes))
        return self.has_disk or asked_bytes <= space_bytes

    def read(self, held_bytes: int) -> MemoryReading:
        """What the kernel tells a node that holds this much."""
        lent_bytes = max(0, held_bytes - self.spilled_bytes)
        return MemoryReading(
            total_bytes=self.total_bytes, available_bytes=self.idle_bytes - lent_bytes, lent_bytes=lent_bytes
        )

    def spill_report(self) -> tuple[int, str | None]:
        """The bytes on the disk, and why none can go there."""
        return self.spilled_bytes, None if self.has_disk else "the machine has none"
