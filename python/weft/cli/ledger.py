"""`weft ledger`: shows, checks and rebuilds the log."""

import time
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from itertools import chain
from typing import Any

import click
from rich.table import Table

from weft.cli.connection import with_client
from weft.cli.options import json_option
from weft.cli.output import console, new_table, print_json
from weft.cli.servers import exec_module
from weft.client import Client
from weft.model.sizes import format_size
from weft.runtime.command_failed import CommandFailed

_PAGE = 1_000


def _location_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that say where the log is. They reach the coordinator's program under the same names."""
    data_dir = click.option(
        "--data-dir",
        metavar="DIRECTORY",
        help="The data directory; by default WEFT_DATA_DIR, or the standard location.",
    )
    journal = click.option(
        "--journal", metavar="URL", help="The journal; by default WEFT_JOURNAL, or sqlite in the data directory."
    )
    return data_dir(journal(command))


@click.group()
def ledger() -> None:
    """Inspect, verify and rebuild the event log."""


@ledger.command()
@with_client
@json_option
def status(client: Client, as_json: bool) -> None:
    """Show the log's committed and replicated positions, and the replication backlog."""
    shown = client.show_ledger()
    if as_json:
        print_json(shown)
        return
    click.echo(f"committed up to position {shown.committed_position}, available up to {shown.available_position}")
    if shown.da_state is None:
        click.echo("no data availability layer is configured: responses wait only for the journal")
        return
    click.echo(f"availability is {shown.da_state}{_since(shown.since)}; responses wait for {shown.acknowledgement}")
    click.echo(
        f"{shown.pending} blobs pending, {shown.stuck} of them stuck, {shown.unshipped} batches being shipped; "
        f"{shown.failover_count} failovers, {shown.reconciliation_count} reconciliations since the coordinator started"
    )
    if shown.trouble:
        click.echo(f"writes are blocked: {shown.trouble}")
    for branch in shown.branches:
        click.echo(f"the log has another {branch}. To choose one, stop the coordinator and run: weft ledger branches")


@ledger.command()
@with_client
@json_option
def layers(client: Client, as_json: bool) -> None:
    """Show the health, writability and request counts of each data availability layer (log replica)."""
    shown = client.show_ledger().layers
    if as_json:
        print_json(shown)
    elif shown:
        console().print(layer_table(shown))
        for layer in shown:
            if layer.trouble:
                click.echo(f"{layer.role} ({layer.name}) is not accepting writes: {layer.trouble}")
    else:
        click.echo("no data availability layer is configured; set DA_RPC_URL and DA_NAMESPACE, or USE_MOCK_DA=true")


def layer_table(shown: list[Any]) -> Table:
    """A table with one line per layer."""
    table = new_table("role", "layer", "health", "writes", ">puts", ">errors", ">put, mean", no_wrap=True)
    for layer in shown:
        counts = layer.counts
        table.add_row(
            layer.role,
            layer.name,
            layer.health or "not checked yet",
            "here" if layer.is_active else "-",
            f"{counts.post_count:,}",
            f"{counts.error_count:,}",
            f"{counts.avg_post_latency_us / 1000:,.1f} ms",
        )
    return table


def _since(at_ms: int | None) -> str:
    return "" if at_ms is None else f" for {max(0.0, time.time() - at_ms / 1000):,.0f} s"


@ledger.command()
@click.option("--limit", type=click.IntRange(1), default=100, show_default=True, help="How many to show.")
@with_client
@json_option
def pending(limit: int, client: Client, as_json: bool) -> None:
    """List the blobs waiting to be copied from a fallback layer to the primary layer, in copy order."""
    _show_pending(client, limit, as_json, stuck=None, nothing="nothing is pending")


