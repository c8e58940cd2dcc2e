"""Reads the machine's load from the kernel, for the scheduler of the storage API.

    cpu_free       the share of processor time that was idle since the last reading
    ram_free_mb    memory available without swapping, on the machine or in the container, whichever is less
    gpu_free       how many GPUs' worth of GPU memory is free: 1.5 for one that is free and one that is half full
    io_pressure    the share of the last ten seconds in which a task waited for a disk; on kernels without pressure
                   accounting, the share of processor time that was idle because of disk waits

The latency comes from the measured peers instead.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final

from msgspec import Struct

from weft.agent.gpu_meter import GpuReading
from weft.dataplane.machine import measure_memory

LOAD_EVERY_S: Final = 1.0
"""How often the machine's load is read. A busy node sends heartbeats far more often."""
_TICKS_MIN: Final = 20
"""The least processor time between two readings for a useful result: a fifth of a second on one processor."""


class Load(Struct, frozen=True, kw_only=True):
    """One reading of the load."""

    cpu_free: float
    ram_free_mb: float
    io_pressure: float
    gpu_free: float = 0.0


class _Ticks(Struct, frozen=True):
    """Processor time since the machine started."""

    total: int
    idle: int
    waiting: int


class LoadMeter:
    """Reads the load from `proc` below `root`, and from `read_gpus`."""

    def __init__(self, root: Path = Path("/"), read_gpus: Callable[[], tuple[GpuReading, ...]] = tuple) -> None:
        self._root = root
        self._read_gpus = read_gpus
        self._before = _Ticks(0, 0, 0)
        self._cpu_free = 1.0
        self._waiting = 0.0

    def read(self) -> Load | None:
        """Read the current load; None if the kernel does not provide it."""
        try:
            self._read_ticks()
            memory = measure_memory(self._root)
        except OSError, ValueError, LookupError:
            return None
        return Load(
            cpu_free=self._cpu_free,
            ram_free_mb=memory.available_bytes / (1 << 20),
            io_pressure=self._read_pressure(),
            gpu_free=round(sum(gpu.free_bytes / gpu.total_bytes for gpu in self._read_gpus()), 2),
        )

    def _read_ticks(self) -> None:
        """Update the processor shares, if enough time has passed since the last update."""
        line = (self._root / "proc/stat").read_text(encoding="ascii").partition("\n")[0]
        # user, nice, system, idle, iowait, irq, softirq, steal. The time of guests is included in the first two.
        counts = [int(count) for count in line.split()[1:9]]
        now, before = _Ticks(sum(counts), counts[3], counts[4]), self._before
        if (passed := now.total - before.total) >= _TICKS_MIN:
            self._cpu_free = _share(now.idle - before.idle + now.waiting - before.waiting, passed)
            self._waiting = _share(now.waiting - before.waiting, passed)
            self._before = now

    def _read_pressure(self) -> float:
        """Parse the share from a line like `some avg10=1.50 avg60=0.80 avg300=0.20 total=123456`."""
        try:
            line = (self._root / "proc/pressure/io").read_text(encoding="ascii").partition("\n")[0]
            return _share(float(line.partition("avg10=")[2].split()[0]), 100)
        except OSError, ValueError, IndexError:
            return self._waiting


def _share(part: float, whole: float) -> float:
    """A share between 0 and 1, rounded. Counters of idle time may go back by a tick, so it must be clamped."""
    return round(min(1.0, max(0.0, part / whole)), 4)
