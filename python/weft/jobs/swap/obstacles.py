"""Finds what keeps `weft run --swap` from working on this machine."""

import os
import shutil
from pathlib import Path
from typing import Final

from weft.jobs.swap.control_group import (
    find_escaped_limit,
    find_swap_limit,
    groups_left,
    new_group,
)
from weft.jobs.swap.zswap import is_zswap_enabled
from weft.model.errors import NotSupported
from weft.model.escaping import quote_word
from weft.runtime.container import in_container
from weft.runtime.privileges import may_administer, may_setuid_programs_administer

_DEVICES: Final = (("/dev/fuse", "fuse"), ("/dev/loop-control", "loop"))
"""Each with the kernel module that makes it."""


def find_swap_obstacle() -> str | None:
    """The first thing that `weft run --swap` lacks, with its remedy; None if there is none."""
    if os.geteuid() != 0 and in_container() and not may_setuid_programs_administer():
        return "this container has no permission to add swap areas; start it with `--user 0 --privileged`"
    if os.geteuid() != 0:
        command = quote_word(shutil.which("weft") or "weft")
        return f"swapping to other machines requires root; run `sudo {command} run --swap …`"
    if not may_administer():
        return (
            "this container has no permission to add swap areas; start it with `--privileged`, or run `weft run` on "
            "the host"
        )
    for device, module in _DEVICES:
        if not os.access(device, os.R_OK | os.W_OK):
            return f"{device} is missing; run `modprobe {module}`, and in a container pass the device through"
    if not Path("/proc/swaps").exists():
        return "this kernel has no swap support; use one with CONFIG_SWAP"
    if shutil.which("mkswap") is None:
        return "`mkswap` is not installed; install the util-linux package"
    try:
        parent = new_group("weft").folder.parent
    except NotSupported as error:
        return str(error)
    if not os.access(parent, os.W_OK) or _is_read_only(parent):
        return f"cannot create a cgroup in {parent}; containers need `--privileged`"
    swappiness = Path("/proc/sys/vm/swappiness").read_text()
    return find_escaped_limit(groups_left()) or find_swap_limit(parent, swappiness, has_zswap=is_zswap_enabled())


def _is_read_only(folder: Path) -> bool:
    return bool(os.statvfs(folder).f_flag & os.ST_RDONLY)
