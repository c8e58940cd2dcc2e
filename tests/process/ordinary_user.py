"""Runs a command as a user without any privilege, in namespaces that leave this machine as it is."""

import os
import shlex
import stat
import sys
from collections.abc import Sequence
from pathlib import Path

import weft

USER = 65534
HOME = "/mnt/home"
"""Exists only for the command, and belongs to its user."""
_DEVICE = Path("/dev/userfaultfd")


def as_ordinary_user(
    *, may_serve_faults: bool, python: Path | None = None, first: Sequence[str] = (), has_own_network: bool = True
) -> list[str]:
    """The words before such a command. By default it has a loopback of its own, on which nothing listens. Needs root.

    With `may_serve_faults` the user may open /dev/userfaultfd, as after the `setfacl` of the recipe. `python` is an
    interpreter other than this one that the user must be able to run. Root runs the commands in `first` before.
    """
    steps = ["ip link set lo up", "mount -t tmpfs -o mode=755 scratch /mnt", f"install -d -o {USER} {HOME}"]
    steps += [
        *first,
        *own_device(USER if may_serve_faults else 0),
        *reveal(
            [
                Path(sys.base_prefix) if python is None else python.resolve().parents[1],
                Path(sys.prefix),
                Path(weft.__file__).parents[2],
            ]
        ),
        f"cd {HOME}",
        f'exec setpriv --reuid {USER} --regid {USER} --clear-groups env HOME={HOME} "$@"',
    ]
    return ["unshare", "--mount", *(["--net"] if has_own_network else []), "sh", "-ec", "\n".join(steps), "sh"]


def own_device(user: int) -> list[str]:
    """Commands that replace /dev/userfaultfd by one that only this user may open."""
    if not _DEVICE.exists():
        return []
    number = _DEVICE.stat().st_rdev
    return [
        f"mknod -m 600 /mnt/device c {os.major(number)} {os.minor(number)}",
        f"chown {user} /mnt/device",
        f"mount --bind /mnt/device {_DEVICE}",
    ]


def reveal(folders: list[Path]) -> list[str]:
    """Commands that replace closed parents of these folders, such as root's home, by open ones with nothing else."""
    closed = {parent for folder in folders for parent in folder.parents if not parent.stat().st_mode & stat.S_IXOTH}
    hidden = [shlex.quote(str(folder)) for folder in folders if closed & set(folder.parents)]
    return [
        *(f"mkdir /mnt/{index} && mount --rbind {folder} /mnt/{index}" for index, folder in enumerate(hidden)),
        *(f"mkdir -p {name} && mount -t tmpfs -o mode=755 open {name}" for name in sorted(map(_quoted, closed))),
        *(f"mkdir -p {folder} && mount --rbind /mnt/{index} {folder}" for index, folder in enumerate(hidden)),
    ]


def _quoted(path: Path) -> str:
    return shlex.quote(str(path))
