"""`weft chain`: the commands of the Byzantine fault tolerant mode."""

import os
import socket
import time
from contextlib import suppress
from typing import Final

import click

from weft import config
from weft.api.chain import ChainStatus
from weft.cli.connection import with_client
from weft.cli.failure import CommandFailed, failures_as_sentences
from weft.cli.up.chain_member import run_offline
from weft.cli.up.lock import running_pid
from weft.cli.up.restarting import request_coordinator
from weft.client import Client
from weft.config.chain import spell_member
from weft.dataplane.own_address import own_address
from weft.keys.machine_key import open_machine_key
from weft.model.chain import ENGINE_PORT
from weft.model.errors import Failed

_PORT: Final = click.IntRange(1, 65_535)
_REPLACE_S: Final = 20.0
_ASK_S: Final = 2.0


@click.group()
def chain() -> None:
    """Run four or more coordinators that tolerate a malicious one.

    They agree on the event log through CometBFT. `weft status` shows the members.
    """


@chain.command()
@click.option("--host", metavar="ADDRESS", help="The address that other members connect to; by default this machine's.")
@click.option("--port", type=_PORT, help="The coordinator's port; by default the one that `weft up` uses.")
@click.option("--engine-port", type=_PORT, default=ENGINE_PORT, show_default=True, help="CometBFT's port.")
def key(host: str | None, port: int | None, engine_port: int) -> None:
    """Print this machine's public key and address, for `weft chain found`."""
    with failures_as_sentences():
        directory = config.data_directory(os.environ)
        if (machine_key := open_machine_key(directory)) is None:
            raise CommandFailed(f"all users share {directory}; set WEFT_DATA_DIR to a directory of your own")
        settings = config.read_machine(directory) or config.MachineSettings()
        host = host or settings.host or own_address() or socket.gethostname()
        click.echo(spell_member(machine_key.public.hex(), host, port or settings.port, engine_port))


@chain.command()
@click.argument("file")
@click.argument("members", nargs=-1, required=True, metavar="MEMBER...")
def found(file: str, members: tuple[str, ...]) -> None:
    """Write FILE, which defines a chain. Each MEMBER is the output of `weft chain key` on one machine.

    The chain begins with this machine's cluster, if it has one, and this stops its coordinator. If there are others,
    first run `weft chain pause` on them. Then copy FILE to each member, and run `WEFT_CHAIN=FILE weft up` there.
    """
    with failures_as_sentences():
        directory, given = config.data_directory(os.environ), (f"--member={member}" for member in members)
        click.echo(run_offline(directory, running_pid(directory), f"--found-chain={file}", *given), nl=False)


@chain.command()
def pause() -> None:
    """Stop this machine's coordinator before a new chain is founded. Its node keeps running, with its lent memory."""
    with failures_as_sentences():
        if (pid := running_pid(config.data_directory(os.environ))) is None:
            raise CommandFailed("weft is not up on this machine; stop a `weft coordinator` as you would any program")
        request_coordinator(pid, "stop")
        click.echo("the coordinator is stopped; `WEFT_CHAIN=FILE weft up` or `weft up --restart` starts it again")


@chain.command()
@with_client
def replace_writer(client: Client) -> None:
    """Have the members elect another writer, as when the current one gives wrong answers.

    The writer receives the heartbeats. An unresponsive one is replaced automatically.
    """
    before = client.show_chain()
    for member in before.members:
        with suppress(Failed), Client(member.address, timeout=_ASK_S) as other:
            other.complain_of_writer(term=before.term)
    ends_s = time.monotonic() + _REPLACE_S
    while time.monotonic() < ends_s:
        now = client.show_chain()
        if (writer := _writer_of(now)) not in (None, _writer_of(before)):
            click.echo(f"{writer} is the writer now")
            return
        time.sleep(0.2)
    raise CommandFailed(f"the writer was not replaced within {_REPLACE_S:.0f} s; `weft status` shows the members")


def _writer_of(status: ChainStatus) -> str | None:
    return next((member.address for member in status.members if member.role == "writer"), None)
