"""The memory cgroups of this process. `measure_memory` gives only the minimum of their limits."""

import os
from pathlib import Path
from typing import NamedTuple

from weft import _native
from weft.dataplane.machine import MachineMemory


class Cgroup(NamedTuple):
    """A memory cgroup."""

    folder: Path
    is_version_2: bool

    def measure(self) -> MachineMemory:
        """Its limit or the machine's memory, whichever is less, and how much of that is free or reclaimable."""
        limit_bytes, used_bytes = _native.measure_cgroup(self.folder, self.is_version_2)
        total_bytes = _machine_bytes() if limit_bytes is None else min(limit_bytes, _machine_bytes())
        return MachineMemory(total_bytes=total_bytes, available_bytes=max(0, total_bytes - used_bytes))

    def measure_mapped_files(self) -> int:
        """The bytes of its cached files that processes map, such as their code."""
        return _native.measure_mapped_files(self.folder, self.is_version_2)


def find_cgroups(root: Path = Path("/")) -> list[Cgroup]:
    """This process's cgroup of each version, followed by its ancestors, as far as they are visible."""
    return [Cgroup(Path(folder), is_version_2) for folder, is_version_2 in _native.memory_cgroups(root)]


def find_limiting_cgroups(root: Path = Path("/")) -> list[Cgroup]:
    """Those with a limit below the machine's memory."""
    return [cgroup for cgroup in find_cgroups(root) if cgroup.measure().total_bytes < _machine_bytes()]


def _machine_bytes() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
