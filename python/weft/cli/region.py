"""`weft region`: list, show, create and seal regions. `cli.region_data` moves their content."""

from contextlib import nullcontext

import click
from msgspec import structs
from rich.table import Table

from weft.api.regions import AttachmentInfo, ExtentInfo, RegionInfo
from weft.cli.connection import end_without_nodes, with_cluster
from weft.cli.item_tables import item_table, risk_table
from weft.cli.lazy_group import LazyGroup
from weft.cli.options import json_option, named_replicas_option
from weft.cli.output import console, new_table, print_json
from weft.cli.region_delete import delete_regions
from weft.cli.state_words import condition_words, region_title
from weft.client.cluster import Cluster
from weft.model.sizes import format_size
from weft.runtime.command_failed import CommandFailed

_BAR = 20
# `weft region show` names every machine of a region.
_NAMED_MAX = 4


@click.group(
    cls=LazyGroup,
    meant={"ls": "`weft region list`", "rm": "`weft region delete NAME`", "remove": "`weft region delete NAME`"},
)
def region() -> None:
    """Manage regions: named ranges of cluster memory."""


@region.command("list")
@with_cluster
@json_option
def list_regions(cluster: Cluster, as_json: bool) -> None:
    """List the regions, arrays, shared values and jobs, with their owner, age and last use."""
    with nullcontext() if as_json else end_without_nodes(cluster):
        listed = cluster.capacity()
    items = cluster.ask(cluster.coordinator.items())
    if as_json:
        print_json(structs.asdict(listed) | {"items": items})
        return
    if items:
        attached = {info.alias or info.name: _attachments(info) for info in listed.regions}
        console().print(item_table(items, attached=attached))
    else:
        click.echo(f"no regions; {format_size(listed.free_bytes)} of {format_size(listed.lent_bytes)} lent are free")
    if risks := cluster.ask(cluster.coordinator.risks()).machines:
        console().print(risk_table(risks))


@region.command("create")
@click.argument("name")
@click.argument("size")
@click.option("--lenders", type=click.IntRange(min=1), help="Stripe it across at most this many machines.")
@named_replicas_option
@with_cluster
@json_option
def create_region(
    name: str, size: str, lenders: int | None, replicas: int | None, cluster: Cluster, as_json: bool
) -> None:
    """Create a region and wait until its lenders have reserved the memory."""
    made = cluster.region(name, size=size, lenders=lenders, replicas=replicas).wait_ready()
    if as_json:
        print_json(made.info)
    else:
        click.echo(f"region {made.name}, {format_size(made.size_bytes)} over {_lenders(made.info)}, is {made.state}")


@region.command("show")
@click.argument("name")
@with_cluster
@json_option
def show_region(name: str, cluster: Cluster, as_json: bool) -> None:
    """Show where each extent of a region is stored, and its remote read rate."""
    info = cluster.ask(cluster.coordinator.region(name))
    if as_json:
        print_json(info)
        return
    console().print(_region_table(info))
    if info.created_by is not None:
        click.echo(f"created by {info.created_by}, as reported by the client")
    table = new_table(">extent", ">size", "on", ">reads/s", "heat", ">read latency")
    rates = {extent.index: extent.heat.reads_per_s for extent in _extents(info) if extent.heat is not None}
    hottest = max(rates.values(), default=0.0)
    for extent in _extents(info):
        rate = rates.get(extent.index, 0.0)
        table.add_row(
            str(extent.index),
            format_size(extent.size_bytes),
            _homes(info, extent),
            f"{rate:.0f}",
            "█" * round(_BAR * rate / hottest) if hottest else "",
            f"{extent.heat.read_us:.0f} µs" if extent.heat is not None and extent.heat.read_us else "-",
        )
    console().print(table)


@region.command("seal")
@click.argument("name")
@with_cluster
def seal_region(name: str, cluster: Cluster) -> None:
    """Make a region read-only, so that any number of programs can read it."""
    cluster.region(name).seal()
    click.echo(f"region {name} is sealed; `weft region unseal {name}` undoes this")


@region.command("unseal")
@click.argument("name")
@with_cluster
def unseal_region(name: str, cluster: Cluster) -> None:
    """Make a sealed region writable again."""
    cluster.region(name).unseal()
    click.echo(f"region {name} is writable")


region.add_command(delete_regions)


@region.command("detach")
@click.argument("name")
@click.option("--holder", help="Only the attachments of this holder, as `weft region list` shows it.")
@with_cluster
@json_option
def detach_region(name: str, holder: str | None, cluster: Cluster, as_json: bool) -> None:
    """Revoke a region's attachment leases, even those of running processes; unflushed writes are lost."""
    open_ones = cluster.ask(cluster.coordinator.region(name)).attachments
    closing = [attachment for attachment in open_ones if holder in (None, attachment.holder)]
    # A shared attachment is in no writer's way, and closing the last one deletes a temporary array.
    closing = [attachment for attachment in closing if attachment.mode != "shared"] or closing
    if holder is not None and not closing:
        holders = ", ".join(attachment.holder for attachment in open_ones) or "no program"
        raise CommandFailed(f"region {name} is not attached by {holder}; it is attached by {holders}")
    for attachment in closing:
        cluster.ask(cluster.coordinator.detach(name, attachment.attachment_id))
    if as_json:
        closed = [{"attachment_id": attachment.attachment_id, "holder": attachment.holder} for attachment in closing]
        print_json({"name": name, "closed": closed}, on_one_line=True)
    else:
        holders = ", ".join(f"{attachment.mode} by {attachment.holder}" for attachment in closing)
        click.echo(f"region {name}: closed {holders}" if closing else f"region {name} is not attached")


def _extents(info: RegionInfo) -> list[ExtentInfo]:
    return [extent for band in info.layout.bands for extent in band.extents]


def _homes(info: RegionInfo, extent: ExtentInfo) -> str:
    if extent.index in info.lost_extents:
        return "lost"
    copying = [f"{copy.node_id} (copying)" for copy in extent.copies]
    return ", ".join([replica.node_id for replica in extent.replicas] + copying)


def _region_table(info: RegionInfo) -> Table:
    table = new_table("region", ">size", ">replicas", "state", "lenders", "attached")
    table.add_row(
        region_title(info),
        format_size(info.size_bytes),
        str(info.replicas),
        condition_words(info),
        _lenders(info),
        _attachments(info) or "-",
    )
    return table


def _lenders(info: RegionInfo) -> str:
    names = sorted({replica.node_id for extent in _extents(info) for replica in extent.replicas})
    more = [f"{len(names) - _NAMED_MAX} more"] if len(names) > _NAMED_MAX + 1 else []
    return ", ".join([*names[: _NAMED_MAX if more else None], *more])


def _attachments(info: RegionInfo) -> str:
    return "\n".join(map(_attached, info.attachments))


def _attached(attachment: AttachmentInfo) -> str:
    """The program that attached the region, how much of it is in that program's memory, and its faults."""
    who = f"{attachment.mode} by {attachment.holder}"
    reported = attachment.reported
    if reported is None or not reported.budget_bytes:
        return who
    here = f"{format_size(reported.resident_bytes)} of {format_size(reported.budget_bytes)} local"
    if (use := attachment.compressed) is not None and use.size_bytes:
        here += f" ({format_size(use.memory_bytes)} of it holds {format_size(use.size_bytes)} compressed)"
    waited_s = reported.remote_fault_us_sum / 1_000_000
    return f"{who}, {here}, {reported.remote_faults:,} faults took {waited_s:,.1f} s"
