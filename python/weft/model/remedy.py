"""Advice for errors of the operating system, which is appended to error messages."""

import errno
from collections.abc import Mapping
from typing import Final

_REMEDIES: Final[Mapping[int | None, str]] = {
    errno.ENOSPC: "free some space on that disk",
    errno.EDQUOT: "raise this user's quota on that disk or free some space",
    errno.EROFS: "that disk is read-only (see the system log); make it writable, then restart this process",
    errno.EACCES: (
        "give this process's user write permission (pods: fsGroup), or set WEFT_DATA_DIR to another directory"
    ),
    errno.EPERM: "give this process's user write permission (pods: fsGroup), or set WEFT_DATA_DIR to another directory",
    errno.EMFILE: "this process has reached its limit on open files; raise it (`ulimit -n`), or close some",
    errno.ENFILE: (
        "this machine has reached its limit on open files; raise fs.file-max, or stop a process that has many"
    ),
    errno.EIO: "that disk is failing (see the system log); move the directory to another disk before it is lost",
}

_PASSING: Final = (errno.ENOSPC, errno.EDQUOT)
"""After these, a process that keeps running tries again."""
MTU_REMEDY: Final = (
    "An interface's MTU is larger than the path allows: lower it on both machines (`ip link set DEVICE mtu 1280`), "
    "or run `sysctl -w net.ipv4.tcp_mtu_probing=2` there."
)
"""For a network that passes small packets and drops large ones."""


def remedy(number: int | None) -> str:
    """The advice for a system error number, or an empty text if there is none."""
    return _REMEDIES.get(number, "")


def with_remedy(sentence: str, number: int | None, *, ends: bool = False) -> str:
    """Append the advice for a system error to a sentence. `ends` says that the process does not go on after it."""
    advice = remedy(number)
    if number in _PASSING:
        advice += ", then try again" if ends else ", and Weft resumes automatically"
    return f"{sentence}; {advice}" if advice else sentence


ALLOW_PAGE_FAULTS: Final = (
    "echo vm.unprivileged_userfaultfd=1 | sudo tee /etc/sysctl.d/60-weft.conf && "
    "sudo sysctl --load /etc/sysctl.d/60-weft.conf"
)
"""Lets every user of this machine serve page faults, also those of system calls, from now on and after a restart."""


def rename_remedy(lend_bytes: int | None) -> str:
    """For two processes with one node's name. A pager does not say what it lends, and a member lends nothing."""
    if lend_bytes is None:
        return "give each pager its own node_id"
    return "choose another name with --name NAME" + ("" if lend_bytes else ", or in `Cluster.join`")
