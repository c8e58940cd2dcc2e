"""`weft guest`: virtual machines whose memory is the pool's.

The commands for guests that run already are here: `list`, `send`, `save` and `reclaim`.
"""

import click

from weft.cli.connection import with_cluster
from weft.cli.failure import failures_as_sentences
from weft.cli.lazy_group import LazyGroup
from weft.cli.options import json_option
from weft.cli.output import console, new_table, print_json
from weft.client.cluster import Cluster
from weft.frontends.guest.control_socket import GuestAnswer, GuestRequest, ask_guest
from weft.frontends.guest.regions import guest_of, machine_of
from weft.model.region import GUEST_PREFIX
from weft.model.sizes import format_size, parse_size
from weft.runtime.command_failed import CommandFailed

# Much longer than a guest's memory takes over a slow network.
_SEND_S = 3600.0
_RECLAIM_S = 600.0


@click.group(
    cls=LazyGroup,
    modules={"qemu": "weft.cli.guest.qemu:qemu", "serve": "weft.cli.guest.serve:serve"},
)
def guest() -> None:
    """Run VMs on pooled memory, and live-migrate them between machines."""


@guest.command("list")
@with_cluster
@json_option
def list_guests(cluster: Cluster, as_json: bool) -> None:
    """List the VMs: where each runs, and how much of its memory is local."""
    guests = [region.info for region in cluster.regions() if region.name.startswith(GUEST_PREFIX)]
    if as_json:
        print_json(guests)
        return
    if not guests:
        click.echo("no guests; `weft guest qemu -- ARGUMENTS` starts one")
        return
    table = new_table("guest", "runs on", ">local", ">local limit", ">faults")
    for info in guests:
        name = info.name.removeprefix(GUEST_PREFIX)
        if not info.attachments:
            table.add_row(name, "saved" + (", sealed for cloning" if info.sealed else ""), "-", "-", "-")
        for attachment in info.attachments:
            use = attachment.reported
            sizes = (
                ("-", "-", "-")
                if use is None
                else (
                    format_size(use.resident_bytes),
                    format_size(use.budget_bytes),
                    f"{use.local_faults + use.remote_faults:,}",
                )
            )
            holder = attachment.holder
            if attachment.mode == "exclusive":
                table.add_row(name, machine_of(holder), *sizes)
            else:
                table.add_row(guest_of(holder) or name, f"{machine_of(holder)}, a clone of {name}", *sizes)
    console().print(table)


@guest.command()
@click.argument("name")
@click.option("--to", "node", metavar="NODE", required=True, help="The destination machine.")
def send(name: str, node: str) -> None:
    """Live-migrate a running VM to another machine; downtime can be under a second.

    First start `weft guest qemu --again --name NAME` on the destination, with the same QEMU arguments. Memory is
    fetched on demand (post-copy).
    """
    _show(_ask(name, GuestRequest(wanted="send", node=node), _SEND_S))


@guest.command()
@click.argument("name")
def save(name: str) -> None:
    """Suspend a running VM to cluster memory.

    `weft guest qemu --again --name NAME` resumes it on any machine. After `weft region seal guest/NAME`, any number of
    clones can start from it: `weft guest qemu --copy-of NAME`.
    """
    _show(_ask(name, GuestRequest(wanted="send"), _SEND_S))


@guest.command()
@click.argument("name")
@click.argument("size")
def reclaim(name: str, size: str) -> None:
    """Limit a running VM's local memory to SIZE, and evict the excess pages."""
    with failures_as_sentences():
        local_bytes = parse_size(size)
    _show(_ask(name, GuestRequest(wanted="reclaim", local_bytes=local_bytes), _RECLAIM_S))


def _ask(name: str, request: GuestRequest, timeout_s: float) -> GuestAnswer:
    with failures_as_sentences():
        answer = ask_guest(name, request, timeout_s)
    if answer.error:
        raise CommandFailed(answer.error)
    return answer


def _show(answer: GuestAnswer) -> None:
    click.echo(answer.text)
    before_s = 0.0
    for step, at_s in answer.steps_s.items():
        # The first step is before the guest stood still.
        click.echo(f"  {step:<16} {at_s - before_s:6.3f} s")
        before_s = 0.0 if step == "sent ahead" else at_s
