"""Runs a program with swap to zram, where the program and zram together may have a given amount of memory.

A control group does not count zram's own memory. So a thread lowers the group's limit by what zram takes, as a machine
of that size would. The kernel kills a program that does not fit.
"""

from collections.abc import Callable
from pathlib import Path

from benches.far.unchanged import Ran
from harness.cgroups import charged_for, control_group
from harness.swap import swapped_to, zram_area
from weft.cli.run.control_group import ControlGroup

_USED = 2
"""The place of `mem_used_total` in `mm_stat`."""


def run_with_zram(run_it: Callable[..., Ran], local_bytes: int, peak_bytes: int) -> Ran:
    """Raises Unavailable without zram or root, and what `run_it` raises."""
    with zram_area(2 * peak_bytes) as area, swapped_to(area), control_group() as folder:
        statistics = Path("/sys/block", area.name, "mm_stat")
        with charged_for(folder, local_bytes, lambda: int(statistics.read_text().split()[_USED])):
            return run_it(enter=ControlGroup(folder))
