"""Runs a program with swap to zram, where the program and zram together may have a given amount of memory.

A control group does not count zram's own memory. So a thread lowers the group's limit by what zram takes, as a machine
of that size would. The kernel kills a program that does not fit.
"""

import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from benches.far.memory_limit import control_group
from benches.far.swap import swapped_to, zram_area
from benches.far.unchanged import Ran
from benches.rounds import meanwhile
from weft.cli.run.control_group import ControlGroup

_USED = 2
"""The place of `mem_used_total` in `mm_stat`."""
_LOOK_S = 0.02
_STEP_BYTES = 256 << 10


def run_with_zram(run_it: Callable[..., Ran], local_bytes: int, peak_bytes: int) -> Ran:
    """Raises Unavailable without zram or root, and what `run_it` raises."""
    with zram_area(2 * peak_bytes) as area, swapped_to(area), control_group() as folder:
        limit = next(path for name in ("memory.max", "memory.limit_in_bytes") if (path := folder / name).exists())
        limit.write_text(str(local_bytes))

        def follow(ended: threading.Event) -> None:
            taken_bytes = 0
            while not ended.wait(_LOOK_S):
                now_bytes = int(Path("/sys/block", area.name, "mm_stat").read_text().split()[_USED])
                if abs(now_bytes - taken_bytes) >= _STEP_BYTES:
                    # Version 1 refuses a limit while more is in use.
                    with suppress(OSError):
                        limit.write_text(str(max(0, local_bytes - now_bytes)))
                        taken_bytes = now_bytes

        with meanwhile(follow):
            return run_it(enter=ControlGroup(folder))
