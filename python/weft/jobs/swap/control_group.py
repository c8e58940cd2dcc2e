"""Control groups that limit the memory of a program and make it wait, where others would have it killed.

In version 1, a program that waits at its limit is woken only when memory of its group becomes free. If all of its
threads wait, none does: the kernel gave up while the pages were still on their way to the swap area. So `ease` is
called whenever the kernel reports this. It raises the limit for a moment, and the kernel moves pages out when it is
lowered again.
"""

import contextlib
import errno
import os
import signal
import time
from collections.abc import Sequence
from pathlib import Path

from weft.dataplane.cgroups import find_cgroups
from weft.model.errors import NotSupported
from weft.model.escaping import quote_word

# How long the kernel may take to end killed processes. One that waits for a lost page ends with that page's deadline.
_EMPTY_S = 90.0
_LOOKED_S = 0.02
# How much more memory a program gets for a moment if it waits at its limit, and for how long at most.
_EASED_BYTES_MIN = 4 << 20
_EASED_PART = 16
_EASED_S = 0.5
# Version 2 has no group that waits at its limit. The kernel slows a program down at `memory.high`, and kills it a
# quarter above, which it reaches only if pages are evicted much too slowly.
_KILLED_AT = 1.25
# The kernel's default. With 0, it would swap nothing as long as there are pages of files.
_SWAPPINESS = 60
# The limits of version 2 that a sibling group cannot share. Each file is empty or begins with `max` if it sets none.
_LIMIT_FILES = ("memory.max", "memory.high", "memory.swap.max", "cpu.max", "cpuset.cpus", "cpuset.mems", "io.max")


class ControlGroup:
    """A group with a memory limit, at a path below `/sys/fs/cgroup`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def make(self, limit_bytes: int, zswap_bytes: int = 0) -> None:
        """Create it. In version 2, zswap may use `zswap_bytes` of the limit. Raises OSError if this process may not."""
        self.folder.mkdir()
        self.limit(limit_bytes)
        if self._is_version_2:
            if (self.folder / "memory.zswap.max").exists():
                # An unlimited pool would grow until it fills the group, and nothing would reach the swap area.
                self._write("memory.zswap.max", zswap_bytes)
        else:
            # A group that reaches its limit waits until pages are evicted.
            self._write("memory.oom_control", 1)
            self._write("memory.swappiness", _SWAPPINESS)

    def limit(self, limit_bytes: int) -> bool:
        """Set the limit. Returns False if the kernel could not move enough pages out yet."""
        if self._is_version_2:
            self._write("memory.high", limit_bytes)
            self._write("memory.max", round(limit_bytes * _KILLED_AT))
            return True
        try:
            self._write("memory.limit_in_bytes", limit_bytes)
        except OSError as error:
            if error.errno != errno.EBUSY:
                raise
            return False
        return True

    def lift_limit(self) -> None:
        """Leave only the memory limits of its ancestors."""
        if self._is_version_2:
            self._write("memory.max", "max")
            self._write("memory.high", "max")
        else:
            self._write("memory.limit_in_bytes", -1)

    def limit_tasks(self, count: int) -> None:
        """Limit its processes and threads."""
        self._write("pids.max", count)

    def watch(self) -> int | None:
        """A descriptor that becomes readable when the program waits at its limit, for `ease`.

        None in version 2, where it never waits for long.
        """
        if self._is_version_2:
            return None
        event = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        with (self.folder / "memory.oom_control").open() as control:
            (self.folder / "cgroup.event_control").write_text(f"{event} {control.fileno()}")
        return event

    def ease(self, event: int, limit_bytes: int) -> bool:
        """Let a program go on that waits at its limit. Returns whether the limit holds again."""
        os.eventfd_read(event)
        # Only a higher limit than now wakes the program.
        now_bytes = int((self.folder / "memory.limit_in_bytes").read_text())
        self._write("memory.limit_in_bytes", now_bytes + max(_EASED_BYTES_MIN, limit_bytes // _EASED_PART))
        ends_at = time.monotonic() + _EASED_S
        while not self.limit(limit_bytes):
            if time.monotonic() > ends_at:
                return False
            time.sleep(_LOOKED_S)
        return True

    @property
    def used_bytes(self) -> int:
        """The memory of its processes on this machine."""
        name = "memory.current" if self._is_version_2 else "memory.usage_in_bytes"
        return int((self.folder / name).read_text())

    @property
    def is_empty(self) -> bool:
        """Whether no process is in it."""
        return not self.processes()

    def add_this_process(self) -> None:
        """Move this process into the group. Only memory that it touches from now on counts."""
        self.add(os.getpid())

    def add(self, process_id: int) -> None:
        """Move a process into the group."""
        self._write("cgroup.procs", process_id)

    def move_all(self, other: "ControlGroup") -> None:
        """Move its processes to another group, also those that they start meanwhile."""
        ends_at = time.monotonic() + _EMPTY_S
        while processes := self.processes():
            for process_id in processes:
                with contextlib.suppress(ProcessLookupError):
                    other.add(process_id)
            if time.monotonic() > ends_at:
                raise TimeoutError(f"processes did not leave {self.folder}")
            time.sleep(_LOOKED_S)

    def end(self) -> None:
        """Kill its processes, wait until they have ended, and remove it. Does nothing if it is gone."""
        ends_at = time.monotonic() + _EMPTY_S
        while self.folder.exists():
            for process_id in self.processes():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(process_id, signal.SIGKILL)
            if not self.processes():
                with contextlib.suppress(OSError):
                    self.folder.rmdir()
                    return
            if time.monotonic() > ends_at:
                raise TimeoutError(f"processes in {self.folder} did not exit")
            time.sleep(_LOOKED_S)

    @property
    def _is_version_2(self) -> bool:
        return (self.folder / "memory.max").exists()

    def processes(self) -> list[int]:
        """The ids of its processes."""
        try:
            # Version 2 still lists a process that has moved away, if its main thread had exited before.
            if (threads := self.folder / "cgroup.threads").exists() and not threads.read_text():
                return []
            return [int(line) for line in (self.folder / "cgroup.procs").read_text().split()]
        except FileNotFoundError:
            return []

    def _write(self, name: str, value: int | str) -> None:
        (self.folder / name).write_text(str(value))


def parent_group(root: Path = Path("/")) -> Path:
    """The folder for new groups with a memory limit: this process's group, or its nearest ancestor that has them.

    The new group stays within the limits of its ancestors. Raises NotSupported.
    """
    cgroups = find_cgroups(root)
    for cgroup in cgroups:
        # A group of version 2 has either processes or groups with limits.
        if not cgroup.is_version_2 or "memory" in _words(cgroup.folder / "cgroup.subtree_control"):
            return cgroup.folder
    if cgroups and "memory" in _words((mount := cgroups[-1].folder) / "cgroup.controllers"):
        raise NotSupported(
            f"cannot create a memory cgroup in {mount}: that cgroup contains processes, as in containers; move "
            f"them first: `mkdir {mount}/init && for p in $(cat {mount}/cgroup.procs); do echo $p "
            f">{mount}/init/cgroup.procs; done; echo +memory >{mount}/cgroup.subtree_control`"
        )
    raise NotSupported(
        "/sys/fs/cgroup has no cgroup memory controller; mount it there, or boot the kernel with cgroup_enable=memory"
    )


def own_group() -> ControlGroup:
    """This process's group, in the hierarchy that has the new ones."""
    parent = parent_group()
    return next(ControlGroup(one.folder) for one in find_cgroups() if one.folder.is_relative_to(parent))


