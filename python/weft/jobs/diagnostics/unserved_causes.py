"""Finds out from /proc why the preload library does not serve a running process."""

import os
import re
import struct
from collections import Counter
from pathlib import Path
from typing import Final

from weft.jobs.unservable_programs import LIBRARY, find_obstacle_in_file

SMALL_PROCESSES: Final = "thread stacks, the data of libraries, and processes below 8 MiB stay local"
_ALLOCATORS: Final = re.compile(r"/lib(jemalloc|tcmalloc|mimalloc)")
_MAPPING: Final = re.compile(
    r"^[0-9a-f]+-[0-9a-f]+ (?P<rights>\S+) \S+ \S+ \S+ *(?P<name>.*)\n(?:.*\n)*?Anonymous: +(?P<kib>\d+)", re.MULTILINE
)
_LOCKED: Final = re.compile(r"^Locked: +(\d+)", re.MULTILINE)
_AT_SECURE: Final = 23
"""getauxval(3): set if the loader ignores LD_PRELOAD."""
_OPEN_FILES_MIN: Final = 32
"""With fewer, the library may be unable to open its descriptors."""


def find_cause(process: Path, *, is_connected: bool) -> str | None:
    """Why most of the memory of the process with this folder in /proc is not served; None if it has exited."""
    try:
        maps = (process / "smaps").read_text(errors="replace", newline="\n")
        if not maps:
            return None
        if (obstacle := find_obstacle_in_file((process / "exe").resolve())) is not None:
            return obstacle
        if LIBRARY.name not in maps:
            return _why_not_loaded(process)
        return (None if is_connected else _why_not_connected(process)) or _describe_memory(maps)
    except PermissionError:
        return "`weft run` may not inspect it (it has other privileges, or is not dumpable), so the cause is unknown"
    except OSError:
        return None


def _why_not_loaded(process: Path) -> str:
    variables = (process / "environ").read_bytes().split(b"\0")
    if not any(one.startswith(b"LD_PRELOAD=") and LIBRARY.name.encode() in one for one in variables):
        return (
            "its LD_PRELOAD lacks Weft's library: it runs under a sanitizer, Valgrind or WEFT_RUN=off, its sandbox "
            f"hides {LIBRARY}, or a static or Go program has replaced its environment"
        )
    if dict(struct.iter_unpack("LL", (process / "auxv").read_bytes())).get(_AT_SECURE):
        return "its loader ignored LD_PRELOAD, because it was started setuid, setgid or with file capabilities"
    if not (process / "root" / LIBRARY.relative_to("/")).exists():
        return f"its loader could not load {LIBRARY}, which does not exist in its container or chroot"
    return f"its loader has not loaded {LIBRARY}; check that its user can read that file"


def _why_not_connected(process: Path) -> str | None:
    is_isolated = (process / "ns/net").readlink() != Path("/proc/self/ns/net").readlink()
    if is_isolated and not any((process / "root/var/tmp").glob(f"weft-run-{os.getpid()}-*")):
        return "it is in another network namespace, and without the job's /var/tmp it cannot reach `weft run`"
    limit = re.search(r"^Max open files +(\d+)", (process / "limits").read_text(), re.MULTILINE)
    if limit is not None and int(limit[1]) < _OPEN_FILES_MIN:
        return f"it may open only {limit[1]} files (RLIMIT_NOFILE)"
    return None


def _describe_memory(maps: str) -> str:
    """Name the kind of mapping that has the most memory."""
    sizes = Counter[str]()
    for mapping in _MAPPING.finditer(maps):
        name = mapping["name"]
        kind = name if name == "[stack]" else "file" if name.startswith("/") else "anonymous"
        sizes["code" if kind == "anonymous" and "x" in mapping["rights"] else kind] += int(mapping["kib"])
    allocator = (
        "its allocator" if (found := _ALLOCATORS.search(maps)) is None else f"its allocator, probably {found[1]},"
    )
    if 2 * sum(map(int, _LOCKED.findall(maps))) > sizes.total():
        return "it has locked that memory (mlock)"
    return {
        "[stack]": "that memory is its stack, which the library does not page",
        "file": "that memory is a private file mapping, which the library does not page",
        "code": "that memory is executable, and is read-only or comes from raw system calls",
        "anonymous": f"the cause is unknown; it may be thread stacks, or {allocator} may make raw mmap system calls",
    }[max(sizes, key=sizes.__getitem__, default="anonymous")]
