"""`weft node list|drain|resume|remove`: shows and manages the nodes of the cluster."""

import os
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress

import click
from msgspec import Struct
from rich.table import Table

from weft import config
from weft.api.nodes import NodeMemoryInfo
from weft.api.secret import SecretStatus
from weft.cli.connection import with_client
from weft.cli.options import json_option
from weft.cli.output import console, format_age, new_table, print_json
from weft.cli.state_words import node_state
from weft.client import Client
from weft.machine.rotation.machines import machines_of, title
from weft.model.errors import WeftError
from weft.model.sizes import format_size
from weft.model.wording import format_count, name_some
from weft.runtime.command_failed import CommandFailed
from weft.runtime.progress import progress_bar

_LOOK_S = 0.2
# Until then, programs may still have to learn where the copies are.
_LOOKS_BEFORE_HINT = 50


class NodeLine(Struct, frozen=True, kw_only=True):
    """One node, with the data of all APIs."""

    node_id: str
    status: str
    zone: str
    addr: str
    capacity_gb: int
    lend_bytes: int
    free_bytes: int
    last_beat_ms_ago: int | None


class NodeLines(Struct, frozen=True, kw_only=True):
    """Every node."""

    nodes: list[NodeLine]


@click.command("list")
@with_client
@json_option
def list_nodes(client: Client, as_json: bool) -> None:
    """List all nodes and their status."""
    listed = _read_nodes(client)
    if as_json:
        print_json(listed)
    elif listed.nodes:
        console().print(_table(listed.nodes))
    else:
        click.echo("no nodes")


@click.command("drain")
@click.argument("node_id")
@click.option(
    "--wait", is_flag=True, help="Wait until other nodes have its memory and objects, so that it is safe to shut down."
)
@with_client
@json_option
def drain_node(node_id: str, wait: bool, client: Client, as_json: bool) -> None:
    """Stop assigning work to a node, and migrate its data to other nodes."""
    undo = f"`weft node resume {node_id}` undoes this"
    standing = client.drain_node(node_id=node_id)
    if wait:
        try:
            left = _wait_until_moved(client, node_id)
        except KeyboardInterrupt:
            raise CommandFailed(f"node {node_id} is still migrating its data; {undo}") from None
        if left.extents:
            raise CommandFailed(f"{_what_stays(client, left)}. Node {node_id} gets no new work; {undo}")
        if left.objects_alone:
            raise CommandFailed(
                f"node {node_id} has the only copy of {format_count(left.objects_alone, 'object')}, for which no other "
                f"node has disk space; add a machine (see `weft join`). Node {node_id} gets no new work; {undo}"
            )
    done = "holds no data that other nodes lack; it is safe to shut down" if wait else "gets no new work"
    _print(standing, as_json, f"node {node_id} {done}; {undo}")


@click.command("resume")
@click.argument("node_id")
@with_client
@json_option
def resume_node(node_id: str, client: Client, as_json: bool) -> None:
    """Resume assigning work to a drained node, or let a removed one rejoin."""
    standing = client.resume_node(node_id=node_id)
    _print(standing, as_json, f"node {node_id} " + ("may rejoin" if standing.status == "gone" else "gets work again"))


@click.command("remove")
@click.argument("node_id")
@click.option("--force", is_flag=True, help="Remove it even if it is running and has the only copy of data.")
@with_client
@json_option
def remove_node(node_id: str, force: bool, client: Client, as_json: bool) -> None:
    """Remove a node from the cluster, and keep it out; its unreplicated data is lost."""
    if not force and _is_running(client, node_id):
        held = client.show_node_memory(node_id=node_id)
        losses = [f"extents of these regions: {_count_extents(held.alone)}"] if held.alone else []
        losses += [format_count(held.objects_alone, "object")] if held.objects_alone else []
        if losses:
            raise CommandFailed(
                f"node {node_id} is running and has the only copy of {', and of '.join(losses)}; "
                f"`weft node drain {node_id} --wait` migrates them, and --force discards them"
            )
    removed = client.remove_node(node_id=node_id, ban=True)
    sequel = (
        f"It stays out until `weft up --join` runs there, or `weft node resume {node_id}` here."
        if removed.banned is True
        else "It can rejoin by registering again."
    )
    _print(
        removed,
        as_json,
        f"node {node_id} was removed; the cluster has {format_count(removed.remaining_nodes, 'node')}\n{sequel}\n"
        "It still has its credentials: only `weft secret rotate` locks out a hostile machine.",
    )
    with suppress(WeftError):  # The removal has succeeded.
        for line in _other_roles(client.show_secret_status(), node_id):
            click.echo(line, err=as_json)