@ledger.command()
@click.option("--retry", is_flag=True, help="Retry them now, along with all other pending blobs.")
@click.option("--limit", type=click.IntRange(1), default=100, show_default=True, help="How many to show.")
@with_client
@json_option
def stuck(retry: bool, limit: int, client: Client, as_json: bool) -> None:
    """List the blobs that have exhausted their retries for copying to the primary layer."""
    if not retry:
        _show_pending(client, limit, as_json, stuck=True, nothing="nothing is stuck")
        return
    report = client.reconcile()
    if as_json:
        print_json(report)
    else:
        click.echo(f"{report.blobs_reconciled} of {report.blobs_processed} blobs copied to the primary")
    if not report.success:
        first = f"; the first: {report.errors[0]}" if report.errors else ""
        raise CommandFailed(f"{report.blobs_failed} blobs failed{first}")


def _show_pending(client: Client, limit: int, as_json: bool, *, stuck: bool | None, nothing: str) -> None:
    lines = list(_read_pending(client, limit, stuck))
    if as_json:
        print_json(lines)
        return
    if not lines:
        click.echo(nothing)
        return
    console().print(_pending_table(lines))
    whole = client.show_ledger()
    left = (whole.stuck if stuck else whole.pending) - len(lines)
    if left > 0:
        click.echo(f"and {left} more; --limit shows more of them")


def _read_pending(client: Client, limit: int, stuck: bool | None) -> Iterator[Any]:
    after = 0
    while limit > 0:
        page = client.list_pending(after=after, limit=min(limit, _PAGE), stuck=stuck).blobs
        if not page:
            return
        yield from page
        limit -= len(page)
        after = page[-1].sequence


def _pending_table(lines: list[Any]) -> Table:
    table = new_table("commitment", "stored in", "since", ">size", ">position", ">retries", "last error")
    for line in lines:
        table.add_row(
            line.commitment[:16],
            line.source,
            datetime.fromtimestamp(line.stored_at / 1000, UTC).isoformat(timespec="seconds"),
            format_size(line.size_bytes),
            "-" if line.position is None else str(line.position),
            f"{line.retry_count}{' (stuck)' if line.stuck else ''}",
            line.last_error or "-",
        )
    return table


@ledger.command()
@click.option(
    "--from",
    "source",
    default="layers",
    show_default=True,
    metavar="SOURCE",
    help="A layer name, a comma-separated list, `layers` for all configured layers, or `journal`.",
)
@_location_options
@click.option("--cluster", metavar="ID", help="The cluster's id or an id prefix, if the layers hold several clusters.")
@click.option(
    "--publisher",
    metavar="KEY",
    help="The public key of a lost secret, from the coordinator's error. Its log continues under the new secret.",
)
@click.option(
    "--list", "only_lists", is_flag=True, help="List the clusters whose logs are in the layers, and change nothing."
)
@click.option(
    "--force",
    is_flag=True,
    help="Discard acknowledged batches that are missing or damaged; a copy of the old data is kept.",
)
def rebuild(source: str, *, only_lists: bool, force: bool, **location: str | None) -> None:
    """Rebuild this machine's journal and snapshots from the data availability layers, or repair the journal.

    Stop the coordinator first. Fails if the log lacks a batch that this machine recorded as acknowledged. The old data
    is kept under another name. Prints the final position and state digest.
    """
    work = ["--list-logs" if only_lists else "--rebuild-from", source]
    _run_offline([*work, "--force"] if force else work, location)


@ledger.command()
@_location_options
def begin(**location: str | None) -> None:
    """Start a new, empty log; any existing log is kept, but no longer used. Stop the coordinator first.

    A coordinator without a journal restores the log from its data availability layers. This command starts a new
    cluster instead. The old journal is renamed, and the old log stays in the layers. Run it before a new
    cluster's first start on Celestia, with the coordinator's environment, to skip the search of a week of blocks.
    """
    _run_offline(["--begin-log"], location)


@ledger.command()
@_location_options
def branches(**location: str | None) -> None:
    """List the branches of a forked log. Stop the coordinator first.

    A log forks when a coordinator continues an older copy while the layer with the newer part is down.
    """
    _run_offline(["--list-branches"], location)


