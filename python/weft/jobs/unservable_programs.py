"""Finds out whether the preload library can serve a program here, before it is started."""

import mmap
import os
import shutil
import stat
from pathlib import Path
from typing import Final

import weft
from weft.dataplane import report_machine
from weft.dataplane.executables import find_preload_obstacle
from weft.model.escaping import quote_word
from weft.runtime.paging_obstacles import advise_on_kernel_faults, find_userfaultfd_obstacle

LIBRARY: Final = Path(weft.__file__).parent / "libweft_preload.so"
SHELL: Final = Path("/bin/sh")
_PAGE_BYTES: Final = 4096
_ELF: Final = b"\x7fELF"
_SCRIPT_DEPTH_MAX: Final = 4
_CAPABILITIES: Final = "security.capability"


def find_obstacle(program: Path) -> str | None:
    """What keeps the library from serving the program, with the remedy; None if nothing does."""
    report = report_machine()
    if (obstacle := find_userfaultfd_obstacle(report)) is not None:
        return obstacle
    if not report.get("kernel_faults") and (cause := report.get("gate_error")):
        return (
            "this user has no permission to handle page faults in system calls, and Weft cannot intercept the calls "
            f"instead: {cause}; {advise_on_kernel_faults()}"
        )
    if cause := report.get("eviction_error"):
        return f"{cause}; use Linux 5.10 or newer, with its updates"
    if not LIBRARY.exists():
        return f"{LIBRARY.name} is not installed; run `make build`"
    if mmap.PAGESIZE != _PAGE_BYTES:
        return f"this kernel has {mmap.PAGESIZE >> 10} KiB pages, and the library needs 4 KiB"
    return find_obstacle_in_file(program)


def needs_gate() -> bool:
    """Whether the library must pin the memory of each system call, because those cannot wait for evicted pages."""
    return not report_machine().get("kernel_faults")


def find_obstacle_in_file(program: Path) -> str | None:
    """What keeps the library from serving this program on any machine; None if nothing does."""
    return _find_obstacle_in(program, _SCRIPT_DEPTH_MAX)


def is_shell_script(head: bytes) -> bool:
    """Whether a program that begins so is for the shell, which runs every text that names no other interpreter."""
    return b"\0" not in head and not head.startswith(b"#!")


def _find_obstacle_in(program: Path, depth: int) -> str | None:
    """What is wrong with the program's file."""
    try:
        if os.geteuid() != 0 and program.stat().st_mode & (stat.S_ISUID | stat.S_ISGID):
            return f"{program} is setuid or setgid, so the loader ignores LD_PRELOAD"
        if os.geteuid() != 0 and _CAPABILITIES in os.listxattr(program):
            return f"{program} has file capabilities (`getcap {quote_word(program)}`), so the loader ignores LD_PRELOAD"
        with program.open("rb") as file:
            head = file.read(64)
            if head.startswith(b"#!") and depth > 0:
                file.seek(0)
                interpreter = _find_interpreter(file.readline().decode(errors="replace")[2:].split())
                return None if interpreter is None else _find_obstacle_in(interpreter, depth - 1)
            if is_shell_script(head):
                return _find_obstacle_in(SHELL, 0)
    except OSError, ValueError:
        # It can be run, but not read; the loader knows better.
        return None
    return find_preload_obstacle(program) if head.startswith(_ELF) else f"{program} is not a 64-bit program"


def _find_interpreter(words: list[str]) -> Path | None:
    """The program that runs a script, by the words of its first line. If that is `env`, the program that `env` runs."""
    if words and Path(words[0]).name == "env":
        named = [word for word in words[1:] if not word.startswith("-") and "=" not in word]
        words = [found] if named and (found := shutil.which(named[0])) is not None else []
    return Path(words[0]) if words else None
