"""`weft join`: prints the command that adds another machine to this cluster.

Where `weft up` runs the coordinator, that is one line. Otherwise it depends on how the coordinator was started.
"""

import os
import shlex
import socket
from urllib.parse import urlsplit

import click
from msgspec import structs

from weft import config
from weft.cli.connection import with_cluster
from weft.cli.coordinators import writer_url
from weft.cli.up_messages import invitation_lines, tls_lines
from weft.client.cluster import Cluster
from weft.config.credentials import SECRET_SOCKET
from weft.dataplane.own_address import own_address
from weft.model.constants import COORDINATOR_PORT
from weft.model.url_redaction import redact
from weft.runtime.command_failed import CommandFailed


@click.command()
@with_cluster
@click.option(
    "--lend", default="4GiB", show_default=True, metavar="SIZE", help="How much memory the other machine lends."
)
def join(cluster: Cluster, lend: str) -> None:
    """Print the command that joins another machine to the cluster."""
    writer = writer_url(cluster, cluster.health())
    if config.is_loopback(urlsplit(cluster.url).hostname or "") and (
        advice := config.advice_for_second_user(os.environ)
    ):
        raise CommandFailed(advice)
    directory = config.data_directory(os.environ)
    machine = config.read_machine(directory)
    if machine is not None and cluster.url == machine.url:
        invited_to = machine if writer == machine.url else structs.replace(machine, coordinator=writer)
        for line in invitation_lines(directory, invited_to):
            click.echo(line)
        return
    url = redact(writer)
    secret_file = config.data_directory(os.environ) / config.SECRET_FILE
    secret_known = config.find_secret(os.environ) is not None
    host = urlsplit(url).hostname or ""
    for line in instructions(url, host, lend, secret_file=str(secret_file), secret_known=secret_known):
        click.echo(line)


def instructions(url: str, host: str, lend: str, *, secret_file: str, secret_known: bool) -> list[str]:
    """The lines to print: steps needed here first, if any, the command, and where the secret is."""
    from_variable = "WEFT_SECRET" in os.environ
    lines: list[str] = []
    if config.is_loopback(host):
        here = own_address() or socket.gethostname()
        port = urlsplit(url).port or COORDINATOR_PORT
        url = f"http://{config.join_address(here, port)}"
        own_port = "" if port == COORDINATOR_PORT else f" --port {port}"
        secret = "" if from_variable else f'WEFT_SECRET="$(cat {shlex.quote(secret_file)})" '
        lines += [
            f"The coordinator listens only on {host}, which other machines cannot reach.",
            "Restart it, and the nodes of this machine:",
            "",
            f"  {secret}weft coordinator --host {here}{own_port}",
            f"  {secret}weft node --host {here} ...",
            "",
        ]
    lines += [
        "On the other machine:",
        "",
        f'  WEFT_COORDINATOR={shlex.quote(url)} WEFT_SECRET="<the secret>" weft node --lend {shlex.quote(lend)}',
        "",
    ]
    if needed := tls_lines():
        lines += [*needed[1:], ""]
    if secret_known:
        where = "the output of `weft secret show`" if SECRET_SOCKET in os.environ else secret_file
        where = "$WEFT_SECRET here" if from_variable else where
        lines.append(f"The secret is in {where}. It gives access to every region, so keep it private.")
    else:
        lines.append("The secret is on the coordinator's machine, and this user cannot read it: run `weft join` there.")
    return lines
