"""Refuses to begin in a directory whose disk is not mounted yet, and recognizes one that ends with its container.

After a restart, a server may start before its disk is mounted. The directory below the mount point is then empty, and
looks like a first start: a new secret and a new log would be made there, and hidden as soon as the disk arrives.
"""

from pathlib import Path
from typing import Final

from weft.model.errors import Misconfigured
from weft.runtime.mountinfo import parse_mountinfo, parse_table

_TABLE: Final = Path("/etc/fstab")
_MOUNTED: Final = Path("/proc/self/mountinfo")


def check_disk(directory: Path, *, table: Path = _TABLE, mounted: Path = _MOUNTED) -> None:
    """Raise `Misconfigured` if a directory without files lies on a disk of fstab(5) that is not mounted."""
    try:
        if next(directory.iterdir(), None) is not None:
            return
    except OSError:
        pass  # It does not exist yet.
    here = directory.absolute().resolve()
    points = (Path(fields[1]) for fields in parse_table(_content(table)) if len(fields) > 1)
    expected = {point for point in points if point.is_absolute() and point != Path("/") and here.is_relative_to(point)}
    if missing := sorted(expected - {Path(mount.point) for mount in parse_mountinfo(_content(mounted))}):
        raise Misconfigured(
            f"{directory} is empty, and the /etc/fstab entry for {missing[0]} is not mounted: mount it first, or set "
            "WEFT_DATA_DIR to a directory on another disk",
            variable="WEFT_DATA_DIR",
        )


def ends_with_container(directory: Path, *, mounted: Path = _MOUNTED) -> bool:
    """Whether a directory is in a container's own layer of files, and not in a volume."""
    here = directory.absolute().resolve()
    # The last mount at the longest path has the directory.
    found = [mount for mount in parse_mountinfo(_content(mounted)) if here.is_relative_to(mount.point)]
    holding = max(reversed(found), key=lambda mount: len(mount.point), default=None)
    return holding is not None and holding.point == "/" and holding.kind == "overlay"


def _content(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
