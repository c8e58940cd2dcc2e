"""`weft ui`: prints the address of the page that shows the cluster."""

import os

import click

from weft import config
from weft.api.client.coordinator_api import CoordinatorApi
from weft.cli.connection import with_cluster
from weft.cli.coordinators import writer_url
from weft.client.cluster import Cluster
from weft.dataplane.own_address import own_address
from weft.model.errors import Unauthorized, WeftError
from weft.model.grant import read_only_token
from weft.model.url_redaction import redact


@click.command()
@with_cluster
def ui(cluster: Cluster) -> None:
    """Print the dashboard's URL."""
    url = writer_url(cluster, cluster.health())
    token = config.client_token(os.environ)
    link = f"{redact(_reached_from_elsewhere(url))}/ui"
    if token is None:
        click.echo(link)
    elif _is_accepted(cluster, viewer := read_only_token(token)):
        click.echo(f"{link}#token={viewer}")
        click.echo("The URL contains a read-only token: anyone who has it can view the cluster.", err=True)
    else:
        click.echo(f"{link}#token={token}")
        click.echo("The URL contains a token that gives access to the cluster. Keep it private.", err=True)


def _is_accepted(cluster: Cluster, token: str) -> bool:
    """Whether the coordinator takes a token. It takes none that is derived from a read-only one."""
    try:
        cluster.ask(CoordinatorApi(token).cluster(members=False))
    except WeftError as error:
        return not isinstance(error, Unauthorized)
    return True


def _reached_from_elsewhere(url: str) -> str:
    """The URL with this machine's address, if `weft up` runs the coordinator here: it listens for others too."""
    machine = config.read_machine(config.data_directory(os.environ))
    if machine is None or machine.coordinator is not None or url != machine.url:
        return url
    address = machine.host or own_address()
    return url if address is None else f"http://{config.join_address(address, machine.port)}"
