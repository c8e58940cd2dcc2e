"""`weft quota`: set, list and remove the limits on each user's memory."""

from typing import Final

import click

from weft.api.quotas import QuotaList, UserQuota
from weft.cli.connection import with_client
from weft.cli.lazy_group import LazyGroup
from weft.cli.options import json_option
from weft.cli.output import console, new_table, print_json
from weft.client import Client
from weft.model.quota import EVERY_USER
from weft.model.sizes import format_size, parse_size

_NO_USER: Final = "(no user)"
_default_option = click.option(
    "--default", "is_default", is_flag=True, help="In place of USER: the quota of each user who has no own one."
)


@click.group(
    cls=LazyGroup,
    modules={},
    meant={"ls": "`weft quota list`", "rm": "`weft quota remove USER`", "delete": "`weft quota remove USER`"},
    invoke_without_command=True,
)
@click.pass_context
def quota(context: click.Context) -> None:
    """Limit the memory that each user may hold.

    Users report their own names, so quotas prevent accidents, not attacks.
    """
    if context.invoked_subcommand is None:
        context.invoke(list_quotas)


@quota.command("list")
@with_client
@json_option
def list_quotas(client: Client, as_json: bool) -> None:
    """List each user's quota and use, with replicas and jobs."""
    listed = client.list_quotas()
    if as_json:
        print_json(listed)
        return
    if listed.users:
        table = new_table("user", ">quota", ">held", "note")
        for row in listed.users:
            table.add_row(
                row.user or _NO_USER, _describe_limit(row), format_size(row.held_bytes), _describe_excess(row)
            )
        console().print(table)
    if listed.default_bytes is None:
        click.echo("no default quota; `weft quota set --default SIZE` sets one")
    else:
        click.echo(f"the default quota is {format_size(listed.default_bytes)}")


@quota.command("set")
@click.argument("words", metavar="[USER] SIZE", nargs=-1)
@_default_option
@with_client
def set_quota(words: tuple[str, ...], is_default: bool, client: Client) -> None:
    """Set the quota of USER, a login name, to SIZE, such as 200GiB. One below the use deletes nothing."""
    if len(words) != (1 if is_default else 2):
        raise click.UsageError("give USER and SIZE, or --default and SIZE")
    user, size_bytes = EVERY_USER if is_default else words[0], parse_size(words[-1])
    listed = client.set_quota(user=user, size_bytes=size_bytes)
    click.echo(f"{'each user without an own quota' if user == EVERY_USER else user} may hold {format_size(size_bytes)}")
    _warn_of_excess(listed, user)
    login = user.rpartition("@")[0]
    if login and any(row.user == login for row in listed.users):
        click.echo(f"this does not limit {login}: USER is a login name, without a host", err=True)


@quota.command("remove")
@click.argument("user", required=False)
@_default_option
@with_client
def remove_quota(user: str | None, is_default: bool, client: Client) -> None:
    """Remove the own quota of USER, who then has the default."""
    if is_default == (user is not None):
        raise click.UsageError("give either USER or --default")
    user = EVERY_USER if user is None else user
    listed = client.remove_quota(user=user)
    if user == EVERY_USER:
        click.echo("users without an own quota have no limit")
    elif listed.default_bytes is None:
        click.echo(f"{user} has no limit")
    else:
        click.echo(f"{user} has the default quota of {format_size(listed.default_bytes)}")
    _warn_of_excess(listed, user)


def _warn_of_excess(listed: QuotaList, changed: str) -> None:
    for row in listed.users:
        is_concerned = not row.has_own_quota if changed == EVERY_USER else row.user == changed
        if is_concerned and (excess := _describe_excess(row)):
            click.echo(f"{row.user or _NO_USER} holds {format_size(row.held_bytes)}: {excess}", err=True)


def _describe_limit(row: UserQuota) -> str:
    if row.quota_bytes is None:
        return "-"
    return format_size(row.quota_bytes) + ("" if row.has_own_quota else " (default)")


def _describe_excess(row: UserQuota) -> str:
    if row.quota_bytes is None:
        return ""
    if (excess_bytes := row.held_bytes - row.quota_bytes) > 0:
        return f"over the quota by {format_size(excess_bytes)}, and gets no more"
    if (excess_bytes := excess_bytes + row.pending_bytes) > 0:
        return f"over the quota by {format_size(excess_bytes)} once a second machine adds replicas"
    return ""
