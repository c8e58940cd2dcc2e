"""`weft guest qemu`: QEMU, unmodified, with a guest whose memory is the pool's."""

import os
import signal
import sys

import click

from weft.cli.guest.options import (
    connect_as,
    ended_by_signals,
    find_guest_paging_obstacle,
    local_bytes_of,
    local_option,
)
from weft.cli.options import coordinator_option, replicas_option
from weft.dataplane import find_guest_kernel_obstacle
from weft.frontends.guest.qemu_guest import QemuGuest
from weft.runtime.command_failed import CommandFailed


@click.command("qemu", context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED, metavar="-- [ARGUMENT]...")
@click.option("--name", help="The VM's name in the cluster; by default qemu-PID.")
@local_option
@replicas_option
@click.option("--again", is_flag=True, help="Resume the saved VM, or receive a live migration.")
@click.option("--copy-of", metavar="NAME", help="Start a clone of a saved VM whose region is sealed.")
@click.option("--node", help="This machine's name for `weft guest send --to`; by default its hostname.")
@coordinator_option
def qemu(
    arguments: tuple[str, ...],
    name: str | None,
    local: str | None,
    replicas: int,
    again: bool,
    copy_of: str | None,
    node: str | None,
    coordinator: str | None,
) -> None:
    """Run a QEMU VM whose memory can exceed this machine's.

    The arguments are passed to QEMU, and `-m` sets the VM's memory. Pages over the local limit are evicted to the
    lenders. Exits with QEMU's status.
    """
    if again and copy_of is not None:
        raise click.UsageError("--again resumes a guest and --copy-of clones one; choose one")
    if again and name is None:
        raise click.UsageError("--again needs the --name of the guest to resume")
    if (obstacle := find_guest_paging_obstacle()) is not None:
        raise CommandFailed(f"`weft guest` does not work here: {obstacle}")
    # A clone's pages are never write-protected.
    if copy_of is None and (obstacle := find_guest_kernel_obstacle()) is not None:
        raise CommandFailed(obstacle)
    name = name or f"qemu-{os.getpid()}"
    with connect_as(coordinator, name, node) as cluster:
        guest = QemuGuest(
            cluster, name, arguments, local_bytes_of(local), lambda text: click.echo(f"weft: {text}", err=True)
        )

        def end() -> None:
            if guest.qemu is None:
                raise SystemExit(1)
            guest.qemu.process.terminate()

        # Ctrl-C in the terminal reaches QEMU too.
        with ended_by_signals(lambda: None, signal.SIGINT), ended_by_signals(end, signal.SIGTERM, signal.SIGHUP):
            if copy_of is not None:
                sys.exit(_shell_status(guest.copy(copy_of)))
            sys.exit(_shell_status(guest.go_on() if again else guest.begin(replicas)))


def _shell_status(status: int) -> int:
    """What a shell returns for the status of a process."""
    return status if status >= 0 else 128 - status
