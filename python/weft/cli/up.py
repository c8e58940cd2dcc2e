"""`weft up` begins a cluster or joins one, and returns when this machine takes part. `weft down` ends that in order.

The first machine's coordinator listens at every address from the start, so nothing restarts when the second machine
comes. Requests from anywhere need a token that is derived from the secret, and so does all memory.
"""

import contextlib
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from click.exceptions import Exit
from msgspec import structs

from weft import config
from weft.cli.failure import failures_as_sentences
from weft.cli.up_messages import describe
from weft.config.chain import is_member
from weft.config.used_journals import last_used_shared_journal
from weft.machine import earlier_cluster
from weft.machine.background import stop_running
from weft.machine.chain_member import become_member
from weft.machine.daemon import Starter, run_daemon
from weft.machine.discovery import OtherClusters
from weft.machine.joining import (
    Flags,
    await_cluster,
    changes_settings,
    check_invitation,
    follow_coordinator,
    has_own_log,
    is_here,
    parse_flags,
    remembered,
)
from weft.machine.leaving import keep_objects, keep_region_memory, leave_cluster
from weft.machine.lock import lock_pid, running_node, running_pid
from weft.machine.rejoining import readmit
from weft.machine.required_variables import check_existing_cluster, warn_of_unapplied_journal
from weft.machine.restarting import check_coordinator, request_restart
from weft.machine.start_turn import await_turn
from weft.machine.starting import pass_on, refuse_copy, start_in_background, warn_of_first_start
from weft.model.constants import COORDINATOR_PORT
from weft.runtime.command_failed import CommandFailed
from weft.runtime.command_line import mask_argument


def _masked(_context: click.Context, _option: click.Parameter, invitation: str | None) -> str | None:
    if invitation is not None and invitation != "-":
        mask_argument(invitation)
    return invitation


_OPTIONS = (
    click.option(
        "--join",
        "invitation",
        metavar="SECRET[@HOST]",
        callback=_masked,
        help=(
            "Join an existing cluster. Pass - to be prompted for the value. Without @HOST, searches the local network."
        ),
    ),
    click.option("--lend", metavar="SIZE", help="Maximum memory to lend; by default the idle memory."),
    click.option("--name", metavar="NAME", help="This node's name; by default the hostname."),
    click.option("--host", metavar="ADDRESS", help="The address that other machines connect to."),
    click.option(
        "--port", type=click.IntRange(1, 65_535), help=f"The coordinator's port; by default {COORDINATOR_PORT}."
    ),
    click.option(
        "--no-encryption",
        is_flag=True,
        help="Do not encrypt this cluster's traffic, only checksum it; `weft encryption on` changes that later.",
    ),
)


