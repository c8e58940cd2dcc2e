"""Tells the person who typed `weft up` what is there now, and what to do next, here and on other machines."""

import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit

import click
from msgspec import structs

from weft import config
from weft.cli.coordinators import role_at, writer_url
from weft.client.cluster import connect as connect_to
from weft.config.machine_key import public_machine_key
from weft.config.used_journals import last_used_shared_journal
from weft.dataplane.own_address import chooses_among, own_addresses, reachable_address
from weft.machine.background import LOG_FILE
from weft.machine.lock import running_node
from weft.model.errors import Misconfigured, NodeBanned, NotFound, Unauthorized, WeftError
from weft.model.escaping import quote_word
from weft.model.url_redaction import redact

_LOOK_S = 1.0
_TRIED_S = 5.0
"""By then other nodes have tried this machine's port: connecting has a deadline of two seconds."""
_TRY_S = 0.1
_STALE_S = 1.5
_ASK_TO_JOIN = "`weft join` prints the command for the other machines, which contains the cluster's secret."
_OTHER_NETWORKS = "This machine also has {}. To use such a network, run `weft down`, then `weft up --host ADDRESS`."


def describe(directory: Path, settings: config.MachineSettings) -> None:
    """Print what is there now, and what to do next."""
    _print_state(directory, settings)
    needs_variables = config.is_secret_given(os.environ) or config.text_of(os.environ, "WEFT_JOURNAL")
    again = "again with the same variables" if needs_variables else "again"
    click.echo(f"After a reboot, run `weft up` {again}, or use `weft service install` to start at boot.")
    if (other := _other_coordinator(settings)) is not None:
        click.echo(
            f"But commands and programs in this shell look for a coordinator at {other}: unset WEFT_COORDINATOR, "
            "COORDINATOR_HOST, COORDINATOR_PORT and ORCHD_ADDR."
        )


def _other_coordinator(settings: config.MachineSettings) -> str | None:
    """The coordinator that this shell's variables name, if it is not the one of this machine's cluster."""
    named = config.coordinator_url(os.environ)
    found, own = urlsplit(named), urlsplit(settings.url)
    if named == settings.url or found.scheme == "https":
        return None  # A proxy may lead to the same one.
    with suppress(Misconfigured):
        host, own_host = (config.resolve_host(one.hostname or "", "WEFT_COORDINATOR") for one in (found, own))
        is_own = host == own_host or (settings.coordinator is None and config.is_own_address(host))
        if is_own and found.port == own.port:
            return None
    return redact(named)


def _print_state(directory: Path, settings: config.MachineSettings) -> None:
    name = running_node(directory, settings)
    url, failure = _find_writer(own_url := settings.url)
    if settings.coordinator is not None:
        click.echo(f"weft is up: node {name} of the cluster at {url}")
        if config.text_of(os.environ, "WEFT_JOURNAL"):
            click.echo(
                "This machine runs no coordinator, so WEFT_JOURNAL has no effect. To run one, use "
                "`weft down --forget`, then `weft up` with the cluster's WEFT_SECRET and without --join."
            )
        if isinstance(failure, Unauthorized):
            click.echo(f"But {failure.message}.")
            return
        if failure is not None:
            click.echo("That coordinator is not responding. The node joins as soon as it does.")
            return
        _warn_if_unreachable(directory, settings.coordinator, name)
        click.echo("`weft status` shows the cluster, and `weft down` leaves it.")
        return
    if url == settings.url:
        click.echo(f"weft is up: node {name}, and the cluster's coordinator at {url}")
    else:
        click.echo(f"weft is up: node {name}, and a coordinator that follows the writer at {url}")
        settings = structs.replace(settings, coordinator=url)
    if last_used_shared_journal(directory) and role_at(own_url) is None:
        click.echo(
            f"The coordinator is not running yet, and {directory / LOG_FILE} has the cause. If it is waiting for its "
            "journal, it starts when that responds."
        )
        return
    if failure is not None and role_at(own_url) is None:
        click.echo(f"The coordinator does not respond yet; {directory / LOG_FILE} shows its progress.")
    _warn_if_unreachable(directory, settings.url, name)
    # A batch job's log or a service's journal is not for the secret.
    invitation = invitation_lines(directory, settings) if sys.stdout.isatty() else [_ASK_TO_JOIN]
    for line in ["", *invitation, ""]:
        click.echo(line)
    click.echo("`weft status` shows the cluster, and `weft down` stops Weft on this machine.")