def _other_roles(status: SecretStatus, node_id: str) -> Iterator[str]:
    """What still runs with the key of a removed node."""
    for machine in machines_of(status.holders).values():
        if not any(one.name == node_id for one in machine.nodes):
            continue
        # Only members have an address.
        if nodes := [title(one) for one in machine.nodes if one.status != "removed" and one.address]:
            yield (
                f"But {name_some(nodes)} has the same key, and stays: it is the same machine, or a clone. To keep "
                "that machine out, remove that node too."
            )
            continue
        for one in machine.coordinators:
            role = "the writer" if one.name == status.writer else "a follower"
            if one.status == "removed":
                yield (
                    f"Its machine still runs the coordinator {one.name}, {role}, which can control the cluster until "
                    "the secret is rotated. Stop Weft there, rotate, and replace the journal's credentials."
                )
            else:
                yield f"Its machine still runs the coordinator {one.name}, {role}, which stays."


def _is_running(client: Client, node_id: str) -> bool:
    return any(str(one.node_id) == node_id and one.status != "failed" for one in client.show_cluster().members)


def _count_extents(alone: Mapping[str, int]) -> str:
    return ", ".join(f"{name} ({count})" for name, count in sorted(alone.items()))


def _wait_until_moved(client: Client, node_id: str) -> NodeMemoryInfo:
    """Wait until no more of what a drained node holds can move, and return what is left there."""
    held: NodeMemoryInfo = client.show_node_memory(node_id=node_id)
    total_bytes, looks_since_copied = held.held_bytes, 0
    with progress_bar(f"migrating memory from {node_id}", total_bytes) as advance:
        while held.extents and held.moving:
            time.sleep(_LOOK_S)
            held = client.show_node_memory(node_id=node_id)
            advance(total_bytes - held.held_bytes)
            looks_since_copied = looks_since_copied + 1 if held.copied == held.moving else 0
            if looks_since_copied == _LOOKS_BEFORE_HINT:
                click.echo(f"copied; {node_id} keeps it until its writers flush", err=True)
    while client.list_objects(limit=1).under_replicated:
        time.sleep(_LOOK_S)
    return client.show_node_memory(node_id=node_id)


def _what_stays(client: Client, left: NodeMemoryInfo) -> str:
    """What a drained node keeps, why, and what to do about it."""
    stays = f"{format_size(left.held_bytes)} of regions stay on node {left.node_id}"
    members = client.show_cluster().members
    others = sum(one.status == "active" and one.lend_bytes > 0 and str(one.node_id) != left.node_id for one in members)
    for region in client.list_regions().regions:
        holders = {one.node_id for band in region.layout.bands for extent in band.extents for one in extent.replicas}
        if left.node_id in holders and region.replicas > max(1, others):
            return (
                f"{stays}: region {region.name} has {region.replicas} replicas, each on a separate machine, and "
                f"without {left.node_id} the cluster has {format_count(others, 'lender')}; add a machine (see `weft "
                "join`)"
            )
    lost = f"; without this machine, these regions lose extents: {_count_extents(left.alone)}" if left.alone else ""
    return (
        f"{stays}, because no other node has free capacity{lost}; lend more with `{config.lend_command(os.environ)} "
        "SIZE` on any machine"
    )


def _read_nodes(client: Client) -> NodeLines:
    """The members with their zone and capacity. A node that joins between the two requests is left out."""
    stored = {one.id: one for one in client.list_storage_nodes()}
    lines: list[NodeLine] = []
    for member in client.show_cluster().members:
        node_id = str(member.node_id)
        if (storage := stored.get(node_id)) is None:
            continue
        lines.append(
            NodeLine(
                node_id=node_id,
                status=member.status,
                zone=storage.zone,
                addr=storage.addr,
                capacity_gb=storage.capacity_gb,
                lend_bytes=member.lend_bytes,
                free_bytes=member.free_bytes,
                last_beat_ms_ago=member.last_beat_ms_ago,
            )
        )
    return NodeLines(nodes=lines)


def _table(lines: list[NodeLine]) -> Table:
    table = new_table("node", "status", "zone", "address", ">stores", ">lends", ">free", ">last beat")
    for line in lines:
        table.add_row(
            line.node_id,
            node_state(line.status),
            line.zone,
            line.addr or "-",
            f"{line.capacity_gb} GB",
            format_size(line.lend_bytes),
            format_size(line.free_bytes),
            format_age(line.last_beat_ms_ago),
        )
    return table


def _print(reply: object, as_json: bool, sentence: str) -> None:
    if as_json:
        print_json(reply, on_one_line=True)
    else:
        click.echo(sentence)
