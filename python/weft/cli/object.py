"""`weft put`, `weft get` and `weft object`: store and fetch objects, which are replicated and named by their
SHA-256.
"""

import os
import sys
from pathlib import Path

import click
import msgspec
from rich.table import Table

from weft.api.objects import ObjectInfo, ObjectList
from weft.cli.connection import with_cluster
from weft.cli.lazy_group import LazyGroup
from weft.cli.options import json_option
from weft.cli.output import console, new_table, print_json
from weft.cli.paths import FilePath
from weft.client.cluster import Cluster
from weft.client.objects.file_target import Write, own_descriptor, stream_into_path, stream_to_standard_output
from weft.model.object import REPLICA_COUNT
from weft.model.sizes import format_size, parse_size
from weft.runtime.progress import transfer_bar

_PART_BYTES = 1 << 20
_SHORT = 16
"""How much of a hash a table shows; enough to distinguish a million objects."""


@click.command()
@click.argument("file", metavar="FILE", type=FilePath(dir_okay=False, allow_dash=True))
@click.option("--name", metavar="NAME", help="A name for the object, such as data/train.parquet.")
@click.option("--replicas", type=click.IntRange(min=1), default=REPLICA_COUNT, show_default=True, help="Copies.")
@with_cluster
@json_option
def put(file: Path, name: str | None, replicas: int, cluster: Cluster, as_json: bool) -> None:
    """Store FILE (`-` for standard input) as a replicated object, and print its hash."""
    with transfer_bar(f"storing {file.name}") as progress:
        content = sys.stdin.buffer if str(file) == "-" else file
        stored = cluster.objects.put(content, replicas, name=name, progress=progress)
    if as_json:
        print_json(
            {
                "hash": stored.object_hash,
                "size": stored.size_bytes,
                "wanted": stored.wanted,
                "nodes": stored.nodes,
                "failed": stored.reasons,
            },
            on_one_line=True,
        )
        return
    click.echo(stored.object_hash)
    for node_id, reason in stored.reasons.items():
        click.echo(f"weft: node {node_id} did not store it: {reason}", err=True)
    if len(stored.nodes) < stored.wanted:
        rest = (
            "the cluster will create the rest"
            if stored.reasons
            else "no other node has an object store; the rest are created when one joins"
        )
        click.echo(f"weft: {len(stored.nodes)} of {stored.wanted} copies are stored; {rest}", err=True)


@click.command()
@click.argument("hash", metavar="OBJECT")
@click.option("--offset", metavar="SIZE", help="Start at this byte offset.")
@click.option("--size", metavar="SIZE", help="Fetch only this many bytes.")
@click.option(
    "-o",
    "--output",
    metavar="FILE",
    type=FilePath(),
    help="The file to write; standard output by default.",
)
@with_cluster
@json_option
def get(
    hash: str,  # noqa: A002 — its name on the command line.
    offset: str | None,
    size: str | None,
    output: Path | None,
    cluster: Cluster,
    as_json: bool,
) -> None:
    """Fetch an object by name, hash, or a hash prefix of at least 16 hex digits.

    A whole object is verified against its hash, and a range against the checksums stored with it. A new file is created
    atomically.
    """
    if output is not None and str(output) == "-":
        output = None
    if as_json and output is None:
        raise click.UsageError("--json uses standard output; write the object to a file with -o")
    with transfer_bar(f"fetching {hash}") as progress:
        if offset is not None or size is not None:
            _get_part(cluster, hash, offset or "0", size, output)
            return
        if output is None:
            # Unbuffered, so that nothing remains to be written when the interpreter exits.
            with open(sys.stdout.fileno(), "wb", buffering=0, closefd=False) as standard_output:
                cluster.objects.get(hash, standard_output, progress=progress)
            return
        size_bytes = cluster.objects.get(hash, output, progress=progress)
        assert isinstance(size_bytes, int), "an object that goes to a file is counted"
    if as_json:
        file = os.fsencode(output).decode(errors="replace")
        print_json({"hash": hash, "size": size_bytes, "file": file}, on_one_line=True)
    else:
        click.echo(f"{output}, {format_size(size_bytes)}", err=own_descriptor(output) is not None)


