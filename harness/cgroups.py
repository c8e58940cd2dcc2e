"""A cgroup that limits one process's memory, so that the kernel swaps out the excess, and throttles its disk."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from harness.interrupts import uninterrupted
from harness.meanwhile import meanwhile
from harness.unavailable import Unavailable
from weft.jobs.swap.control_group import ControlGroup, new_group
from weft.model.errors import NotSupported

_LOOK_S = 0.02
_STEP_BYTES = 256 << 10
_BLKIO = Path("/sys/fs/cgroup/blkio")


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
    limit_file(folder).write_text(str(limit_bytes))
    (folder / "cgroup.procs").write_text(str(os.getpid()))


def limit_file(folder: Path) -> Path:
    """The file with the group's hard limit, in either version."""
    return next(path for name in ("memory.max", "memory.limit_in_bytes") if (path := folder / name).exists())


@contextmanager
def charged_for(folder: Path, local_bytes: int, pool_bytes: Callable[[], int]) -> Iterator[None]:
    """Keeps the group's limit at `local_bytes` less a compressed pool that the kernel does not charge to it."""

    def follow(ended: threading.Event) -> None:
        taken_bytes = 0
        while not ended.wait(_LOOK_S):
            if abs((now_bytes := pool_bytes()) - taken_bytes) >= _STEP_BYTES:
                # Version 1 refuses a limit while more is in use.
                with suppress(OSError):
                    limit_file(folder).write_text(str(max(0, local_bytes - now_bytes)))
                    taken_bytes = now_bytes

    limit_file(folder).write_text(str(local_bytes))
    with meanwhile(follow):
        yield


def is_disk_limit_possible() -> bool:
    """Whether cgroup v1 can throttle a disk here."""
    return (_BLKIO / "blkio.throttle.read_bps_device").exists()


@contextmanager
def throttled_disk(folder: Path, path: Path, bytes_per_s: int, iops: int | None = None) -> Iterator[Path]:
    """Limits reads and writes on the disk of `path`. Yields the group to enter: `folder` itself in version 2."""
    device = path.stat().st_dev
    block = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").resolve()
    if not block.exists():
        raise Unavailable(f"{path} is not on a single block device")
    disk = ((block.parent if (block / "partition").exists() else block) / "dev").read_text().strip()
    limits = {"bps": bytes_per_s} | ({} if iops is None else {"iops": iops})
    if (folder / "io.max").exists():
        (folder / "io.max").write_text(
            " ".join([disk, *(f"{way}{unit}={limits[unit]}" for way in "rw" for unit in limits)])
        )
        yield folder
        return
    if not is_disk_limit_possible():
        raise Unavailable("no cgroup here can throttle a disk")
    group = _BLKIO / folder.name
    group.mkdir()
    try:
        for unit, limit in limits.items():
            for way in ("read", "write"):
                (group / f"blkio.throttle.{way}_{unit}_device").write_text(f"{disk} {limit}")
        yield group
    finally:
        with uninterrupted():
            ControlGroup(group).end()
