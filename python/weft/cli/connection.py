"""Connections that all commands for the coordinator share."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from difflib import get_close_matches
from functools import wraps
from typing import Any

import click
from click.exceptions import Exit

from weft.cli.failure import failures_as_sentences
from weft.cli.options import coordinator_option
from weft.client import Client
from weft.client.cluster import Cluster
from weft.client.cluster import connect as connect_to
from weft.client.connection.command_timeout import TIMEOUT_S, timeout_for
from weft.model.errors import ClusterNotFound, NodeNotFound
from weft.model.url_redaction import redact
from weft.runtime.command_failed import CommandFailed


@contextmanager
def open_client(coordinator: str | None) -> Iterator[Client]:
    """The coordinator's operations, for commands that need no region. Errors inside end the command with a sentence."""
    with failures_as_sentences(), Client(coordinator) as client:
        try:
            yield client
        except NodeNotFound as error:
            raise CommandFailed(_with_nearest_name(client, error)) from error


def _with_nearest_name(client: Client, error: NodeNotFound) -> str:
    """The message with the name of the node that was probably meant."""
    names = [str(member.node_id) for member in client.show_cluster().members]
    near = get_close_matches(str(error.facts.get("node_id", "")), names, n=1)
    return f"{error.message}; " + (f"did you mean {near[0]}?" if near else "`weft node list` shows the nodes")


@contextmanager
def end_without_nodes(cluster: Cluster) -> Iterator[None]:
    """End the command in order if no node has founded the cluster yet: there is nothing to list, and nothing wrong."""
    try:
        yield
    except ClusterNotFound:
        click.echo(
            f"the coordinator at {redact(cluster.url)} is running but has no nodes yet; add one with "
            "`weft node --lend SIZE`"
        )
        raise Exit(0) from None


@contextmanager
def connect(coordinator: str | None, timeout_s: float = TIMEOUT_S) -> Iterator[Cluster]:
    """A connection to the cluster. Errors inside end the command with a sentence."""
    with (
        failures_as_sentences(),
        connect_to(coordinator, timeout=max(timeout_s, timeout_for(coordinator))) as cluster,
    ):
        yield cluster


def with_client(command: Callable[..., None]) -> Callable[..., Any]:
    """Give a command the option --coordinator, and run it with a `client` from `open_client`."""

    @coordinator_option
    @wraps(command)
    def run(coordinator: str | None, **values: Any) -> None:
        with open_client(coordinator) as client:
            command(client=client, **values)

    return run


def with_cluster(command: Callable[..., None]) -> Callable[..., Any]:
    """Give a command the option --coordinator, and run it with a `cluster` from `connect`."""

    @coordinator_option
    @wraps(command)
    def run(coordinator: str | None, **values: Any) -> None:
        with connect(coordinator) as cluster:
            command(cluster=cluster, **values)

    return run
