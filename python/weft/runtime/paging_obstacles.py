"""Why this process cannot handle page faults, with the remedy that works where it runs.

An obstacle has the form "cause; remedy". A seccomp filter acts before the kernel's own checks, so under one, neither
root, `CAP_SYS_PTRACE` nor the sysctl helps.
"""

import errno
import mmap
import os
import re
from collections.abc import Mapping
from typing import Final

from weft.model.constants import PAGE_BYTES
from weft.model.remedy import ALLOW_PAGE_FAULTS
from weft.runtime.container import in_container, in_pod
from weft.runtime.privileges import has_seccomp_filter

Report = Mapping[str, str | int | bool]
"""The result of `report_machine`."""

DEVICE: Final = "/dev/userfaultfd"
_DEVICE_SINCE: Final = (6, 1)
_UNCONFINED: Final = "`--security-opt seccomp=unconfined`"


def find_userfaultfd_obstacle(report: Report) -> str | None:
    """What keeps this process from using userfaultfd; None if nothing does."""
    if report.get("userfaultfd"):
        return None
    if has_seccomp_filter():
        if in_container():
            return _container_obstacle()
        return "a seccomp filter blocks userfaultfd; allow that system call (systemd: `SystemCallFilter=userfaultfd`)"
    if os.strerror(errno.ENOSYS) in str(report.get("userfaultfd_error")):
        return "this kernel or sandbox has no userfaultfd; use a Linux kernel that is built with CONFIG_USERFAULTFD"
    return f"this user has no permission to handle page faults; {advise_on_kernel_faults()}"


def advise_on_kernel_faults() -> str:
    """How a process that no seccomp filter restricts gets to handle all page faults, also those of system calls."""
    if not in_container():
        return f"ask an administrator to run `{ALLOW_PAGE_FAULTS}`"
    if in_pod():
        return f"run the container as root with the SYS_PTRACE capability, or run on its node: `{ALLOW_PAGE_FAULTS}`"
    user = "" if os.geteuid() == 0 else "--user 0 "
    return f"start the container with `{user}--cap-add SYS_PTRACE`, or run on its host: `{ALLOW_PAGE_FAULTS}`"


def pages_by_signals(report: Report) -> bool:
    """Whether regions are mapped with `mprotect` and a signal handler instead of userfaultfd."""
    return not report.get("userfaultfd") and report.get("signal_paging_error") == ""


def find_mapping_obstacle(report: Report) -> str | None:
    """What keeps this process from mapping regions in any way; None if nothing does."""
    if mmap.PAGESIZE != PAGE_BYTES:
        return f"this kernel has {mmap.PAGESIZE >> 10} KiB pages; boot one with 4 KiB pages"
    return None if pages_by_signals(report) else find_userfaultfd_obstacle(report)


def _container_obstacle() -> str:
    if in_pod():
        return "this pod blocks userfaultfd; set `securityContext.seccompProfile.type: Unconfined`"
    if os.access(DEVICE, os.F_OK):
        # Root gets here in a rootless container.
        return (
            f"this user cannot open {DEVICE}; start the container with {_UNCONFINED}, or give a group access to the "
            "device on the host and pass it with `--group-add`"
        )
    release = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
    if release < _DEVICE_SINCE:
        flags = _UNCONFINED
    elif os.geteuid() == 0:
        flags = f"`--device {DEVICE}`"
    else:
        flags = f"{_UNCONFINED}, or with `--user 0 --device {DEVICE}`"
    return f"the seccomp profile blocks userfaultfd; start the container with {flags}"
