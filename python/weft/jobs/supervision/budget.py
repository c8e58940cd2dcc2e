"""The formula for the pager's budget, which covers managed resident pages and the compressed tier. No I/O."""

from typing import Final

from weft.dataplane import MachineMemory
from weft.jobs.supervision.use import Use
from weft.model.constants import MIB, PAGE_BYTES

UNPAGED_ALLOWANCE_BYTES: Final = 32 * MIB
"""So much unpaged memory of the whole job does not count against --local."""
# With a smaller budget, the job would thrash.
_FLOOR_BYTES: Final = 8 * MIB
_FLOOR_PART: Final = 8
# The margin holds the program's file pages, and what it allocates before the next measurement.
_MARGIN_BYTES_MIN: Final = 16 * MIB
_MARGIN_BYTES_MAX: Final = 512 * MIB
_MARGIN_PART: Final = 32
# Beyond --local, the pager itself keeps room for bursts.
_GROWN_MARGIN_PART: Final = 64
# So many mapped file pages fit in the margin. About half of the others are in use too.
_MAPPED_BYTES_IN_MARGIN: Final = 32 * MIB
# The smallest change stays well below the margin.
_STEP_PART: Final = 512
_STEP_BYTES_MAX: Final = 64 * MIB
_RAISING_STEPS: Final = 3
# The pager leaves an eighth of its budget to the pages in use even if memory is short, so that must stay small.
_OVERFLOW_TIMES_MAX: Final = 3


def spare_bytes(memory: MachineMemory, margin_part: int = _MARGIN_PART) -> int:
    """What the cgroup or machine has available beyond its margin. Negative if it is about to run out."""
    return memory.available_bytes - min(_MARGIN_BYTES_MIN + memory.total_bytes // margin_part, _MARGIN_BYTES_MAX)


def plan_growth(held_bytes: int, mapped_bytes: int, memory: MachineMemory) -> int:
    """The budget of a job that may fill its cgroup, which also caches `mapped_bytes` of code and other mapped files."""
    return held_bytes + spare_bytes(memory, _GROWN_MARGIN_PART) - max(0, mapped_bytes - _MAPPED_BYTES_IN_MARGIN) // 2


def plan_budget(local_bytes: int, unpaged_bytes: int, held_bytes: int, memory: MachineMemory) -> int:
    """The budget of a job with so much unpaged anonymous memory, whose pager holds `held_bytes` of `memory`."""
    within_limit = local_bytes - max(0, unpaged_bytes - UNPAGED_ALLOWANCE_BYTES)
    within_memory = held_bytes + spare_bytes(memory)
    return max(min(within_limit, within_memory), _FLOOR_BYTES, local_bytes // _FLOOR_PART)


def with_hysteresis(current_bytes: int, planned_bytes: int, local_bytes: int) -> int:
    """The next budget. Small changes are ignored, except the return to all of --local."""
    step_bytes = min(max(MIB, current_bytes // _STEP_PART), _STEP_BYTES_MAX)
    is_small = -step_bytes < planned_bytes - current_bytes < _RAISING_STEPS * step_bytes
    return current_bytes if is_small and planned_bytes != local_bytes else planned_bytes


class Overflow:
    """The limit of a job that cannot keep --local because remote memory is full.

    Thrashing to stay near it is not worth its time. So each page that returns enlarges the space for the pages in use,
    from an eighth of --local up to a half.
    """

    def __init__(self, local_bytes: int) -> None:
        self.local_bytes = local_bytes
        """It changes with the job's share of its cgroup."""
        self._working_bytes = local_bytes // _FLOOR_PART
        self._restored_pages = self._held_bytes = 0

    @property
    def limit_bytes(self) -> int:
        """At least `local_bytes`."""
        wanted_bytes = max(self.local_bytes, self._held_bytes + self._working_bytes if self._held_bytes else 0)
        return min(wanted_bytes, _OVERFLOW_TIMES_MAX * self.local_bytes)

    def note(self, use: Use) -> None:
        """Take the pager's next report."""
        restored_bytes = (use.restored_pages - self._restored_pages) * PAGE_BYTES
        held_bytes = (
            use.stranded_bytes + max(0, use.unpaged_bytes - UNPAGED_ALLOWANCE_BYTES) if use.stranded_bytes else 0
        )
        if held_bytes + self._working_bytes > self.local_bytes:
            self._working_bytes = min(self._working_bytes + restored_bytes, self.local_bytes // 2)
        else:
            self._working_bytes = self.local_bytes // _FLOOR_PART
        self._restored_pages, self._held_bytes = use.restored_pages, held_bytes
