"""Swap areas for the time of a benchmark: a file, and compressed memory (zram, zswap). All need root."""

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from harness.interrupts import uninterrupted
from harness.unavailable import Unavailable
from weft.jobs.swap.obstacles import find_swap_obstacle

_ZRAM = Path("/sys/class/zram-control")
_ZSWAP = Path("/sys/module/zswap/parameters")
_COMMAND_S = 30


@contextmanager
def file_area(path: Path, size_bytes: int) -> Iterator[Path]:
    """Makes a file that can be swapped to, and removes it at the end."""
    try:
        with uninterrupted():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch(mode=0o600, exist_ok=False)
            with path.open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, size_bytes)
            _command("mkswap", path)
        yield path
    finally:
        with uninterrupted():
            path.unlink(missing_ok=True)


@contextmanager
def zram_area(size_bytes: int) -> Iterator[Path]:
    """Makes a zram device, and removes it at the end."""
    number = None
    try:
        with uninterrupted():
            number = _add_zram()
        Path(f"/sys/block/zram{number}/disksize").write_text(str(size_bytes))
        _command("mkswap", Path(f"/dev/zram{number}"))
        yield Path(f"/dev/zram{number}")
    finally:
        if number is not None:
            with uninterrupted():
                (_ZRAM / "hot_remove").write_text(number)


@contextmanager
def swapped_to(area: Path) -> Iterator[None]:
    """Lets the kernel swap to the area, before any other."""
    is_on = False
    try:
        with uninterrupted():
            _command("swapon", "--priority", "32767", area)
            is_on = True
        yield
    finally:
        if is_on:
            with uninterrupted():
                _command("swapoff", area)


@contextmanager
def zswap(group: Path, pool_bytes: int) -> Iterator[None]:
    """Gives a cgroup a zswap pool of about this size, or none. The machine's settings are restored at the end."""
    if not _ZSWAP.exists():
        if pool_bytes:
            raise Unavailable("this kernel has no zswap")
        yield
        return
    wanted = {"enabled": "Y" if pool_bytes else "N"}
    if (group / "memory.zswap.max").exists():
        (group / "memory.zswap.max").write_text(str(pool_bytes))
    elif pool_bytes:
        wanted["max_pool_percent"] = str(max(1, round(100 * pool_bytes / meminfo_bytes("MemTotal"))))
    before = {name: value for name in wanted if (value := (_ZSWAP / name).read_text().strip()) != wanted[name]}
    if before and not os.access(_ZSWAP / "enabled", os.W_OK):
        raise Unavailable("zswap's settings cannot be changed here")
    try:
        for name in before:
            (_ZSWAP / name).write_text(wanted[name])
        yield
    finally:
        with uninterrupted():
            for name, value in before.items():
                (_ZSWAP / name).write_text(value)


def require_weft_swap() -> None:
    """Raises Unavailable if `weft run --swap` cannot work here."""
    if (obstacle := find_swap_obstacle()) is not None:
        raise Unavailable(obstacle)


def zram_used_bytes(area: Path) -> int:
    """The memory that a zram device takes: `mem_used_total` of its `mm_stat`."""
    return int(Path("/sys/block", area.name, "mm_stat").read_text().split()[2])


def zswap_pool_bytes() -> int:
    """The memory that zswap takes on this machine."""
    return meminfo_bytes("Zswap")


def meminfo_bytes(name: str) -> int:
    """A field of `/proc/meminfo`."""
    return int(Path("/proc/meminfo").read_text().partition(f"{name}:")[2].split()[0]) << 10


def _add_zram() -> str:
    try:
        return (_ZRAM / "hot_add").read_text().strip()
    except FileNotFoundError as error:
        raise Unavailable("this kernel has no zram; `modprobe zram` may load it") from error
    except OSError as error:
        raise Unavailable(f"no zram device can be made: {error.strerror}") from error


def _command(*command: str | Path) -> None:
    try:
        # Ctrl-C in a terminal goes to every process of its session, and must not end `swapoff`.
        subprocess.run(command, check=True, capture_output=True, text=True, timeout=_COMMAND_S, start_new_session=True)
    except FileNotFoundError as error:
        raise Unavailable(f"{command[0]} is not installed") from error
    except subprocess.CalledProcessError as error:
        raise Unavailable(error.stderr.strip()) from error
