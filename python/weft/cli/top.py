"""`weft top`: machines, jobs, regions, traffic and the log, live in the terminal. The page at /ui shows the same."""

import shutil
import time
from collections.abc import Sequence
from typing import Final

import click
from msgspec.structs import replace
from rich.console import Group, RenderableType
from rich.live import Live
from rich.table import Table
from rich.text import Text

from weft.api.caches import CacheSummary
from weft.api.overview import (
    ClusterOverview,
    JobOverview,
    LogLine,
    NodeOverview,
    OverviewPart,
    ReceiptsOverview,
    RegionOverview,
)
from weft.cli.connection import with_client
from weft.cli.keyboard import keyboard
from weft.cli.options import json_option
from weft.cli.output import console, print_json
from weft.cli.state_words import failed_job_words, headline, lending_words
from weft.client import Client
from weft.client.connection.command_timeout import TIMEOUT_S
from weft.jobs.diagnostics.stalls import STALLED_PART_MIN
from weft.model.errors import WeftError
from weft.model.region import GUEST_PREFIX
from weft.model.sizes import format_size
from weft.model.wording import format_count

_EVERY_S: Final = 1.0
_COLOURS: Final = {
    "online": "green",
    "healthy": "green",
    "degraded": "yellow",
    "unknown": "yellow",
    "draining": "yellow",
    "suspect": "yellow",
    "offline": "red",
    "lost": "red",
    "failed": "red",
    "unreachable": "red",
}
_BAR: Final = 12
_GAP: Final = 2
_HOST_COLUMNS_MIN: Final = 100
"""A narrower terminal has no space for both the host and the command."""
_PAGING_COLUMNS_MIN: Final = 120
_TROUBLES_MAX: Final = 2
_LENDING_PART: Final = 5
"""The part of the screen for machines that lend less than they may."""
_HEADINGS: Final = 8
"""Lines that are neither nodes, regions nor events."""


@click.command()
@with_client
@json_option
def top(client: Client, as_json: bool) -> None:
    """Monitor machines, jobs, regions and traffic. Press q or Ctrl-C to exit."""
    shown: OverviewPart = client.call("show_overview", timeout=TIMEOUT_S)
    if as_json:
        print_json(shown)
        return
    out = console()
    if not out.is_terminal:
        out.print(draw(shown, lines=10_000, columns=out.width))
        return
    trouble = ""
    with Live(console=out, screen=True, auto_refresh=False) as live, keyboard() as is_pressed:
        while True:
            columns, lines = shutil.get_terminal_size()
            live.update(draw(shown, lines=lines, columns=columns, trouble=trouble), refresh=True)
            try:
                if is_pressed(b"qQ", _EVERY_S):
                    return
                shown, trouble = client.call("show_overview", timeout=TIMEOUT_S), ""
            except KeyboardInterrupt:
                return
            except WeftError as error:
                if not error.temporary:
                    raise
                trouble = str(error)


