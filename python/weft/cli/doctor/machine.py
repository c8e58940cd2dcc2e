"""Checks processors and memory."""

import os
from pathlib import Path

from weft.cli.doctor.finding import Finding, limited, missing, ok
from weft.dataplane import MachineMemory
from weft.model.constants import PAGE_BYTES
from weft.model.sizes import format_size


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


def usable_processors() -> int:
    """The number of processors on which this process may run."""
    return len(os.sched_getaffinity(0))


def read_text(path: Path) -> str:
    """The content of a file of the kernel, or an empty text if there is none."""
    try:
        return path.read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""
