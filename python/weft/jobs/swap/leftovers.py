"""Removes what was set up for a program, also when the process that should do it was killed.

Each program has a folder below `/run` that describes what was set up. The process that keeps the program's memory holds
a lock on the description, which ends with it.
"""

import contextlib
import fcntl
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from weft.jobs.swap import swap_area
from weft.jobs.swap.control_group import ControlGroup
from weft.jobs.swap.helper_processes import SWAP_FILE, Setting
from weft.model.errors import WeftError
from weft.runtime.files import try_lock

FOLDER: Final = Path("/run/weft/programs")
_ALONE: Final = FOLDER.with_suffix(".lock")
_DESCRIPTION: Final = "setting.json"
_COMMAND_S: Final = 10.0


@contextlib.contextmanager
def alone() -> Iterator[bool]:
    """Keep out other programs during the block; yields False if one is at work.

    The kernel shares out all swap areas of a machine: with two programs, each would lose pages with the other's
    lenders, and neither area could end while the other program is at its limit.
    """
    _ALONE.parent.mkdir(parents=True, exist_ok=True)
    with _ALONE.open("w") as lock:
        yield try_lock(lock.fileno())


@contextlib.contextmanager
def described(setting: Setting) -> Iterator[None]:
    """Describe what is set up during the block. After it, remove everything."""
    setting.mount_folder.mkdir(parents=True, mode=0o700)
    unfinished = Path(setting.folder) / f"{_DESCRIPTION}.new"
    with unfinished.open("w") as description:
        fcntl.flock(description, fcntl.LOCK_EX)
        description.write(setting.describe())
        description.flush()
        # Others see it only when it is complete and locked.
        unfinished.rename(unfinished.with_suffix(""))
        try:
            yield
        finally:
            remove(setting)


def remove_leftovers() -> None:
    """Remove what killed processes left behind."""
    for path in FOLDER.glob(f"*/{_DESCRIPTION}"):
        with contextlib.suppress(OSError, msgspec.DecodeError), path.open("r+") as description:
            # Raises BlockingIOError if a process keeps it.
            fcntl.flock(description, fcntl.LOCK_EX | fcntl.LOCK_NB)
            setting = Setting.parse(description.read())
            remove(setting)
            delete_region(setting)


def remove(setting: Setting) -> None:
    """Kill the program if it still runs, and remove everything that was set up for it on this machine.

    The order matters: the kernel needs the file until the swap area has ended.
    """
    ControlGroup(Path(setting.group)).end()
    for device in swap_area.devices_on(setting.mount_folder / SWAP_FILE):
        swap_area.end(device)
    # Fails if the file server has ended in order, which is as good.
    command = ["umount", "--lazy", str(setting.mount_folder)]
    subprocess.run(command, check=False, capture_output=True, timeout=_COMMAND_S)  # noqa: S603 - no shell
    (Path(setting.folder) / _DESCRIPTION).unlink(missing_ok=True)
    for folder in (setting.mount_folder, Path(setting.folder)):
        with contextlib.suppress(OSError):
            folder.rmdir()


def delete_region(setting: Setting) -> None:
    """Free the lenders' memory. If this fails, the coordinator does it when the region's lease ends."""
    # Takes half a second, and is seldom needed.
    from weft.client.cluster import connect

    with contextlib.suppress(WeftError), connect(setting.coordinator, timeout=2.0) as cluster:
        cluster.ask(cluster.coordinator.delete_region(setting.region, force=True))
