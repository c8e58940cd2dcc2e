"""What this machine offers the data plane: kernel features, free memory, and the native core's limits."""

from collections.abc import Mapping
from pathlib import Path

from msgspec import Struct

from weft import _native

limits: Mapping[str, int] = _native.limits()


class MachineMemory(Struct, frozen=True, kw_only=True):
    """A machine's memory, or its container's where that is less."""

    total_bytes: int
    available_bytes: int


def report_machine() -> Mapping[str, str | int | bool]:
    """The kernel features that the data plane uses, by name. Only reads."""
    return _native.machine_report()


def measure_memory(root: Path = Path("/")) -> MachineMemory:
    """The total memory, and how much can be lent without swapping: the kernel's estimate, limited by the cgroup."""
    total_bytes, available_bytes = _native.measure_memory(root)
    return MachineMemory(total_bytes=total_bytes, available_bytes=available_bytes)


def measure_stalls(root: Path = Path("/")) -> float:
    """The share of the last ten seconds in which a program waited for memory; 0 if the kernel does not say."""
    return _native.measure_stalls(root)
