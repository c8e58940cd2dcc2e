"""What `weft guest serve` and `weft guest qemu` share: options, names, and what they need of this machine."""

import os
import re
import shutil
import signal
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

import click

from weft.cli.failure import failures_as_sentences
from weft.client.cluster import Cluster
from weft.client.cluster import connect as connect_to
from weft.client.regions.lenders_elsewhere import describe_lack
from weft.dataplane import find_guest_kernel_obstacle, measure_memory, report_machine
from weft.frontends.guest.memory import GUEST_LOCAL_BYTES_MIN
from weft.frontends.guest.qemu import PROGRAM as QEMU
from weft.frontends.guest.regions import holder_of
from weft.model.errors import BadArgument
from weft.model.sizes import parse_size
from weft.runtime.container import in_container, in_pod
from weft.runtime.paging_obstacles import DEVICE, advise_on_kernel_faults, find_userfaultfd_obstacle

local_option: Callable[[Callable[..., Any]], Callable[..., Any]] = click.option(
    "--local", metavar="SIZE", help="The VM's local memory limit; by default half of the free memory."
)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}")


def local_bytes_of(local: str | None) -> int:
    """The memory that a guest may use here."""
    if local is None:
        return max(GUEST_LOCAL_BYTES_MIN, measure_memory().available_bytes // 2)
    return parse_size(local)


@contextmanager
def connect_as(coordinator: str | None, name: str, node: str | None = None) -> Iterator[Cluster]:
    """A connection for the guest of this name. Others see the guest and its machine, by default with the host name."""
    with failures_as_sentences():
        if _NAME.fullmatch(name) is None:
            raise BadArgument(
                f"{name!r} is not a valid guest name: use up to 64 letters, digits, dots, dashes and underscores"
            )
        with connect_to(coordinator, holder=holder_of(node or socket.gethostname(), name)) as cluster:
            if (lack := describe_lack(cluster)) is not None:
                click.echo(f"weft: {lack}", err=True)
            yield cluster


@contextmanager
def ended_by_signals(end: Callable[[], None], *numbers: signal.Signals) -> Iterator[None]:
    """Call `end` when one of the signals arrives during the block."""

    def on_signal(_number: int, _frame: FrameType | None) -> None:
        end()

    before = {number: signal.signal(number, on_signal) for number in numbers}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def find_guest_paging_obstacle() -> str | None:
    """What keeps this process from handling a VM's page faults, which occur in kernel mode; None if nothing does."""
    report = report_machine()
    if report.get("kernel_faults"):
        return None
    if os.access(DEVICE, os.F_OK) and not os.access(DEVICE, os.R_OK | os.W_OK):
        remedy = (
            "start the container with `--user 0`"
            if in_container()
            else f"as root, run `setfacl -m u:$USER:rw {DEVICE}`"
        )
        return f"this user has no access to {DEVICE}; {remedy}"
    if in_container() and not in_pod() and not os.access(DEVICE, os.F_OK):
        user = "" if os.geteuid() == 0 else "--user 0 "
        return f"{DEVICE} is missing; start the container with `{user}--device {DEVICE}` (Linux 6.1 or newer)"
    return (
        find_userfaultfd_obstacle(report) or f"userfaultfd handles only user-mode faults; {advise_on_kernel_faults()}"
    )


def find_guest_obstacle() -> str | None:
    """The first thing that `weft guest` lacks, with its remedy; None if there is none."""
    if (obstacle := find_guest_paging_obstacle() or find_guest_kernel_obstacle()) is not None:
        return obstacle
    if shutil.which(QEMU) is None:
        return f"`{QEMU}` is not installed; install qemu-system-x86 or qemu-system-arm (Firecracker does not need it)"
    return None
