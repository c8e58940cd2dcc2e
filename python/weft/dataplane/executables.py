"""What the ELF file of a program says about it. The library of `weft run` reads the steps of a job in the same way."""

import mmap
from pathlib import Path

from weft import _native


def find_preload_obstacle(program: Path) -> str | None:
    """Why an ELF program cannot load the library of `weft run`; None if it can, or if its file cannot be read."""
    try:
        with _mapped(program) as content:
            obstacle = _native.find_preload_obstacle(content)
    except OSError, ValueError:
        return None
    return None if obstacle is None else f"{program} {obstacle}"


def is_go_program(program: Path) -> bool:
    """Whether the Go toolchain has built this executable."""
    try:
        with _mapped(program) as content:
            return _native.is_go_executable(content)
    except OSError, ValueError:
        return False


def _mapped(path: Path) -> mmap.mmap:
    """Raises ValueError for an empty file."""
    with path.open("rb") as file:
        return mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
