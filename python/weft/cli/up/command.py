"""`weft up` begins a cluster or joins one, and returns when this machine takes part. `weft down` ends that in order.

The first machine's coordinator listens at every address from the start, so nothing restarts when the second machine
comes. Requests from anywhere need a token that is derived from the secret, and so does all memory.
"""

import asyncio
import contextlib
import json
import os
import select
import socket
import subprocess
import sys
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import click
from msgspec import structs

from weft import config
from weft.cli.failure import CommandFailed, failures_as_sentences
from weft.cli.up import earlier_cluster
from weft.cli.up.background import LOG_FILE, RunningLog, stop_running
from weft.cli.up.chain_member import become_member
from weft.cli.up.discovery import OtherClusters, announce, watch_for_copies
from weft.cli.up.joining import (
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
from weft.cli.up.leaving import keep_objects, keep_region_memory, leave_cluster
from weft.cli.up.lock import RunningLock, lock_pid, running_node, running_pid
from weft.cli.up.messages import describe
from weft.cli.up.own_scope import in_own_scope
from weft.cli.up.rejoining import readmit
from weft.cli.up.required_variables import check_existing_cluster, warn_of_unapplied_journal
from weft.cli.up.restarting import check_coordinator, request_restart, serve_restarts
from weft.cli.up.start_turn import await_turn
from weft.cli.up.supervisor import Part, Supervisor
from weft.config.chain import is_member
from weft.config.used_journals import last_used_shared_journal
from weft.model.constants import COORDINATOR_PORT, DATA_LOST_STATUS
from weft.model.errors import WeftError
from weft.model.keyring import serial_of
from weft.runtime.command_line import mask_argument
from weft.runtime.oom_score import HELPER_SCORE, offer_to_be_killed
from weft.runtime.output import ignore_output_errors
from weft.runtime.private_process import create_only_private_files, forbid_core_dumps
from weft.runtime.restarting import start_background
from weft.runtime.stop_signals import handle_stop_signals

_NOTICE_S = 15.0
"""A start that takes longer is reported, as when a long log is replayed or restored."""
_JOURNAL_WAIT_S = "600"
"""After that the coordinator exits, and is started again."""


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
            _change_running(directory, pid, flags, _Starter(ready_fd), foreground=foreground, restart=restart)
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
                    _refuse_copy(others, directory)
        except CommandFailed:
            if pid is not None:
                start_in_background(directory)
                click.echo("weft: this machine has rejoined its previous cluster", err=True)
            raise
        if foreground:
            _stay(directory, settings, _Starter(ready_fd, on_told=turn.close))
        else:
            describe(directory, settings)
            is_first = others is not None and earlier is None
            for line in others.describe(config.find_secret(os.environ, directory)) if others and is_first else []:
                click.echo(line)


def _change_running(
    directory: Path, pid: int, flags: Flags, starter: "_Starter", *, foreground: bool, restart: bool
) -> None:
    """Apply the flags to the `weft up` that runs as this process. Raises CommandFailed."""
    if not flags.has_only_invitation and (foreground or changes_settings(directory, structs.replace(flags, lend=None))):
        raise CommandFailed("weft is already up on this machine; run `weft down`, then `weft up` with new flags")
    warn_of_unapplied_journal(os.environ, pid, restarts=restart)
    become_member(directory, flags, pid, restarts=restart)
    if restart or (flags.lend is not None and changes_settings(directory, flags)):
        if restart and (config.read_machine(directory) or config.MachineSettings()).coordinator is None:
            check_coordinator(pid)
        request_restart(pid, flags.lend, everything=restart)
        # Without the command to join, which has the secret: a service manager logs this.
        lent = "" if flags.lend is None else f" with --lend {flags.lend}"
        click.echo(f"weft has restarted{lent}, and kept its lent memory")
        return
    starter.tell(None)  # Two of them were typed at once, and the other one was first.
    describe(directory, config.read_machine(directory) or config.MachineSettings())


def warn_of_first_start(directory: Path, *, begins: bool) -> None:
    """Warn if an existing cluster was probably meant, or if the data directory is lost with this container."""
    if begins and (advice := config.advice_for_second_user(os.environ)) is not None:
        click.echo(f"weft: this starts a second cluster, which you may not want. {advice}", err=True)
    if begins and serial_of(config.find_secret(os.environ) or b"") and not config.text_of(os.environ, "WEFT_JOURNAL"):
        click.echo(
            "weft: this secret is that of an existing cluster, and this starts another coordinator with its own log; "
            "to join that cluster instead, run `weft up --join`",
            err=True,
        )
    if config.ends_with_container(directory):
        click.echo(
            f"weft: {directory} is lost when this container exits, and the next one would create a new cluster: mount "
            "a volume there",
            err=True,
        )


def _refuse_copy(others: OtherClusters, directory: Path) -> None:
    """End this machine's part again if its cluster's coordinator runs on another one. Raises CommandFailed."""
    try:
        others.refuse_copy(config.find_secret(os.environ, directory))
    except CommandFailed:
        stop_running(directory, lambda _: None)
        raise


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


def pass_on(line: str) -> None:
    """Print a line of the log that is for people."""
    if line.startswith(("weft node: ", "weft up: ")):
        click.echo(line)


def start_in_background(directory: Path) -> None:
    """Start `weft up --foreground` without this terminal, and wait until it is ready. Raises CommandFailed."""
    scope = in_own_scope()
    reading, writing = os.pipe()
    arguments = ("up", "--foreground", "--ready-fd", str(writing))
    with open(reading, "rb") as ready:  # noqa: PTH123 - it is a descriptor.
        try:
            # The process is meant to outlive this one, so Python's warning that it is still running is wrong.
            with warnings.catch_warnings(action="ignore", category=ResourceWarning):
                subprocess.Popen(  # noqa: S603 - this Python and this program
                    [*scope, sys.executable, "-P", "-m", "weft.cli", *arguments],
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                    pass_fds=(writing,),
                    start_new_session=True,
                    cwd="/",
                    env=config.with_whole_paths(os.environ),
                )
        finally:
            os.close(writing)
        if not select.select([ready], [], [], _NOTICE_S)[0]:
            click.echo(f"weft: still starting; {directory / LOG_FILE} shows the progress", err=True)
        # The pipe closes when that process ends, and every wait in it has a deadline.
        answer = ready.readline()
    if not answer:
        raise CommandFailed(f"weft exited during startup; see {directory / LOG_FILE}")
    if (reason := json.loads(answer)) is not None:
        raise CommandFailed(reason)


class _Starter:
    """The `weft up` that started this process in the background and waits until it is ready, if there is one."""

    def __init__(self, descriptor: int | None, on_told: Callable[[], None] = lambda: None) -> None:
        self._on_told = on_told
        self._descriptor = descriptor
        self.is_there = descriptor is not None

    @property
    def is_waiting(self) -> bool:
        """Whether it has not been told yet how the start went."""
        return self._descriptor is not None

    def tell(self, reason: str | None) -> None:
        """Tell it why the start failed, or that it did not."""
        self._on_told()
        descriptor, self._descriptor = self._descriptor, None
        if descriptor is not None:
            with contextlib.suppress(OSError):
                os.write(descriptor, json.dumps(reason).encode() + b"\n")
                os.close(descriptor)


def _stay(directory: Path, settings: config.MachineSettings, starter: _Starter) -> None:
    """Run until a signal ends this process. A failed start is reported to the `weft up` that waits for it."""
    ignore_output_errors()
    offer_to_be_killed(HELPER_SCORE)
    forbid_core_dumps()
    create_only_private_files()
    try:
        if asyncio.run(_run(directory, settings, starter)):
            sys.exit(DATA_LOST_STATUS)
    except (CommandFailed, WeftError) as error:
        if not starter.is_waiting:
            raise
        starter.tell(error.message)


async def _run(directory: Path, settings: config.MachineSettings, starter: _Starter) -> bool:
    """Run the processes until a signal ends them, and return whether data was lost. Raises CommandFailed."""
    stop = asyncio.Event()
    handle_stop_signals(stop.set, lambda: supervisor.force())
    # It keeps this name when it is started again, even if the machine has another hostname by then.
    node = config.node_name(os.environ, settings.name)
    lock = RunningLock(directory, node)
    write = RunningLog(directory).write if starter.is_there else _write_out

    background = set["asyncio.Task[None]"]()

    def tell(line: str) -> None:
        write(line.encode() + b"\n")

    def report(what: str, error: Exception) -> None:
        tell(f"weft up: {what}: {error!r}")

    def current() -> config.MachineSettings:
        """A machine can become a member of a chain while it runs."""
        return (is_member(os.environ, directory) and config.read_machine(directory)) or settings

    def parts_for(lend: str | None) -> list[Part]:
        return _parts(directory, structs.replace(current(), lend=lend), node)

    def on_ready() -> None:
        restarts = partial(serve_restarts, supervisor, directory, parts_for, stop)
        background.add(start_background("serving restarts", restarts, report))
        if settings.coordinator is None and config.is_discovery_on(os.environ):
            background.add(start_background("announcing the cluster", lambda: announce(node, settings, tell), report))
            if has_own_log(directory):
                background.add(start_background("looking for copies", lambda: watch_for_copies(tell), report))
        _notify_service_manager()
        starter.tell(None)

    try:
        supervisor = Supervisor(parts_for(settings.lend), write)
        await supervisor.run(stop, on_ready)
        return supervisor.has_lost_data
    finally:
        for task in background:
            task.cancel()
        await asyncio.gather(*background, return_exceptions=True)
        lock.release()


def _parts(directory: Path, settings: config.MachineSettings, name: str) -> list[Part]:
    """The processes of this machine: the coordinator, unless another machine has it, and the node."""
    parts = []
    node = ["weft.agent", "--remembered", "--lend", settings.lend or "auto"]
    if name:
        node += ["--name", name]
    if settings.coordinator is None:
        if config.find_secret(os.environ) is None:
            config.create_secret(directory)
        # For the programs of this machine and for others: requests need a token, and memory the secret.
        everywhere = config.every_address()
        coordinator = ("weft.coordinator", "--host", everywhere, "--port", str(settings.port))
        # At a first start, an unreachable journal is more likely a typo than a server that is late.
        variables = (("WEFT_JOURNAL_WAIT_SECS", _JOURNAL_WAIT_S),) if last_used_shared_journal(directory) else ()
        parts.append(
            Part(
                "coordinator",
                coordinator,
                "weft coordinator listening on ",
                ("waiting for the journal",),
                variables=variables,
            )
        )
        node += ["--listen", everywhere]
    if settings.host is not None:
        node += ["--host", settings.host]
    # A machine that starts before the coordinator's does waits for it.
    waiting = ("trying again until it answers", "; it stays out until ")
    return [*parts, Part("node", tuple(node), " lending ", waiting, "--replace")]


def _notify_service_manager() -> None:
    """Tell systemd that this service is ready (sd_notify(3)), if systemd started it."""
    if address := os.environ.get("NOTIFY_SOCKET", ""):
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifying:
            notifying.sendto(b"READY=1", "\0" + address[1:] if address.startswith("@") else address)


def _write_out(chunk: bytes) -> None:
    sys.stdout.buffer.write(chunk)
    sys.stdout.flush()
