"""Checks userfaultfd, the kernel feature on which remote memory depends."""

from collections.abc import Mapping

from weft.cli.doctor.finding import Finding, limited, missing, ok
from weft.model.remedy import ALLOW_PAGE_FAULTS

_NEWER_KERNEL = "use Linux 6.8 or newer"

# Feature, whether attaching needs it, the first kernel with it, and the consequence of its absence.
_FEATURES = (
    (
        "event_remap",
        True,
        "4.11",
        "moving a mapping with mremap would silently read zeros, so regions cannot be attached",
    ),
    ("event_remove", True, "4.11", "discarding a mapping's pages would go unnoticed, so regions cannot be attached"),
    ("event_unmap", True, "4.11", "unmapping a mapping would go unnoticed, so regions cannot be attached"),
    ("poison", True, "6.6", "a lost page would be indistinguishable from zeros, so regions cannot be attached"),
    ("write_protect", True, "5.7", "dirty pages would look clean, so regions cannot be attached for writing"),
    (
        "write_protect_async",
        True,
        "6.7",
        "every first write to a page would block a thread, so regions cannot be attached for writing",
    ),
    ("move", False, "6.8", "regions attached for writing stay fully resident"),
)


def check_userfaultfd(report: Mapping[str, str | int | bool]) -> list[Finding]:
    """Check which userfaultfd features this process can use."""
    if not report.get("userfaultfd"):
        return [
            missing(
                "userfaultfd",
                str(report.get("userfaultfd_error") or "unknown reason"),
                meaning="this machine cannot attach regions or start a pager; lending still works",
                remedy=(
                    f"{ALLOW_PAGE_FAULTS}; or make /dev/userfaultfd readable and writable by this user, or run with "
                    "CAP_SYS_PTRACE; in a container also allow the userfaultfd system call"
                ),
                needed=True,
            )
        ]
    return [_check_privilege(report), *(_check_feature(report, *feature) for feature in _FEATURES), _check_scan(report)]


def _check_privilege(report: Mapping[str, str | int | bool]) -> Finding:
    if report.get("kernel_faults"):
        return ok("userfaultfd", "available for user-mode and kernel-mode faults", needed=True)
    return limited(
        "userfaultfd",
        "available for user-mode faults only",
        meaning="a system call such as read(2) into a non-resident page fails with EFAULT; direct access works",
        remedy=(
            f"prefetch such ranges first; or {ALLOW_PAGE_FAULTS}; or make /dev/userfaultfd readable and writable by "
            "this user"
        ),
    )


def _check_feature(
    report: Mapping[str, str | int | bool], feature: str, needed: bool, since: str, without: str
) -> Finding:
    name = f"userfaultfd {feature}"
    if report.get(feature):
        return ok(name, "available", needed=needed)
    return missing(
        name, f"not in this kernel (requires Linux {since})", meaning=without, remedy=_NEWER_KERNEL, needed=needed
    )


def _check_scan(report: Mapping[str, str | int | bool]) -> Finding:
    if report.get("pagemap_scan"):
        return ok("pagemap scan", "available", needed=True)
    return missing(
        "pagemap scan",
        "not in this kernel (requires Linux 6.7)",
        meaning="dirty pages cannot be listed, so regions cannot be attached for writing",
        remedy=_NEWER_KERNEL,
        needed=True,
    )
