"""Keeps using a machine's objects after its hostname has changed, as happens when a container is replaced.

A node without a configured name uses its hostname, and stores objects in a folder of that name. After a change of the
hostname, that folder does not exist, and the objects are still in the old one.
"""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

from weft.runtime.files import try_lock
from weft.runtime.presence import holder_elsewhere


def adopt(folder: Path, remark: Callable[[str], None]) -> None:
    """Rename the only unused folder beside `folder` to it, if `folder` does not exist yet."""
    if folder.exists() or not folder.parent.is_dir():
        return
    others = sorted(path for path in folder.parent.iterdir() if (path / "objects").is_dir())
    unused = [path for path in others if _is_unused(path)]
    if len(unused) == 1:
        unused[0].rename(folder)
        remark(f"using the objects of {unused[0].name}, this machine's previous name, under the name {folder.name}")
    elif unused:
        names = ", ".join(path.name for path in unused)
        remark(f"{folder.parent} has objects of other nodes: {names}; to use them, start a node with --name for each")


def _is_unused(path: Path) -> bool:
    """Whether no process holds the folder's lock (see `weft.agent.objects.store`)."""
    with contextlib.suppress(OSError):
        descriptor = os.open(path / "lock", os.O_RDONLY | os.O_CLOEXEC)
        try:
            return try_lock(descriptor) and holder_elsewhere(path / "lock") is None
        finally:
            os.close(descriptor)
    return False