def up_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """The flags that say how this machine takes part in the cluster. They are remembered."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


@click.command()
@up_options
@click.option(
    "--foreground",
    is_flag=True,
    help="Run in the foreground, and wait for the coordinator to start; for services and job scripts.",
)
@click.option("--again", is_flag=True, help="Rejoin the previous cluster, and fail if there is none.")
@click.option(
    "--restart", is_flag=True, help="Replace the running processes, as after an upgrade. Lent memory is kept."
)
@click.option("--ready-fd", type=int, hidden=True)
def up(
    invitation: str | None,
    lend: str | None,
    name: str | None,
    host: str | None,
    port: int | None,
    no_encryption: bool,
    foreground: bool,
    again: bool,
    restart: bool,
    ready_fd: int | None,
) -> None:
    """Create a cluster on this machine, or join one, and lend memory.

    The flags are saved: after a reboot, `weft up` alone rejoins the same cluster. While Weft runs, --lend changes how
    much it lends.
    """
    with failures_as_sentences(), contextlib.ExitStack() as turn:
        directory = config.data_directory(os.environ)
        flags = Flags(invitation=invitation, lend=lend, name=name, host=host, port=port, no_encryption=no_encryption)
        if again or (restart and invitation is None and lock_pid(directory) is None):
            check_existing_cluster(os.environ, directory, "--again" if again else "--restart", is_service=foreground)
        invited = await_cluster(flags) if foreground else parse_flags(flags)
        if ready_fd is None:
            turn.enter_context(await_turn(directory))
        # The restart of a container repeats its command, which must not undo a removal.
        if invited is not None and not (foreground and is_here(directory, invited)):
            readmit(directory, invited, flags.name)
        if (pid := running_pid(directory)) is None:
            earlier_cluster.finish(directory)
            become_member(directory, flags, None)
        elif (
            invited is None
            or is_here(directory, invited)
            or (flags.has_only_invitation and follow_coordinator(directory, invited))
        ):
            _change_running(directory, pid, flags, Starter(ready_fd), foreground=foreground, restart=restart)
            return
        else:
            check_invitation(invited)
            before = config.read_machine(directory) or config.MachineSettings()
            leave_cluster(pid, running_node(directory, before), before)
            stop_running(directory, pass_on)
        earlier = config.read_machine(directory)
        if earlier is None and ready_fd is None:
            warn_of_first_start(directory, begins=invited is None)
        begins = invited is None and (earlier is None or earlier.coordinator is None) and not foreground
        others = OtherClusters() if begins and config.is_discovery_on(os.environ) else None
        try:
            with remembered(directory, flags, invited) as settings:
                if not foreground:
                    start_in_background(directory)
                if others is not None and earlier is not None and has_own_log(directory):
                    refuse_copy(others, directory)
        except CommandFailed:
            if pid is not None:
                start_in_background(directory)
                click.echo("weft: this machine has rejoined its previous cluster", err=True)
            raise
        if foreground:
            run_daemon(directory, settings, Starter(ready_fd, on_told=turn.close))
        else:
            describe(directory, settings)
            is_first = others is not None and earlier is None
            for line in others.describe(config.find_secret(os.environ, directory)) if others and is_first else []:
                click.echo(line)


def _change_running(
    directory: Path, pid: int, flags: Flags, starter: "Starter", *, foreground: bool, restart: bool
) -> None:
    """Apply the flags to the `weft up` that runs as this process. Raises CommandFailed."""
    if not flags.has_only_invitation and (foreground or changes_settings(directory, structs.replace(flags, lend=None))):
        raise CommandFailed("weft is already up on this machine; run `weft down`, then `weft up` with new flags")
    warn_of_unapplied_journal(os.environ, pid, restarts=restart)
    become_member(directory, flags, pid, restarts=restart)
    if restart or (flags.lend is not None and changes_settings(directory, flags)):
        if restart and (config.read_machine(directory) or config.MachineSettings()).coordinator is None:
            check_coordinator(pid)
        try:
            request_restart(pid, flags.lend, everything=restart)
        except KeyboardInterrupt:
            click.echo("\nweft: a restart that has begun goes on; `weft status` shows its result", err=True)
            raise Exit(128 + signal.SIGINT) from None
        # Without the command to join, which has the secret: a service manager logs this.
        lent = "" if flags.lend is None else f" with --lend {flags.lend}"
        click.echo(f"weft has restarted{lent}, and kept its lent memory")
        return
    starter.tell(None)  # Two of them were typed at once, and the other one was first.
    describe(directory, config.read_machine(directory) or config.MachineSettings())


@click.command()
@click.option("--forget", is_flag=True, help="Forget the cluster too: the next `weft up` creates or joins another.")
@click.option("--force", is_flag=True, help="Do not ask, even if regions lose data that cannot be migrated.")
def down(forget: bool, force: bool) -> None:
    """Stop Weft on this machine. Its region memory migrates to other machines first.

    If they lack the capacity, this asks before losing data; without a terminal it fails.
    """
    with failures_as_sentences():
        directory = config.data_directory(os.environ)
        settings = config.read_machine(directory)
        pid = running_pid(directory)
        if pid is not None and not force:
            own = settings or config.MachineSettings()
            if forget:
                keep_objects(running_node(directory, own), own)
            keep_region_memory(pid, running_node(directory, own), own)
        if not stop_running(directory, pass_on):
            click.echo("weft is not up on this machine")
        elif forget:
            click.echo("weft is down")
        elif settings is not None and settings.coordinator is None:
            if is_member(os.environ, directory):
                click.echo("weft is down, including this member of the chain; `weft status` on another shows the rest")
            elif last_used_shared_journal(directory):
                click.echo(
                    "weft is down, including this machine's coordinator; the cluster continues if another one runs"
                )
            else:
                click.echo(
                    "weft is down, including the cluster's coordinator; other machines wait until `weft up` runs here "
                    "again"
                )
        else:
            click.echo("weft is down; `weft up` rejoins the cluster")
        if forget and (aside := earlier_cluster.set_aside(directory)) is not None:
            click.echo(f"this machine has forgotten the cluster; its files are kept in {aside}")