def _warn_if_unreachable(directory: Path, url: str, name: str) -> None:
    """Say what keeps others from this machine's memory. Waits a moment for another node to try."""
    ends_at, since = time.monotonic() + _TRIED_S, float("inf")
    with connect_to(url, timeout=_LOOK_S) as cluster, suppress(WeftError):
        try:
            with suppress(NotFound):
                cluster.ask(cluster.coordinator.admission(name, public_machine_key(directory)))
        except NodeBanned as ban:
            click.echo(f"But {ban.message}.")
            return
        while time.monotonic() < ends_at:
            members = {str(member.node_id): member for member in cluster.describe().members}
            others = [member for key, member in members.items() if key != name and member.status == "active"]
            if name in members and members[name].trouble:
                # Others may still report that they did not reach this machine before it started.
                since = min(since, time.monotonic())
                if time.monotonic() < since + _STALE_S:
                    time.sleep(_TRY_S)
                    continue
                click.echo(members[name].trouble)
                return
            if name in members and not any(member.incarnation for member in others):
                return
            if any(str(peer.node_id) == name for member in others for peer in member.peers):
                return
            time.sleep(_TRY_S)


def _find_writer(url: str) -> tuple[str, WeftError | None]:
    """The writer of the cluster at this URL; or the URL, and why no coordinator responds."""
    with connect_to(url, timeout=_LOOK_S) as cluster:
        try:
            return writer_url(cluster, cluster.health(timeout=_LOOK_S * (2 * len(cluster.urls) - 1))), None
        except WeftError as error:
            return url, error


def invitation_lines(directory: Path, settings: config.MachineSettings) -> list[str]:
    """The command for the other machines. It has the cluster's secret."""
    url, others = settings.coordinator, list[str]()
    if url is None and (advertised := config.text_of(os.environ, "WEFT_ADVERTISE")):
        url = config.parse_web_address(advertised, "WEFT_ADVERTISE")
    if url is None:
        is_found = settings.host is None or chooses_among(settings.host)
        if (host := reachable_address(settings.host) if is_found else settings.host) is not None:
            url = f"http://{config.join_address(host, settings.port)}"
            others = [one for one in own_addresses(settings.host) if one != host and (":" in one) is (":" in host)]
    secret = config.find_secret(os.environ, directory)
    if secret is None:
        return [
            "The join command contains the cluster's secret. Set WEFT_SECRET as for `weft up`, and run `weft join`."
        ]
    if url is None:
        return ["This machine has no network address, so no other machine can join it yet."]
    return [
        "On each other machine:",
        "",
        f"  weft up --join {quote_word(config.write_invitation_to(secret.decode(), url))}",
        "",
        *([_OTHER_NETWORKS.format(", ".join(others))] if others else []),
        "That command contains the cluster's secret, which gives access to all its memory and data. Keep it private.",
        *tls_lines(),
    ]


def tls_lines() -> list[str]:
    """The further steps for that machine if this cluster uses TLS."""
    if not config.is_tls_set(os.environ):
        return []
    return [
        "",
        "This cluster uses TLS: on the machine with the CA key, issue a certificate for the new machine with",
        "`weft tls issue DIRECTORY NAME`, copy ca.pem, NAME.pem and NAME.key over, and set WEFT_TLS_CA,",
        "WEFT_TLS_CERT and WEFT_TLS_KEY to them before the command. NAME is the node name: its hostname, unless",
        "--name overrides it.",
    ]
