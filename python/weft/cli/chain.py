"""`weft chain`: the commands of the Byzantine fault tolerant mode."""

import os
import socket
import time
from typing import Final

import click

from weft import config
from weft.api.chain import complaint_message
from weft.cli.failure import failures_as_sentences
from weft.client import Client
from weft.config.addresses import check_host
from weft.config.chain import format_member, stored_chain
from weft.config.machine_key import open_machine_key, read_machine_key
from weft.dataplane.own_address import own_address
from weft.machine.chain_member import run_offline
from weft.machine.lock import running_pid
from weft.machine.restarting import request_coordinator
from weft.model.chain import ENGINE_PORT, Chain
from weft.model.wording import format_count
from weft.runtime.command_failed import CommandFailed

_PORT: Final = click.IntRange(1, 65_535)
_REPLACE_S: Final = 20.0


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
        check_host(host, "--host")
        click.echo(format_member(machine_key.public.hex(), host, port or settings.port, engine_port))


@chain.command()
@click.argument("file")
@click.argument("members", nargs=-1, metavar="[MEMBER]...")
def found(file: str, members: tuple[str, ...]) -> None:
    """Write FILE, which defines a chain. Each MEMBER is the output of `weft chain key` on one machine.

    The chain begins with this machine's cluster, if it has one, and this stops its coordinator. If there are others,
    first run `weft chain pause` on them. Then copy FILE to each member, and run `WEFT_CHAIN=FILE weft up` there.

    Without MEMBER, it has the members of this machine's chain, as after an upgrade that changes the rules.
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
def replace_writer() -> None:
    """Vote to replace the writer, as when it gives wrong answers. Run this on more members than may fail.

    The writer receives the heartbeats. An unresponsive one is replaced automatically.
    """
    with failures_as_sentences():
        directory = config.data_directory(os.environ)
        found, machine_key = stored_chain(directory), read_machine_key(directory)
        if found is None or machine_key is None or (index := found.index_of(machine_key.public.hex())) is None:
            raise CommandFailed("this machine is not a member of a chain; run this on the members' machines")
        with Client(found.members[index].address) as client:
            term = client.show_chain().term
            client.complain_of_writer(
                term=term, signature=machine_key.sign(complaint_message(found.chain_id, term)).hex()
            )
            click.echo(_await_vote(client, found, index, term))


def _await_vote(client: Client, found: Chain, index: int, term: int) -> str:
    ends_s = time.monotonic() + _REPLACE_S
    while time.monotonic() < ends_s:
        now = client.show_chain()
        if now.members[index].complains:
            missing = found.faults_max + 1 - sum(member.complains for member in now.members)
            return f"this member has voted; run the same command on {format_count(missing, 'other member')}"
        if now.term > term and (writer := next((one for one in now.members if one.role == "writer"), None)):
            return f"{writer.address} is the writer now"
        time.sleep(0.2)
    raise CommandFailed(f"the vote was not logged within {_REPLACE_S:.0f} s; `weft status` shows the members")