def _get_part(cluster: Cluster, name: str, offset: str, size: str | None, output: Path | None) -> None:
    """Copy a part of an object to a file or to standard output."""
    offset_bytes, size_bytes = parse_size(offset), None if size is None else parse_size(size)

    def produce(write: Write) -> None:
        left_bytes = size_bytes
        with cluster.open(name) as source:
            source.seek(offset_bytes)
            while left_bytes is None or left_bytes > 0:
                part = source.read(_PART_BYTES if left_bytes is None else min(left_bytes, _PART_BYTES))
                if not part:
                    break
                write(part)
                left_bytes = None if left_bytes is None else left_bytes - len(part)

    if output is None:
        stream_to_standard_output(produce)
    else:
        stream_into_path(produce, output)


@click.group(
    "object",
    cls=LazyGroup,
    meant={"ls": "`weft object list`", "rm": "`weft object remove NAME`", "delete": "`weft object remove NAME`"},
)
def objects() -> None:
    """Store, fetch, list and find objects."""


objects.add_command(put)
objects.add_command(get)


@objects.command("names")
@click.argument("folder", default="")
@with_cluster
@json_option
def list_names(folder: str, cluster: Cluster, as_json: bool) -> None:
    """List all object names, or only those that start with `FOLDER/`."""
    named = list(cluster.names(folder))
    if as_json:
        print_json(named)
    elif named:
        table = new_table("name", ">size", "object")
        for one in named:
            table.add_row(one.name, "deleted" if one.size is None else format_size(one.size), f"{one.hash[:_SHORT]}…")
        console().print(table)
    else:
        click.echo("no names; weft put FILE --name NAME assigns one")


@objects.command("list")
@click.option("--under-replicated", is_flag=True, help="Only under-replicated objects that can be repaired.")
@click.option("--absent", is_flag=True, help="Only objects with no copy.")
@with_cluster
@json_option
def list_objects(under_replicated: bool, absent: bool, cluster: Cluster, as_json: bool) -> None:
    """List the objects."""
    listed = _all_pages(cluster, under_replicated, absent)
    if as_json:
        print_json(listed)
        return
    if listed.objects:
        console().print(object_table(listed.objects))
    else:
        click.echo("no such objects" if under_replicated or absent else "no objects; weft put FILE stores one")
    if listed.under_replicated or listed.absent:
        click.echo(
            f"{listed.total} objects, {listed.under_replicated} under-replicated, {listed.absent} with no copy, "
            f"{listed.healing} copies in progress"
        )


@objects.command("locate")
@click.argument("hash", metavar="OBJECT")
@with_cluster
@json_option
def locate(hash: str, cluster: Cluster, as_json: bool) -> None:  # noqa: A002 — its name on the command line.
    """Show which nodes hold an object."""
    found = cluster.objects.locate(hash)
    if as_json:
        print_json(found)
        return
    for node_id in found.replicas:
        click.echo(node_id)
    for node_id in found.offline:
        click.echo(f"{node_id} (offline)")
    if found.state != "healthy":
        click.echo(f"weft: {len(found.replicas)} of {found.rf} copies are available", err=True)


@objects.command("remove")
@click.argument("hash", metavar="OBJECT")
@with_cluster
@json_option
def remove(hash: str, cluster: Cluster, as_json: bool) -> None:  # noqa: A002 — its name on the command line.
    """Delete an object from all machines. OBJECT is its name or full 64-digit hash.

    Given a name, this removes the name, and deletes the object if it has no other.
    """
    cluster.objects.remove(hash)
    if as_json:
        print_json({"hash": hash, "removed": True}, on_one_line=True)
    else:
        click.echo(f"removed {hash}")


def object_table(listed: list[ObjectInfo]) -> Table:
    """A table of objects."""
    table = new_table("object", ">size", "copies", "state", "on")
    for found in listed:
        away = [f"{node_id} (offline)" for node_id in found.offline]
        table.add_row(
            found.hash if len(found.hash) <= _SHORT else f"{found.hash[:_SHORT]}…",
            format_size(found.size),
            f"{len(found.replicas)} of {found.rf}",
            found.state.replace("_", " "),
            ", ".join([*found.replicas, *away]) or "-",
        )
    return table


def _all_pages(cluster: Cluster, under_replicated: bool, absent: bool) -> ObjectList:
    """All pages as one list. An object that is added meanwhile may be missing."""
    ask, question = cluster.ask, cluster.coordinator.objects
    page = ask(question(under_replicated=under_replicated, absent=absent))
    found = list(page.objects)
    while page.next is not None:
        page = ask(question(under_replicated=under_replicated, absent=absent, after=page.next))
        found += page.objects
    return msgspec.structs.replace(page, objects=found)
