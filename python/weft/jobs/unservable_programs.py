"""Finds out whether the preload library can serve a program here, before it is started."""

import mmap
import os
import re
import shutil
import stat
from pathlib import Path
from typing import BinaryIO, Final, Literal

import weft
from weft.dataplane import report_machine
from weft.model.escaping import quote_word
from weft.runtime.paging_obstacles import advise_on_kernel_faults, find_userfaultfd_obstacle

LIBRARY: Final = Path(weft.__file__).parent / "libweft_preload.so"
SHELL: Final = Path("/bin/sh")
_PAGE_BYTES: Final = 4096
_ELF: Final = b"\x7fELF"
_BITS_64: Final = 2
_INTERPRETER: Final = 3
"""The kind of segment that names the loader of a dynamic program."""
_NOTES: Final = 4
"""The kind of segment that names who built the program."""
_GO_BUILD: Final = b"\x04\0\0\0Go\0\0"
_SCRIPT_DEPTH_MAX: Final = 4
_CAPABILITIES: Final = "security.capability"
_UNREADABLE: Final = (OSError, ValueError, OverflowError, MemoryError, IndexError)
"""The offsets and sizes of a corrupt program can cause any of these."""
_SANITIZER: Final = re.compile(rb"\0(lib[at]san)\.so\.\d+\0")
_NAMES_BYTES_MAX: Final = 256 << 10
"""The names of the libraries that a program needs are near the start of its file."""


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


def is_go_program(program: Path) -> bool:
    """Whether the Go toolchain has built this executable."""
    try:
        with program.open("rb") as file:
            head = file.read(64)
            return head.startswith(_ELF + bytes([_BITS_64])) and _GO_BUILD in _read_segments(file, head).get(
                _NOTES, b""
            )
    except _UNREADABLE:
        return False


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
            if not head.startswith(_ELF) or head[4] != _BITS_64:
                return f"{program} is not a 64-bit program"
            segments = _read_segments(file, head)
            file.seek(0)
            sanitizer = _SANITIZER.search(file.read(_NAMES_BYTES_MAX))
    except _UNREADABLE:
        # It can be run, but not read; the loader knows better.
        return None
    if _INTERPRETER not in segments:
        return f"{program} is statically linked, so LD_PRELOAD has no effect"
    loader = segments[_INTERPRETER].rstrip(b"\0").decode(errors="replace")
    if "ld-linux" not in loader:
        return f"{program} uses the loader {loader}, and the library needs glibc's"
    if sanitizer is not None:
        return f"{program} is built with a sanitizer ({sanitizer[1].decode()}), which must be loaded first"
    return None


def _find_interpreter(words: list[str]) -> Path | None:
    """The program that runs a script, by the words of its first line. If that is `env`, the program that `env` runs."""
    if words and Path(words[0]).name == "env":
        named = [word for word in words[1:] if not word.startswith("-") and "=" not in word]
        words = [found] if named and (found := shutil.which(named[0])) is not None else []
    return Path(words[0]) if words else None


def _read_segments(file: BinaryIO, head: bytes) -> dict[int, bytes]:
    """The loader that an ELF file names, and its notes. A static program has no loader."""
    order: Literal["little", "big"] = "little" if head[5] == 1 else "big"
    start = int.from_bytes(head[32:40], order)
    size, count = int.from_bytes(head[54:56], order), int.from_bytes(head[56:58], order)
    found: dict[int, bytes] = {}
    for index in range(count):
        file.seek(start + index * size)
        segment = file.read(size)
        kind = int.from_bytes(segment[:4], order)
        if kind in (_INTERPRETER, _NOTES):
            file.seek(int.from_bytes(segment[8:16], order))
            found[kind] = found.get(kind, b"") + file.read(int.from_bytes(segment[32:40], order))
    return found
