"""`weft encryption`: shows whether the cluster is encrypted, and switches it while it runs."""

import os
import time
from collections.abc import Callable
from contextlib import closing
from typing import Final

import click
from msgspec import structs

from weft import config
from weft.api.client.encryption import ENCRYPTION_HEADER, PROBE
from weft.api.client.failover import COORDINATORS_HEADER, ROLE_HEADER, CoordinatorRole
from weft.api.client.http import SyncHttpxHttp
from weft.cli.connection import end_without_nodes, with_cluster
from weft.cli.coordinators import writer_url
from weft.cli.protection import describe_protection
from weft.client.cluster import Cluster
from weft.client.connection.command_timeout import TIMEOUT_S
from weft.config.encryption import restored_on_failure
from weft.runtime.command_failed import CommandFailed

_COORDINATOR_S: Final = 10.0
_NODES_S: Final = 30.0
"""Several heartbeats: a node learns the setting from one answer, and reports it with the next heartbeat."""
_POLL_S: Final = 0.2


@click.command()
@click.argument("setting", type=click.Choice(["on", "off"]), required=False)
@click.option("--force", is_flag=True, hidden=True, expose_value=False)  # The manual of 0.5.0 shows it.
@with_cluster
def encryption(setting: str | None, cluster: Cluster) -> None:
    """Show which links are encrypted, or turn encryption on or off.

    Change it on the coordinator's machine. Nodes and running programs switch without a restart and keep their memory.
    """
    if setting is not None:
        _switch_coordinator(cluster, setting)
    with end_without_nodes(cluster):
        has_followed = setting is None or _wait(_NODES_S, lambda: _have_nodes_followed(cluster, setting))
        protection = describe_protection(cluster.url, cluster.describe(), cluster.endpoints().endpoints)
    for line in (protection.summary, *protection.gaps):
        click.echo(line)
    if not has_followed:
        raise CommandFailed("some nodes have not switched; unset WEFT_ENCRYPTION on them")


def _switch_coordinator(cluster: Cluster, setting: str) -> None:
    """Change the file that the coordinator follows. If it does not, the file is restored. Raises CommandFailed."""
    directory = config.data_directory(os.environ)
    machine = config.read_machine(directory)
    remedy = "run this on the coordinator's machine, as root or its user, with its WEFT_DATA_DIR"
    if machine is not None and machine.coordinator is not None:
        raise CommandFailed(f"the coordinator is at {writer_url(cluster, cluster.health())}; {remedy}")
    with closing(SyncHttpxHttp(cluster.url)) as http:

        def announced(header: str = ENCRYPTION_HEADER) -> str | None:
            return http.send(structs.replace(PROBE, is_pinned=True), TIMEOUT_S).headers.get(header)

        if announced(ROLE_HEADER) == CoordinatorRole.FOLLOWER:
            writer = (announced(COORDINATORS_HEADER) or "").partition(" ")[0]
            raise CommandFailed(f"followers adopt the setting of the writer, which is {writer}; run this there")

        with restored_on_failure(directory):
            config.store_encryption(directory, cluster.secret, is_on=setting == "on")
            if not _wait(_COORDINATOR_S, lambda: announced() == setting):
                raise CommandFailed(f"the coordinator did not switch; {remedy}, and start it without WEFT_ENCRYPTION")


def _have_nodes_followed(cluster: Cluster, setting: str) -> bool:
    kinds = {member.protection for member in cluster.describe().members if member.status == "active"} - {""}
    # Nodes with certificate files use TLS either way.
    return kinds <= {"tls"} if setting == "on" else "tls" not in kinds or config.is_tls_set(os.environ)


def _wait(limit_s: float, is_done: Callable[[], bool]) -> bool:
    ends_s = time.monotonic() + limit_s
    while not is_done():
        if time.monotonic() >= ends_s:
            return False
        time.sleep(_POLL_S)
    return True