def draw(shown: OverviewPart, *, lines: int, columns: int = 80, trouble: str = "") -> RenderableType:
    """The whole screen, as many lines high. Names of users are text here, never markup."""
    cluster, nodes, jobs = shown.cluster, shown.nodes or [], shown.jobs or []
    regions = _without_those_of_jobs(shown.regions or [], jobs)
    assert cluster is not None, "the whole summary has the totals"
    guests, compressed = _guests(regions), _compressed(regions)
    alerts = [trouble] * bool(trouble) + [headline(cluster.troubles)] * bool(cluster.troubles)
    alerts += map(failed_job_words, (shown.failed_jobs or [])[:_TROUBLES_MAX])
    space = max(3, lines - _HEADINGS - len(alerts) - (guests is not None) - (compressed is not None))
    lending = _lending(nodes)[: space // _LENDING_PART]
    space -= len(lending)
    job_lines = min(len(jobs), max(1, space // 3))
    space -= job_lines + bool(jobs)
    caches = (shown.caches or [])[: space // _LENDING_PART]
    space -= len(caches) + bool(caches)
    region_lines = min(len(regions), space // 3)
    log_lines = min(len(shown.log or []), space // 3)
    node_lines = max(1, space - region_lines - log_lines)
    traffic = {one.id: one.bytes_per_s for one in shown.busy or []}
    parts: list[RenderableType] = [Text(one, style="bold red", overflow="ellipsis", no_wrap=True) for one in alerts]
    parts.append(_totals(cluster))
    if shown.receipts is not None:
        parts.append(_receipts(shown.receipts))
    if guests is not None:
        parts.append(guests)
    parts.append(_nodes(nodes[:node_lines], traffic, columns))
    parts += lending
    troubles = [node.trouble for node in nodes if node.trouble]
    parts += [Text(one, style="red") for one in troubles[:_TROUBLES_MAX]]
    if jobs:
        parts.append(_jobs(jobs[:job_lines], columns))
    if regions:
        parts.append(_regions(regions[:region_lines], columns))
    if caches:
        parts.append(_caches(caches, columns))
    if compressed is not None:
        parts.append(compressed)
    if log_lines:
        parts.append(_log((shown.log or [])[-log_lines:], columns))
    return Group(*parts)


def _totals(cluster: ClusterOverview) -> Text:
    return Text(
        f"{cluster.name or 'no cluster yet'}: {cluster.nodes_online} of {cluster.nodes} machines online, "
        f"{format_size(cluster.held_bytes)} of {format_size(cluster.lent_bytes)} used\n"
        f"{cluster.faults_per_s:,.0f} faults/s, {cluster.transfers_per_s:,.0f} transfers/s, "
        f"{format_size(round(cluster.bytes_per_s))}/s, {cluster.objects:,} objects"
        + (f", {cluster.objects_short:,} under-replicated" if cluster.objects_short else "")
    )


def _guests(regions: list[RegionOverview]) -> Text | None:
    """The virtual machines that run, each with its machine."""
    running = [
        f"{region.name.removeprefix(GUEST_PREFIX)} on {', '.join(region.holders)}"
        for region in regions
        if region.name.startswith(GUEST_PREFIX) and region.holders
    ]
    if not running:
        return None
    return Text(f"{format_count(len(running), 'VM')}: {'; '.join(running)}", overflow="ellipsis", no_wrap=True)


def _receipts(receipts: ReceiptsOverview) -> Text:
    committee = receipts.committee
    silent = [one.address for one in committee.members if one.state in ("disconnected", "failed")]
    faulty = [one.address for one in committee.members if one.fault is not None]
    return Text(
        f"{receipts.signed:,} of {receipts.requested:,} receipts signed"
        + (f", faulty: {' '.join(faulty)}" if faulty else "")
        + (f", no response from {' '.join(silent)}" if silent else ""),
        overflow="ellipsis",
        no_wrap=True,
    )


def _nodes(nodes: list[NodeOverview], traffic: dict[str, float], columns: int) -> Table:
    rows = []
    for node in nodes:
        share = node.held_bytes / node.lent_bytes if node.lent_bytes else 0.0
        filled = round(min(1.0, share) * _BAR)
        # With both the bar and what it gave back, a row would be wider than 80 columns.
        bar = "" if node.given_back_bytes else f"{'█' * filled}{'░' * (_BAR - filled)} "
        held = f"{bar}{format_size(node.held_bytes)} of {format_size(node.lent_bytes)}"
        rows.append(
            [
                Text(node.id),
                _state(node.status),
                Text((held if node.lent_bytes else "lends nothing") + _given_back(node)),
                _rate(traffic.get(node.id)),
            ]
        )
    return _table(("~machine", "state", "used / lent memory", ">traffic"), rows, columns)


def _lending(nodes: list[NodeOverview]) -> list[Text]:
    """A line for each machine that lends much less than usual, latest change first. Its row has what it reclaimed."""
    return [
        Text(f"{node.id} {words}", style="dim", overflow="ellipsis", no_wrap=True)
        for node in sorted(nodes, key=lambda node: -node.lends_since_ms)
        if (words := lending_words(replace(node, given_back_bytes=0), node.lent_bytes))
    ]


def _given_back(node: NodeOverview) -> str:
    """What the machine's own programs had back so far, if anything."""
    return f", reclaimed {format_size(node.given_back_bytes)}" if node.given_back_bytes else ""


def _without_those_of_jobs(regions: list[RegionOverview], jobs: list[JobOverview]) -> list[RegionOverview]:
    """A job's row stands for its regions, unless one of them has a problem."""
    names = {job.name for job in jobs}
    return [
        region
        for region in regions
        if region.name.rpartition("/")[0] not in names or region.condition not in ("healthy", "planned", "deleting")
    ]


def _jobs(jobs: list[JobOverview], columns: int) -> Table:
    has_host, is_wide = columns >= _HOST_COLUMNS_MIN, columns >= _PAGING_COLUMNS_MIN
    rows = [
        [
            Text(job.command),
            *[Text(job.holder)] * has_host,
            *(
                Text(format_size(one))
                for one in (job.budget_bytes, job.local_bytes, job.compressed_bytes, job.remote_bytes)
            ),
            *[Text(format_size(job.disk_bytes)), Text(f"{job.fetches_per_page:.1f}")] * is_wide,
            Text(f"{job.stalled:.0%}", style="yellow" if job.stalled >= STALLED_PART_MIN else ""),
        ]
        for job in jobs
    ]
    return _table(
        (
            "~job",
            *["~host"] * has_host,
            ">budget",
            ">local",
            ">compressed",
            ">remote",
            *[">disk", ">fetches"] * is_wide,
            ">stalled",
        ),
        rows,
        columns,
    )


def _regions(regions: list[RegionOverview], columns: int) -> Table:
    rows = [
        [
            Text(" ".join(filter(None, (region.alias or region.name, region.array)))),
            _state(region.condition),
            Text(format_size(region.size_bytes)),
            Text(", ".join(region.holders) or "-"),
            Text(f"{region.faults_per_s:,.0f}" if region.holders else "-"),
            _rate(region.bytes_per_s),
        ]
        for region in regions
    ]
    return _table(("~region", "state", ">size", "~attached", ">faults/s", ">traffic"), rows, columns)


def _caches(caches: list[CacheSummary], columns: int) -> Table:
    rows = [
        [
            Text(one.name),
            Text(format_size(one.counts.used_bytes)),
            Text(f"{one.counts.hits / asked:.0%}" if (asked := one.counts.hits + one.counts.misses) else "-"),
            Text(format_size(one.counts.source_bytes) if one.counts.source_bytes else "-"),
        ]
        for one in caches
    ]
    return _table(("~cache", ">used", ">hit rate", ">from source"), rows, columns)


def _compressed(regions: list[RegionOverview]) -> Text | None:
    """Where the memory of the programs is, if some of it is compressed."""
    compressed_bytes = sum(region.compressed_bytes for region in regions)
    if not compressed_bytes:
        return None
    memory_bytes = sum(region.compressed_memory_bytes for region in regions)
    uncompressed_bytes = max(0, sum(region.local_bytes for region in regions) - memory_bytes)
    return Text(
        f"attached: {format_size(uncompressed_bytes)} uncompressed, {format_size(compressed_bytes)} compressed "
        f"(saves {format_size(max(0, compressed_bytes - memory_bytes))}), "
        f"{format_size(sum(region.away_bytes for region in regions))} remote",
        overflow="ellipsis",
        no_wrap=True,
    )


def _log(lines: list[LogLine], columns: int) -> Table:
    rows = [
        [Text(time.strftime("%H:%M:%S", time.localtime(line.at_ms / 1_000))), Text(f"{line.kind} {line.about}")]
        for line in lines
    ]
    return _table(("time", "~log"), rows, columns)


def _rate(bytes_per_s: float | None) -> Text:
    return Text(f"{format_size(round(bytes_per_s))}/s" if bytes_per_s else "-")


def _state(status: str) -> Text:
    return Text(status, style=_COLOURS.get(status, ""))


def _table(headings: Sequence[str], rows: list[list[Text]], columns: int) -> Table:
    """A heading that begins with `>` aligns right. Only those with `~` are cut to fit, so numbers keep their units."""
    names = [heading.lstrip(">~") for heading in headings]
    widths = [max([len(name), *(row[index].cell_len for row in rows)]) for index, name in enumerate(names)]
    cut = [index for index, heading in enumerate(headings) if heading.startswith("~")]
    for _ in range(sum(widths) + _GAP * (len(widths) - 1) - columns):
        widest = max(cut, key=widths.__getitem__)
        widths[widest] = max(1, widths[widest] - 1)
    table = Table(box=None, header_style="dim", padding=(0, _GAP, 0, 0), pad_edge=False)
    for heading, name in zip(headings, names, strict=True):
        table.add_column(name, justify="right" if heading.startswith(">") else "left", no_wrap=True)
    for row in rows:
        for index in cut:
            row[index].truncate(widths[index], overflow="ellipsis")
        table.add_row(*row)
    return table
