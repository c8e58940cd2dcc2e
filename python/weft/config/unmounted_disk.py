"""Refuses to begin in a directory whose disk is not mounted yet, and recognizes one that ends with its container.

After a restart, a server may start before its disk is mounted. The directory below the mount point is then empty, and
looks like a first start: a new secret and a new log would be made there, and hidden as soon as the disk arrives.
"""

import re
from pathlib import Path
from typing import Final

from weft.model.errors import Misconfigured

_TABLE: Final = Path("/etc/fstab")
_MOUNTED: Final = Path("/proc/self/mountinfo")
_ESCAPED: Final = re.compile(r"\\([0-7]{3})")


def check_disk(directory: Path, *, table: Path = _TABLE, mounted: Path = _MOUNTED) -> None:
    """Raise `Misconfigured` if a directory without files lies on a disk of fstab(5) that is not mounted."""
    try:
        if next(directory.iterdir(), None) is not None:
            return
    except OSError:
        pass  # It does not exist yet.
    here = directory.absolute().resolve()
    expected = {point for point in _paths(table, 1) if point != Path("/") and here.is_relative_to(point)}
    if missing := sorted(expected - set(_paths(mounted, 4))):
        raise Misconfigured(
            f"{directory} is empty, and the /etc/fstab entry for {missing[0]} is not mounted: mount it first, or set "
            "WEFT_DATA_DIR to a directory on another disk",
            variable="WEFT_DATA_DIR",
        )


def ends_with_container(directory: Path, *, mounted: Path = _MOUNTED) -> bool:
    """Whether a directory is in a container's own layer of files, and not in a volume."""
    here = directory.absolute().resolve()
    try:
        mounts = [line.split() for line in mounted.read_text(errors="surrogateescape").splitlines()]
    except OSError:
        return False
    # The last mount at the longest path has the directory. After " - " comes the kind of file system.
    found = [mount for mount in mounts if here.is_relative_to(_unescaped(mount[4]))]
    holding = max(found, key=lambda mount: len(mount[4]), default=None)
    return holding is not None and holding[4] == "/" and holding[holding.index("-") + 1] == "overlay"


def _unescaped(text: str) -> Path:
    return Path(_ESCAPED.sub(lambda found: chr(int(found[1], 8)), text))


def _paths(path: Path, column: int) -> list[Path]:
    """The absolute paths in a column of one of the kernel's tables."""
    try:
        lines = [line.split() for line in path.read_text(errors="surrogateescape").splitlines()]
    except OSError:
        return []
    texts = [line[column] for line in lines if len(line) > column and not line[0].startswith("#")]
    return [_unescaped(text) for text in texts if text.startswith("/")]
