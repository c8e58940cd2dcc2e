"""Finds the cgroups that limit this process's memory, and measures each. `measure_memory` gives only their minimum."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from weft.dataplane import MachineMemory


class _Names(NamedTuple):
    """The files and statistics of one version of cgroups, as in `rust/sys/src/memory_left_for_others.rs`."""

    limits: tuple[str, ...]
    usage: str
    reclaimable: tuple[str, ...]


_VERSION_1: Final = _Names(
    ("memory.limit_in_bytes",), "memory.usage_in_bytes", ("total_inactive_file", "total_active_file")
)
_VERSION_2: Final = _Names(
    ("memory.max", "memory.high"), "memory.current", ("inactive_file", "active_file", "slab_reclaimable")
)


class LimitingCgroup(NamedTuple):
    """A cgroup with a limit below the machine's memory."""

    folder: Path
    names: _Names

    def measure(self) -> MachineMemory:
        """Its limit, and how much of that is free or reclaimable."""
        words = _read(self.folder / "memory.stat").split()
        statistics = dict(zip(words[::2], words[1::2], strict=False))
        limits = [_read(self.folder / name) for name in self.names.limits]
        # Only version 1 tells the limits of ancestors that a container does not show.
        if not (self.folder.parent / self.names.usage).exists():
            limits.append(statistics.get("hierarchical_memory_limit", ""))
        total_bytes = min([_machine_bytes(), *(int(limit) for limit in limits if limit.isdigit())])
        used_bytes = int(_read(self.folder / self.names.usage) or 0)
        used_bytes -= sum(int(statistics.get(name, 0)) for name in self.names.reclaimable)
        return MachineMemory(total_bytes=total_bytes, available_bytes=max(0, total_bytes - max(0, used_bytes)))


def find_limiting_cgroups(root: Path = Path("/")) -> list[LimitingCgroup]:
    """This process's cgroup and its ancestors, as far as they have a limit."""
    found = list[LimitingCgroup]()
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controllers, group = line.split(":", 2)
        if not controllers or "memory" in controllers.split(","):
            top = root / "sys/fs/cgroup" / ("memory" if controllers else "")
            names = _VERSION_1 if controllers else _VERSION_2
            # In a container the path may be the host's, and only the top of the mount exists.
            found += (LimitingCgroup(top / one.relative_to("/"), names) for one in (Path(group), *Path(group).parents))
    return [cgroup for cgroup in found if cgroup.measure().total_bytes < _machine_bytes()]


def _machine_bytes() -> int:
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")


def _read(path: Path) -> str:
    with suppress(OSError):
        return os.fsdecode(path.read_bytes()).strip()
    return ""
