"""`weft secret status|rotate|show|set|token`."""

import os
import secrets
import sys
import time
from collections.abc import Collection, Sequence

import click
from msgspec.structs import replace

from weft import config
from weft.api.client.own_actor import own_actor
from weft.api.client.system_clock import SyncSystemClock
from weft.api.secret import Holder, SecretStatus
from weft.cli.connection import with_client
from weft.cli.failure import failures_as_sentences
from weft.cli.options import json_option
from weft.cli.output import console, new_table, print_json
from weft.client import Client
from weft.config.machine_key import read_machine_key
from weft.config.secret_files import FILE_BYTES_MAX
from weft.dataplane.encryption import requires_encryption
from weft.machine.rotation.machines import title
from weft.machine.rotation.phases import Rotator, plan_rotation, settled_status
from weft.machine.rotation.recipients import as_recipient, remaining_steps, warnings
from weft.model.access import Recipient, fingerprint
from weft.model.grant import read_only_token
from weft.model.keyring import RANDOM_BYTES, Phase, serial_of
from weft.model.text_files import decode_text
from weft.runtime.bounded_files import read_at_most
from weft.runtime.command_failed import CommandFailed


@click.group()
def secret() -> None:
    """Rotate the cluster's secret, and print API tokens."""


@secret.command("status")
@with_client
@json_option
def show_status(client: Client, as_json: bool) -> None:
    """Show this machine's key, and the machines that hold the secret."""
    if as_json:
        print_json(client.show_secret_status())
        return
    # First, because it must be available when the coordinator is not.
    key = read_machine_key(config.joined_directory(os.environ))
    click.echo("this machine has no key" if key is None else f"this machine's key is {fingerprint(key.public.hex())}")
    status = client.show_secret_status()
    _print_holders(status.holders)
    if status.rotation is not None and not status.rotation.is_complete:
        click.echo("a rotation is incomplete, and the old secret may still work; `weft secret rotate` completes it")


@secret.command()
@click.option("--to", metavar="MACHINES", help="Only these get it, without asking: nodes or keys, separated by commas.")
@click.option("--yes", "-y", is_flag=True, help="Trust every online machine without asking. After a leak, use --to.")
@click.option(
    "--force", is_flag=True, help="Lock out machines even if they hold memory, have no key, or are listed but offline."
)
@click.option(
    "--timeout", default=60.0, type=click.FloatRange(1, 86_400), show_default=True, help="Seconds for each phase."
)
@with_client
def rotate(to: str | None, yes: bool, force: bool, timeout: float, client: Client) -> None:
    """Replace the secret, and lock out everyone who has only the old one.

    Run it on the coordinator's machine. Members keep their memory and running jobs. If it is interrupted, run it again.
    """
    names = [] if to is None else to.replace(",", " ").split()
    if to is not None and not names:
        raise click.UsageError("--to is empty; list the machines that get the new secret")
    clock = SyncSystemClock()
    status, directory = settled_status(client, clock), config.joined_directory(os.environ)
    key, keyring = read_machine_key(directory), config.read_keyring(directory, config.require_secret(os.environ))
    own_key, own_host = "" if key is None else key.public.hex(), own_actor().rpartition("@")[2]
    random = secrets.token_bytes(RANDOM_BYTES)
    recipients, new, begun = plan_rotation(status, keyring, own_key, own_host, names, random, force=force)
    assert key is not None, "a machine without a key has never been the writer"
    if begun is not None:
        click.echo("completing the interrupted rotation")
        if recipients != begun.recipients:
            click.echo(
                "Machines that are left out now may have the new secret already. To lock them out, rotate again."
            )
    else:
        _show_plan(status, set(recipients), is_encrypted=requires_encryption(keyring.current))
        if not (names or yes):
            _confirm()
    rotator = Rotator(client, key, keyring.current, new, timeout, click.echo, clock)
    last = rotator.run(recipients, Phase.ACCEPT if begun is None else begun.phase)
    # The writer has forgotten the coordinators that were down.
    status = replace(last, holders=[*last.holders, *(one for one in status.holders if one.kind == "coordinator")])
    click.echo("The secret is rotated. `weft secret show` prints the new one: back it up, and renew dashboard links.")
    for step in remaining_steps(status, set(recipients)):
        click.echo(step)
    click.echo("Tokens in WEFT_TOKENS and LLORCH_API_TOKEN are not derived from the secret, and stay valid.")


@secret.command("show")
def show_secret() -> None:
    """Print the cluster's current secret."""
    with failures_as_sentences():
        click.echo(config.require_secret(os.environ).decode())


@secret.command("set")
def set_secret() -> None:
    """Give the current secret to a machine that missed a rotation, or to a restored data directory.

    It is read from standard input. Running nodes and programs pick it up, and keep their memory.
    """
    typed = str(click.prompt("Secret", hide_input=True, err=True)) if sys.stdin.isatty() else _piped_secret()
    text = config.clean_invitation(typed).partition("@")[0]
    with failures_as_sentences():
        before = config.require_secret(os.environ)
        if not config.adopt_secret(os.environ, config.joined_directory(os.environ), text.encode()):
            raise CommandFailed(
                "that is not a newer secret of this machine's cluster; copy all of what `weft secret show` prints on "
                "the coordinator's machine. To join another cluster, use `weft up --join`"
            )
    click.echo("this machine has the new secret")
    if before != text.encode() and serial_of(before) == serial_of(text.encode()):
        click.echo("It replaces a wrong one, which running processes keep: run `weft up --restart`, or restart them.")


@secret.command()
@click.option("--read-only", is_flag=True, help="A token that can only view the cluster, as for Prometheus.")
def token(read_only: bool) -> None:
    """Print a token for the HTTP API."""
    with failures_as_sentences():
        if (found := config.client_token(os.environ)) is None:
            raise CommandFailed("this user has no secret and no token; run this on a machine of the cluster")
    click.echo(read_only_token(found) if read_only else found)


def _show_plan(status: SecretStatus, recipients: Collection[Recipient], *, is_encrypted: bool) -> None:
    click.echo("These get the new secret:")
    _print_holders([one for one in status.holders if as_recipient(one) in recipients])
    if others := [one for one in status.holders if as_recipient(one) not in recipients]:
        click.echo("These do not:")
        _print_holders(others)
    for warning in warnings(status, recipients):
        click.echo(warning)
    if not is_encrypted:
        click.echo("The cluster is not encrypted, so an eavesdropper can read the new token: see `weft encryption`.")


def _confirm() -> None:
    if not sys.stdin.isatty():
        raise CommandFailed("nothing was changed; list the machines that you trust with --to, or pass --yes for all")
    click.echo("Anyone with the old secret can have joined. `weft secret status` on a machine prints its key.")
    if not click.confirm("Do you trust every recipient?"):
        raise CommandFailed("nothing was changed; list the machines that you trust with --to")


def _print_holders(holders: Sequence[Holder]) -> None:
    table = new_table("holder", "status", "address", "key", "key since")
    for one in holders:
        since = "-" if one.since_ms is None else time.strftime("%Y-%m-%d %H:%M", time.localtime(one.since_ms / 1_000))
        table.add_row(title(one), one.status, one.address or "-", fingerprint(one.key) if one.key else "-", since)
    console().print(table)


def _piped_secret() -> str:
    try:
        return decode_text(read_at_most(sys.stdin.buffer, FILE_BYTES_MAX))
    except (OSError, ValueError) as error:
        cause = error.strerror if isinstance(error, OSError) else error
        raise CommandFailed(f"standard input is not a secret: {cause}") from error
