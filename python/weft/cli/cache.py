"""`weft cache`: list, create, clear and delete caches. `cli.datasets` warms one."""

from collections.abc import Sequence

import click
from rich.table import Table

from weft.api.caches import CacheSummary
from weft.cli.connection import with_client, with_cluster
from weft.cli.lazy_group import LazyGroup
from weft.cli.options import json_option
from weft.cli.output import console, new_table, print_json
from weft.client import Client
from weft.client.cluster import Cluster
from weft.model.sizes import format_size, parse_size
from weft.model.wording import format_count


@click.group(
    cls=LazyGroup,
    modules={"warm": "weft.cli.datasets:warm_cache"},
    meant={
        "ls": "`weft cache list`",
        "flush": "`weft cache clear NAME`",
        "rm": "`weft cache delete NAME`",
        "remove": "`weft cache delete NAME`",
    },
    invoke_without_command=True,
)
@click.pass_context
def cache(context: click.Context) -> None:
    """Manage key-value caches, which use spare cluster memory."""
    if context.invoked_subcommand is None:
        context.invoke(list_caches)


@cache.command("list")
@with_client
@json_option
def list_caches(client: Client, as_json: bool) -> None:
    """List the caches, with their block, hit and eviction counts."""
    listed = client.list_caches()
    if as_json:
        print_json(listed)
    elif listed.caches:
        console().print(cache_table(listed.caches))
    else:
        click.echo("no caches; `weft cache create NAME` creates one")


@cache.command("create")
@click.argument("name")
@click.option("--size", help="Maximum size, such as 200GiB; by default all free lent memory.")
@with_client
@json_option
def create_cache(name: str, size: str | None, client: Client, as_json: bool) -> None:
    """Create or resize a cache. Memory is allocated as blocks are stored."""
    made = client.define_cache(name=name, size_bytes=None if size is None else parse_size(size))
    if as_json:
        print_json(made)
        return
    limit = "all free lent memory" if made.size_bytes is None else f"at most {format_size(made.size_bytes)}"
    click.echo(f"cache {made.name} may use {limit}, on {format_count(len(made.lenders), 'machine')}")
    if not made.lenders:
        click.echo("no machine is lending memory, so every lookup misses; see `weft status`", err=True)


@cache.command("clear")
@click.argument("name")
@with_cluster
def clear_cache(name: str, cluster: Cluster) -> None:
    """Remove all entries from a cache without deleting it."""
    # Opening a cache that does not exist would create it.
    cluster.ask(cluster.coordinator.cache(name))
    with cluster.cache(name) as opened:
        opened.clear()
    click.echo(f"cache {name} is empty")


@cache.command("delete")
@click.argument("name")
@with_client
def delete_cache(name: str, client: Client) -> None:
    """Delete a cache and its entries."""
    client.delete_cache(name=name)
    click.echo(f"cache {name} is deleted")


def cache_table(caches: Sequence[CacheSummary]) -> Table:
    """Each cache in a line."""
    has_source = any(one.counts.source_bytes for one in caches)
    headings = ("cache", ">size", ">used", ">blocks", ">hits", ">misses", ">hit rate", ">evicted", ">oldest")
    table = new_table(*headings, *[">from source"] * has_source, no_wrap=True)
    for one in caches:
        counts = one.counts
        asked = counts.hits + counts.misses
        table.add_row(
            one.name,
            "-" if one.size_bytes is None else format_size(one.size_bytes),
            format_size(counts.used_bytes),
            *(f"{count:,}" for count in (counts.blocks, counts.hits, counts.misses)),
            f"{counts.hits / asked:.0%}" if asked else "-",
            f"{counts.evictions:,}",
            _duration(counts.oldest_ms // 1_000) if counts.blocks else "-",
            *[format_size(counts.source_bytes) if counts.source_bytes else "-"] * has_source,
        )
    return table


def _duration(seconds: int) -> str:
    return f"{seconds} s" if seconds < 120 else f"{seconds // 60} min" if seconds < 7_200 else f"{seconds // 3_600} h"