def groups_left(root: Path = Path("/")) -> list[Path]:
    """This process's groups that a process leaves if it moves to a new one."""
    parent = parent_group(root)
    return [cgroup.folder for cgroup in find_cgroups(root) if parent in cgroup.folder.parents]


def find_escaped_limit(left: Sequence[Path]) -> str | None:
    """A limit that a program would escape by leaving these groups, with the remedy; None if there is none."""
    for limit in (folder / name for folder in left for name in _LIMIT_FILES):
        if _words(limit)[:1] not in ([], ["max"]):
            return (
                f"the program needs a cgroup of its own, where {limit} would not apply; set that limit on a parent "
                "cgroup instead, such as a systemd slice, and start `weft run` in a cgroup below it"
            )
    return None


def task_limit(left: Sequence[Path]) -> int | None:
    """The lowest `pids.max` of these groups. systemd gives every service one, so a new group repeats it."""
    return min((int(word) for folder in left for word in _words(folder / "pids.max") if word != "max"), default=None)


def find_swap_limit(group: Path, swappiness: str, *, has_zswap: bool = False) -> str | None:
    """What keeps the kernel from swapping the pages of a group of version 2, with the remedy; None if nothing does."""
    if not (group / "cgroup.controllers").exists():
        return None
    if int(swappiness) == 0:
        return "vm.swappiness is 0, which disables swapping; run `sysctl vm.swappiness=60`"
    for folder in (group, *group.parents):
        limit = folder / "memory.swap.max"
        if limit.exists() and limit.read_text().strip() == "0":
            return f"{limit} is 0, which disables swapping in its cgroup; run `echo max >{quote_word(limit)}`"
        writeback = folder / "memory.zswap.writeback"
        if has_zswap and _words(writeback) == ["0"]:
            remedy = f"echo 1 >{quote_word(writeback)}"
            return f"{writeback} is 0, which disables writeback to swap in its cgroup; run `{remedy}`"
    return None


def new_group(name: str) -> ControlGroup:
    """A group that can be made below this process's own."""
    return ControlGroup(parent_group() / name)


def _words(path: Path) -> list[str]:
    return path.read_text().split() if path.exists() else []
