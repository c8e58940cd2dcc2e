"""Checks processors and memory."""

import os
import re
from pathlib import Path
from typing import Final

from weft.cli.doctor.finding import Finding, limited, missing, ok
from weft.dataplane import MachineMemory
from weft.model.constants import PAGE_BYTES
from weft.model.sizes import format_size

_MOVES_PAGES: Final = (6, 8)
"""The first kernel in which pages leave regions that are attached to write."""
_SWAP_SOUND: Final = (6, 14)
"""The first kernel that does so correctly while it swaps."""


def check_processors(count: int) -> Finding:
    """Check how many processors this process may use."""
    if count < 2:
        return limited(
            "processors",
            "1",
            meaning=("the program and its page fault thread share it, so every fault costs two context switches"),
            remedy="give this machine or container a second CPU",
        )
    return ok("processors", str(count))


def check_memory(memory: MachineMemory) -> Finding:
    """Check how much memory could be lent now."""
    found = f"{format_size(memory.available_bytes)} of {format_size(memory.total_bytes)} available"
    if memory.available_bytes < memory.total_bytes // 10:
        return limited(
            "memory",
            found,
            meaning="this machine has little memory to lend",
            remedy="stop unneeded programs, or lend from another machine",
        )
    return ok("memory", found)


def check_page_size(size_bytes: int) -> Finding:
    """Check the size of the kernel's pages. Only some kernels for ARM64 have larger ones."""
    if size_bytes == PAGE_BYTES:
        return ok("page size", "4 KiB", needed=True)
    return missing(
        "page size",
        format_size(size_bytes),
        meaning="regions cannot be attached: Weft requires 4 KiB pages",
        remedy="boot a kernel with 4 KiB pages; on a Raspberry Pi 5, put kernel=kernel8.img in config.txt",
        needed=True,
    )


def check_swap(release: str, swaps: str) -> Finding:
    """Check whether this kernel may mix up pages that leave a region while it swaps them out."""
    numbers = re.match(r"(\d+)\.(\d+)", release)
    version = (int(numbers[1]), int(numbers[2])) if numbers else _SWAP_SOUND
    if len(swaps.splitlines()) > 1 and _MOVES_PAGES <= version < _SWAP_SOUND:
        return limited(
            "swap",
            f"in use, with Linux {release}",
            meaning="a page evicted while the kernel swaps it out may be mixed up with another",
            remedy="use Linux 6.14 or newer, or turn swap off: swapoff -a",
        )
    return ok("swap", "sound")


def usable_processors() -> int:
    """The number of processors on which this process may run."""
    return len(os.sched_getaffinity(0))


def read_text(path: Path) -> str:
    """The content of a file of the kernel, or an empty text if there is none."""
    try:
        return path.read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""
