"""Checks which tasks this kernel and this user's access to userfaultfd allow."""

from collections.abc import Mapping

from weft.cli.doctor.finding import Finding, limited, missing, ok
from weft.runtime.container import in_container
from weft.runtime.paging_obstacles import DEVICE, advise_on_kernel_faults, find_userfaultfd_obstacle, pages_by_signals

_NEWER_KERNEL = "use Linux 5.10 or newer, with its updates"
_EVENTS = ("event_remap", "event_remove", "event_unmap")


def check_userfaultfd(report: Mapping[str, str | int | bool]) -> list[Finding]:
    """Check what this process can do with remote memory."""
    obstacle = find_userfaultfd_obstacle(report)
    if obstacle is None:
        return [_check_privilege(report), _check_attaching(report), _check_eviction(report)]
    found, _, remedy = obstacle.partition("; ")
    if pages_by_signals(report):
        meaning = (
            "page faults are slower, and a system call such as read(2) into a non-resident page fails with EFAULT or "
            "returns a short count"
        )
        return [
            missing("userfaultfd", found, meaning=meaning, remedy=remedy),
            ok("attach regions", "works here, with mprotect and a signal handler instead of userfaultfd", needed=True),
        ]
    meaning = "this machine cannot attach regions or start a pager"
    if cause := report.get("signal_paging_error"):
        meaning += f", because paging with signals is unavailable too: {cause}"
    return [missing("userfaultfd", found, meaning=meaning, remedy=remedy, needed=True)]


def _check_privilege(report: Mapping[str, str | int | bool]) -> Finding:
    if report.get("kernel_faults"):
        return ok("userfaultfd", "available for user-mode and kernel-mode faults", needed=True)
    device = "" if in_container() else f"; or make {DEVICE} (Linux 6.1) readable and writable by this user"
    return limited(
        "userfaultfd",
        "available for user-mode faults only",
        meaning=(
            "a system call such as read(2) into a non-resident page fails with EFAULT or returns a short count; direct "
            "access works"
        ),
        remedy=f"prefetch such ranges first, or {advise_on_kernel_faults()}{device}",
    )


def _check_attaching(report: Mapping[str, str | int | bool]) -> Finding:
    name = "attach regions"
    if lacking := [event for event in _EVENTS if not report.get(event)]:
        found = f"this kernel's userfaultfd lacks {', '.join(lacking)}"
        return missing(name, found, meaning="lending still works", remedy=_NEWER_KERNEL, needed=True)
    if report.get("moves_pages"):
        return ok(name, "works here", needed=True)
    return ok(name, "works here; a flush compares all resident pages by checksum", needed=True)


def _check_eviction(report: Mapping[str, str | int | bool]) -> Finding:
    name = "evict written pages"
    if cause := report.get("eviction_error"):
        meaning = "writable attachments stay resident, and `weft run` cannot page"
        return missing(name, str(cause), meaning=meaning, remedy=_NEWER_KERNEL)
    if report.get("moves_pages"):
        return ok(name, "works here, by moving them")
    if report.get("protects_pinned_pages"):
        return ok(name, "works here, by copying them")
    return ok(name, "works here, by copying them, unless the program registers short-lived io_uring buffers")
