"""Checks what `weft run`, `weft mount` and `weft guest` need."""

from pathlib import Path
from typing import Final

from weft.cli.doctor.finding import Finding, missing, ok
from weft.cli.guest.options import find_guest_obstacle
from weft.cli.mount import WITHOUT_MOUNT
from weft.frontends.mount.obstacles import find_mount_obstacle
from weft.jobs.swap.obstacles import find_swap_obstacle
from weft.jobs.unservable_programs import find_obstacle, needs_gate

_PROGRAM: Final = Path("/bin/sh")
"""Any program; nearly all are like it."""


def check_programs() -> list[Finding]:
    """Check whether programs that know nothing of Weft can use it here."""
    works = "works here, with fork" + (", except for programs that use a GPU, RDMA or io_uring" if needs_gate() else "")
    return [
        _finding("weft run", find_obstacle(_PROGRAM), "unmodified programs cannot use remote memory", works),
        _finding(
            "weft run --swap",
            find_swap_obstacle(),
            "static programs cannot use remote memory",
        ),
        _finding("weft mount", find_mount_obstacle(), f"nothing can be mounted, but {WITHOUT_MOUNT}"),
    ]


def check_guests() -> Finding:
    """Check whether virtual machines can have the pool's memory here."""
    return _finding("weft guest", find_guest_obstacle(), "VMs on this machine cannot use remote memory")


def _finding(command: str, obstacle: str | None, meaning: str, works: str = "works here") -> Finding:
    if obstacle is None:
        return ok(command, works)
    found, _, remedy = obstacle.partition("; ")
    return missing(command, found, meaning=meaning, remedy=remedy)
