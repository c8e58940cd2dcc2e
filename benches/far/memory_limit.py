"""A control group that limits the memory of one process, so that the kernel swaps out what is beyond."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from benches.far.swap import uninterrupted
from benches.far.unavailable import Unavailable
from weft.cli.run.control_group import ControlGroup, new_group
from weft.model.errors import NotSupported


@contextmanager
def control_group() -> Iterator[Path]:
    """Makes a group for one process, and removes it with the process."""
    try:
        folder = new_group(f"weft-bench-{os.getpid()}").folder
    except NotSupported as why:
        raise Unavailable(str(why)) from why
    try:
        folder.mkdir()
    except OSError as error:
        raise Unavailable(f"no control group can be made at {folder}: {error.strerror}") from error
    try:
        yield folder
    finally:
        with uninterrupted():
            ControlGroup(folder).end()


def confine(folder: Path, limit_bytes: int) -> None:
    """Moves this process into the group. Only memory that it touches from now on counts."""
    for name in ("memory.max", "memory.limit_in_bytes"):
        if (folder / name).exists():
            (folder / name).write_text(str(limit_bytes))
    (folder / "cgroup.procs").write_text(str(os.getpid()))
