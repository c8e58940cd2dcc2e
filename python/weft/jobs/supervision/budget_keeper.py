"""Measures what the budget depends on, and sends the pager each change."""

import os
import threading
import time
from collections.abc import Callable
from typing import Final

from weft.dataplane import MachineMemory, measure_memory
from weft.dataplane.cgroups import find_limiting_cgroups
from weft.jobs.process_memory import measure_process, proportional_bytes
from weft.jobs.process_tree import descendants
from weft.jobs.sizes import Sizes, without_reserve
from weft.jobs.supervision.budget import (
    UNPAGED_ALLOWANCE_BYTES,
    Overflow,
    plan_budget,
    plan_growth,
    spare_bytes,
    with_hysteresis,
)
from weft.jobs.supervision.pager_channel import Send
from weft.jobs.supervision.sharing import PAUSE_S, Sharing
from weft.jobs.supervision.use import Use

_GROWTH_BYTES_PER_S: Final = 2 << 30
"""About how fast a program fills memory. The next measurement is due before that could use up the headroom."""
_PROCESSES_PAUSE_S_MIN: Final = 0.1
_PRESSURE_PAUSE_S_MIN: Final = 0.02
_PAUSE_S_MAX: Final = 1.0
_SPAWNING_S: Final = 10.0
"""A job that has started a small process may start many at once. For this long, it gets only its --local."""
_SAMPLE_PART: Final = 125
"""Each of the loops takes at most this part of a CPU."""