@ledger.command()
@click.argument("branch")
@_location_options
@click.option("--cluster", metavar="ID", help="The cluster's id or an id prefix, if the layers hold several clusters.")
def choose(branch: str, **location: str | None) -> None:
    """Resolve a fork by making BRANCH the authoritative log. Stop the coordinator first. Nothing is deleted.

    `weft ledger branches` lists the branches; an id prefix is enough. The others are kept in the data directory and can
    be chosen later.
    """
    _run_offline(["--choose-branch", branch], location)


@ledger.command()
@_location_options
@click.option(
    "--force", is_flag=True, help="Also accept batches that this secret has not signed, as after it was replaced."
)
def authenticate(*, force: bool, **location: str | None) -> None:
    """Accept the journal as it is, and sign it with this secret from now on.

    Run it with --force after you have replaced the secret without a rotation.
    With SQLite, stop the coordinator first; with NATS or PostgreSQL, they may keep running.
    """
    _run_offline(["--authenticate", "--force"] if force else ["--authenticate"], location)


def _run_offline(work: list[str], location: Mapping[str, str | None]) -> None:
    """Replace this process by the coordinator's program, which does the work and ends."""
    given = {f"--{name.replace('_', '-')}": value for name, value in location.items() if value is not None}
    exec_module("weft.coordinator", [*work, *chain.from_iterable(given.items())])


@ledger.command()
@with_client
@json_option
def state(client: Client, as_json: bool) -> None:
    """Show the coordinator's log position, state hashes and record counts."""
    found = client.show_state()
    if as_json:
        print_json(found, on_one_line=True)
        return
    click.echo(f"position      {found.position}, the log begins at {found.oldest}, {found.events} events")
    click.echo(
        f"term          {found.term}, written by "
        f"{found.writer}{('' if found.writes else ', this coordinator is a follower')}"
    )
    click.echo(f"log digest    {found.log_digest}")
    click.echo(f"state digest  {found.state_digest}")
    click.echo(f"snapshot      {found.snapshot or '-'}")
    click.echo("holds         " + ", ".join(f"{count} {noun}" for noun, count in found.counts.items()))


@ledger.command()
@click.option(
    "--from",
    "source",
    default="journal",
    show_default=True,
    metavar="SOURCE",
    help="`journal`, a layer name, a comma-separated list, or `layers` for all layers.",
)
@with_client
@json_option
def verify(source: str, client: Client, as_json: bool) -> None:
    """Replay the journal or data availability layers, and compare the result with the live state byte for byte."""
    report = client.rebuild_state(source=source)
    if as_json:
        print_json(report, on_one_line=True)
    else:
        click.echo(f"{report.source}: {report.events} events up to position {report.position}, {report.took_ms} ms")
        if report.passed_over:
            click.echo(
                f"skipped       {report.passed_over} of {report.blobs} blobs that are not part of this log: posted by "
                "programs, from other clusters, or damaged"
            )
        if report.behind:
            click.echo(f"behind        {report.behind} batches are not shipped there yet")
        click.echo(f"state digest  {report.state_digest}")
        for doubt in report.doubts:
            click.echo(f"warning       {doubt}")
        for line in report.mended:
            click.echo(f"mended        {line}")
    if not report.same:
        raise CommandFailed(f"the state rebuilt from {report.source} differs from this coordinator's state")
    if report.mended:
        raise CommandFailed(
            f"{report.source} was missing part of the log, which has been shipped again; rerun the verification"
        )
    if not as_json:
        click.echo("matches the live state")


@ledger.command()
@with_client
def snapshot(client: Client) -> None:
    """Take and replicate a snapshot of the state, so that a restore need not replay earlier log entries."""
    taken = client.take_snapshot()
    where = "on the coordinator's disk and in the layers" if taken.available else "only on the coordinator's disk"
    click.echo(f"the state at position {taken.position} is {where}")
