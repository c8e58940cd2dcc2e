"""Opens the files that a pager needs, for a process that has dropped the privilege to open them or changed its root."""

import contextlib
import os
from pathlib import Path

from weft.cli.run.unservable_programs import LIBRARY


def open_for_process(process: int, name: str) -> list[int]:
    """The descriptor of `pagemap`, `mem` or `userfaultfd`; none if the file cannot be opened or is another one."""
    with contextlib.suppress(OSError):
        if name == "userfaultfd":
            return [os.open("/dev/userfaultfd", os.O_RDWR)]
        # A process that has executed a setuid program meanwhile lacks the library, and its memory is not the caller's.
        if name in ("pagemap", "mem") and _has_library(process):
            with Path(f"/proc/{process}/{name}").open("rb", buffering=0) as file:
                return [os.dup(file.fileno())] if _has_library(process) else []
    return []


def _has_library(process: int) -> bool:
    return LIBRARY.name.encode() in Path(f"/proc/{process}/maps").read_bytes()
