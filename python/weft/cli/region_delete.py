"""`weft region delete`: deletes items by name, or by their owner and last use."""

import re
import sys
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import click

from weft.api.client.own_actor import own_user
from weft.api.items import Item, ItemDetail
from weft.cli.connection import with_cluster
from weft.cli.item_tables import item_table
from weft.cli.options import json_option
from weft.cli.output import console, print_json
from weft.client.cluster import Cluster
from weft.client.regions.deletion import fence_deleted
from weft.model.attachment import Mode
from weft.model.errors import RegionInUse, RegionNotFound
from weft.model.wording import format_count, name_some
from weft.runtime.command_failed import CommandFailed

_SPAN: Final = re.compile(r"([1-9][0-9]{0,5}) ?([hdw])")
_UNIT_HOURS: Final = {"h": 1, "d": 24, "w": 168}
_HOUR_MS: Final = 3_600_000


def _parse_span(_context: click.Context, _parameter: click.Parameter, text: str | None) -> int:
    if text is None:
        return 0
    if (found := _SPAN.fullmatch(text.strip().lower())) is None:
        raise click.BadParameter(f"{text!r} is not a whole number of hours, days or weeks, such as 12h, 7d or 4w")
    return int(found[1]) * _UNIT_HOURS[found[2]] * _HOUR_MS


@click.command("delete")
@click.argument("names", nargs=-1, metavar="[NAME]...")
@click.option("--user", help="Delete what this user has created.")
@click.option(
    "--unused-for", "unused_ms", metavar="TIME", callback=_parse_span, help="Delete what was not used for, say, 7d."
)
@click.option("--yes", is_flag=True, help="Do not ask before deleting another user's data.")
@click.option("--force", is_flag=True, help="Close attachments first; their unflushed writes are lost.")
@with_cluster
@json_option
def delete_regions(
    names: Sequence[str], user: str | None, unused_ms: int, yes: bool, force: bool, cluster: Cluster, as_json: bool
) -> None:
    """Delete regions, arrays, shared values or the regions of a job, and return the memory to their lenders.

    An item must match all of NAME, --user and --unused-for that are given.
    """
    if user == "" or not (names or user or unused_ms):
        raise click.UsageError("say what to delete: one or more names, --user USER, or --unused-for TIME")
    items, is_filtered = _select(cluster, names, user, unused_ms), bool(user or unused_ms)
    # An item without an owner needs no confirmation if the user has named it.
    foreign = [item for item in items if item.owner != own_user() and (item.owner or not names)]
    if not as_json and not items:
        click.echo("nothing matches; `weft region list` shows the owners and last uses")
    elif not as_json and (foreign or is_filtered or len(items) > 1):
        console().print(item_table(items))
    if foreign and not yes:
        _confirm(items, foreign, may_ask=not as_json and _has_terminal())
    # Attached ones first: if one is refused, the rest is untouched.
    for item in sorted(items, key=lambda item: not item.holders):
        if (found := _look_again(cluster, item, unused_ms)) is None:
            click.echo(f"{item.name} was skipped: it has been used, replaced or deleted since it was listed", err=True)
            continue
        _delete(cluster, found, force=force)
        if as_json:
            print_json({"status": "deleting", "name": item.name}, on_one_line=True)
        else:
            click.echo(f"region {item.name} is being deleted")


def _has_terminal() -> bool:
    return sys.stdin.isatty()


def _select(cluster: Cluster, names: Sequence[str], user: str | None, unused_ms: int) -> list[Item]:
    """Raises RegionNotFound if a name is unknown."""
    named = {item.name: item for item in (cluster.ask(cluster.coordinator.item(name)).item for name in names)}
    if not (user or unused_ms):
        return list(named.values())
    matching = cluster.ask(cluster.coordinator.items(user=user or "", unused_ms=unused_ms))
    return [item for item in matching if not names or item.name in named]


def _confirm(items: Sequence[Item], foreign: Sequence[Item], *, may_ask: bool) -> None:
    owners = name_some({item.owner or "an unknown user" for item in foreign})
    what = f"{name_some(item.name for item in foreign)} {'belongs' if len(foreign) == 1 else 'belong'} to {owners}"
    if not may_ask:
        raise CommandFailed(f"nothing was deleted: {what}; pass --yes to delete another user's data")
    if not click.confirm(f"{what}. Delete {format_count(len(items), 'item')}?"):
        raise CommandFailed("nothing was deleted")


def _look_again(cluster: Cluster, listed: Item, unused_ms: int) -> ItemDetail | None:
    """None if the item has gone, was replaced by another of its name, or is no longer unused."""
    try:
        found = cluster.ask(cluster.coordinator.item(listed.name))
    except RegionNotFound:
        return None
    # A job's name is unique, and its time is that of the oldest region that it still has.
    is_same = listed.kind == "job" or found.item.created_at == listed.created_at
    return found if is_same and (found.item.idle_ms or 0) >= unused_ms else None


def _delete(cluster: Cluster, found: ItemDetail, *, force: bool) -> None:
    # The coordinator refuses only mappings, because a program may delete a temporary array that it holds itself.
    if not force and (holders := {one.holder for one in found.attachments if one.mode == Mode.SHARED.value}):
        raise CommandFailed(f"{found.item.name} is in use by {name_some(holders)}; --force deletes it anyway")
    for name in found.item.regions:
        # The regions of a job end by themselves.
        with suppress(RegionNotFound):
            info = cluster.ask(cluster.coordinator.region(name))
            try:
                cluster.ask(cluster.coordinator.delete_region(name, force=force))
            except RegionInUse as error:
                raise CommandFailed(f"{error}; --force closes them and discards their unflushed writes") from error
            fence_deleted(cluster, info)