class BudgetKeeper:
    """The budget of the processes below this one. `use` returns the pager's current report.

    `reserved` returns the memory that this process will soon take itself.
    """

    def __init__(
        self, sizes: Sizes, use: Callable[[], Use], send: Send, reserved: Callable[[], int] = lambda: 0
    ) -> None:
        self._least_bytes = self._most_bytes = sizes.local_bytes
        """The range from which the pager chooses (`rust/run/server/src/pager/headroom.rs`)."""
        self._may_grow = sizes.may_grow
        self._cgroups = find_limiting_cgroups()[:1] if sizes.may_grow else []
        self._mapped_bytes = 0
        self._grows_from_s = 0.0
        self._sharing = Sharing(sizes)
        self._overflow = Overflow(sizes.local_bytes)
        self._connected_bytes = 0
        """The resident memory of the connected processes, until paging begins."""
        self._use, self._send, self._reserved = use, send, reserved
        self._unconnected: dict[int, int] | None = None
        self._unconnected_bytes = 0
        self._lock = threading.Lock()

    @property
    def unpaged_bytes(self) -> int:
        """All anonymous resident memory of the job that the pager does not manage."""
        return self._use().unpaged_bytes + self._unconnected_bytes

    def join_cgroup(self) -> None:
        """Get the job's share of its cgroup. Call this before the program starts."""
        self._sharing.join()
        if self._may_grow or not self._sharing.is_alone:
            self._adjust(0, self._measure())

    def leave_cgroup(self) -> None:
        """Leave the job's share to the others."""
        with self._lock:
            self._sharing.close()

    def note(self, use: Use) -> None:
        """Adjust the budget to a report that has just arrived, so that it matches the available memory."""
        if use.is_paging:
            self._overflow.note(use)
            self._adjust(use.here_bytes, self._measure())

    def watch_processes(self, has_ended: threading.Event) -> None:
        """Sample the memory that the pager does not report, until the job `has_ended`."""
        _repeat(self._sample_processes, _PROCESSES_PAUSE_S_MIN, has_ended)

    def watch_pressure(self, has_ended: threading.Event) -> None:
        """Lower the budget between reports: a file in /dev/shm can fill the margin faster than they arrive."""
        _repeat(self._sample_pressure, _PRESSURE_PAUSE_S_MIN, has_ended)

    def watch_other_jobs(self, has_ended: threading.Event) -> None:
        """Follow the job's share of its cgroup, as other jobs start, grow and exit."""
        if self._sharing.has_cgroup:
            _repeat(self._sample_other_jobs, PAUSE_S, has_ended)

    def _measure(self) -> MachineMemory:
        return without_reserve(measure_memory(), self._reserved())

    def _sample_other_jobs(self) -> int:
        use, before_bytes = self._use(), self._sharing.limit_bytes
        held_bytes = use.here_bytes if use.is_paging else self._connected_bytes
        with self._lock:
            self._sharing.update(held_bytes + max(0, self.unpaged_bytes - UNPAGED_ALLOWANCE_BYTES), use.evicted_bytes)
        if self._sharing.limit_bytes < before_bytes:
            self._adjust(held_bytes, self._measure(), may_raise=False)
        return 0

    def _sample_pressure(self) -> int:
        use, memory = self._use(), self._measure()
        if spare_bytes(memory) < 0:
            self._adjust(max(use.here_bytes, use.budget_bytes), memory, may_raise=False)
        return spare_bytes(memory)

    def _sample_processes(self) -> int:
        use = self._use()
        connected = use.managed_bytes()
        self._measure_unconnected(use, [one for one in descendants(os.getpid()) if one not in connected])
        self._mapped_bytes = sum(cgroup.measure_mapped_files() for cgroup in self._cgroups)
        if use.is_paging:
            return self._most_bytes - use.here_bytes
        self._connected_bytes = sum(measure_process(one).private_bytes for one in connected)
        self._adjust(self._connected_bytes, self._measure())
        return self._most_bytes - self._connected_bytes

    def _measure_unconnected(self, use: Use, processes: list[int]) -> None:
        before, sizes = self._unconnected or {}, {one: measure_process(one).private_bytes for one in processes}
        if use.processes and self._unconnected is not None and sizes.keys() - before.keys():
            self._grows_from_s = time.monotonic() + _SPAWNING_S
        # A new child appears to have all of its parent's memory until it connects or executes a program, so memory
        # counts only when two samples show it.
        lasting = {one: min(size, before[one]) for one, size in sizes.items() if one in before}
        if use.unpaged_bytes + sum(lasting.values()) > UNPAGED_ALLOWANCE_BYTES:
            lasting = {one: min(size, proportional_bytes(one) or size) for one, size in lasting.items()}
        unidentified_bytes = sum(one.resident_bytes for one in use.processes if one.pid == 0)
        self._unconnected, self._unconnected_bytes = sizes, max(0, sum(lasting.values()) - unidentified_bytes)

    def _adjust(self, held_bytes: int, memory: MachineMemory, *, may_raise: bool = True) -> None:
        with self._lock:
            local_bytes = self._overflow.local_bytes = self._sharing.limit_bytes
            planned_bytes = plan_budget(self._overflow.limit_bytes, self.unpaged_bytes, held_bytes, memory)
            least_bytes = most_bytes = with_hysteresis(self._least_bytes, planned_bytes, local_bytes)
            if self._may_grow and self._sharing.is_alone and time.monotonic() >= self._grows_from_s:
                grown_bytes = plan_growth(held_bytes, self._mapped_bytes, memory)
                most_bytes = max(least_bytes, with_hysteresis(self._most_bytes, grown_bytes, local_bytes))
            if not may_raise:
                least_bytes, most_bytes = min(least_bytes, self._least_bytes), min(most_bytes, self._most_bytes)
            if (least_bytes, most_bytes) != (self._least_bytes, self._most_bytes):
                self._least_bytes, self._most_bytes = least_bytes, most_bytes
                self._send("local", {"least_bytes": least_bytes, "most_bytes": most_bytes})


def _repeat(sample: Callable[[], int], pause_s_min: float, has_ended: threading.Event) -> None:
    """Call `sample` more often as the headroom that it returns shrinks."""
    pause_s = pause_s_min
    while not has_ended.wait(pause_s):
        began_s = time.thread_time()
        safe_s = min(sample() / _GROWTH_BYTES_PER_S, _PAUSE_S_MAX)
        pause_s = max(pause_s_min, safe_s, _SAMPLE_PART * (time.thread_time() - began_s))
