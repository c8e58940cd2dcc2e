"""`weft events`: prints the log from any position, and optionally follows it."""

import base64
from collections.abc import Iterator

import click
import msgspec

from weft.api.events import EventInfo, encode_event
from weft.cli.clean_text import echo_json
from weft.cli.connection import with_client
from weft.cli.options import json_option
from weft.client import Client
from weft.model.errors import ClusterNotFound, PositionCompacted


@click.command()
@click.option(
    "--from", "since", metavar="POSITION", help="Start after this position or event; by default with the oldest event."
)
@click.option("--follow", "-f", is_flag=True, help="Keep running and print new events.")
@with_client
@json_option
def events(since: str | None, follow: bool, client: Client, as_json: bool) -> None:
    """Print the event log."""
    try:
        names = {} if as_json else _region_names(client)
        for event in _from_oldest(client, follow) if since is None else client.events(since, follow=follow):
            if as_json:
                echo_json(encode_event(event))
            else:
                click.echo(_line(event, names))
    except KeyboardInterrupt:
        # Ctrl-C is the normal way to end this command, not a failure.
        return


def _from_oldest(client: Client, follow: bool) -> Iterator[EventInfo]:
    """All events that the coordinator has. A trimmed log lacks the first ones, and so does that of a chain."""
    has_begun = False
    try:
        for event in client.events("0", follow=follow):
            has_begun = True
            yield event
    except PositionCompacted as error:
        if has_begun:
            raise
        click.echo(f"the log starts at position {error.oldest}", err=True)
        yield from client.events(str(error.oldest - 1), follow=follow)


def _region_names(client: Client) -> dict[str, str]:
    """The names of the existing regions by id."""
    try:
        return {one.region_id: one.name for one in client.list_regions().regions}
    except ClusterNotFound:
        return {}


def _line(event: EventInfo, names: dict[str, str]) -> str:
    """An event on one line: its position, kind, and short fields.

    `names` has the names of regions by id, and takes in those of regions that the event plans.
    """
    facts: dict[str, object] = msgspec.json.decode(encode_event(event))["event"]
    if isinstance(region_id := facts.get("region_id"), str):
        if event.kind == "RegionPlanned":
            names[region_id] = str(facts["name"])
        elif region_id in names:
            del facts["region_id"]
            facts = {"region": names[region_id], **facts}
    if isinstance(node := facts.pop("node", None), dict):
        facts = {"node_id": node["node_id"], **facts}
    if isinstance(claim := facts.pop("claim", None), dict):
        workload = base64.b64decode(claim["workload_id"]).hex()
        facts = {"number": claim["number"], "workload": workload, "nodes": ",".join(claim["nodes"]), **facts}
    if isinstance(run := facts.pop("run", None), dict):
        facts = {"first": run["first"], "count": run["count"], "epoch": run["epoch"], **facts}
    if isinstance(rotation := facts.pop("rotation", None), dict):
        facts = {name: rotation[name] for name in ("serial", "phase", "is_complete")}
    fields = " ".join(
        f"{name}={value}"
        for name, value in (facts | {"by": event.actor}).items()
        if name not in ("type", "at_ms", "created_by") and value is not None and isinstance(value, str | int | float)
    )
    return f"{event.position}.{event.index}  {event.kind}  {fields}".rstrip()
