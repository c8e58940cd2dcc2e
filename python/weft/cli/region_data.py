"""`weft region load|save|copy`: moves content between files and regions."""

import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

import click

from weft import config
from weft.cli.connection import with_cluster
from weft.cli.options import named_replicas_option
from weft.cli.paths import FilePath
from weft.cli.region import region
from weft.client.cluster import Cluster
from weft.client.objects.file_target import Write, own_descriptor, stream_into_path
from weft.client.regions.region import Region
from weft.client.regions.unmapped_attachment import attach_unmapped
from weft.model.array import ArrayDescription
from weft.model.sizes import format_size
from weft.runtime.command_failed import CommandFailed
from weft.runtime.progress import progress_bar

__all__ = ["region"]

_PART_BYTES = 8 << 20


@region.command("load")
@click.argument("file", type=FilePath(exists=True, dir_okay=False))
@click.argument("name")
@named_replicas_option
@with_cluster
def load_region(file: Path, name: str, replicas: int | None, cluster: Cluster) -> None:
    """Create a sealed region from a file's bytes. A file that `weft region save` wrote of an array is one again."""
    size_bytes = file.stat().st_size
    if not size_bytes:
        raise CommandFailed(f"{file} is empty, and a region needs at least one byte")
    with file.open("rb") as source:

        def read(_offset: int, part_bytes: int) -> bytes:
            data = source.read(part_bytes)
            if len(data) < part_bytes:
                raise CommandFailed(f"{file} was truncated while being read")
            return data

        _make(cluster, name, size_bytes, replicas, read, _saved_array(file, size_bytes))
    click.echo(f"region {name} holds the {format_size(size_bytes)} of {file}, and is sealed")


@region.command("save")
@click.argument("name")
@click.argument("file", type=FilePath(dir_okay=False))
@with_cluster
def save_region(name: str, file: Path, cluster: Cluster) -> None:
    """Write a sealed region to a file (created atomically), a device or a pipe."""
    source = cluster.region(name)
    with attach_unmapped(cluster, source.name) as content, progress_bar(f"saving {name}", source.size_bytes) as advance:

        def produce(write: Write) -> None:
            for offset in range(0, source.size_bytes, _PART_BYTES):
                part_bytes = min(_PART_BYTES, source.size_bytes - offset)
                write(content.read(offset, part_bytes))
                advance(offset + part_bytes)

        stream_into_path(produce, file)
    message = f"{file} holds the {format_size(source.size_bytes)} of region {name}"
    click.echo(message, err=own_descriptor(file) is not None)


@region.command("copy")
@click.argument("source")
@click.argument("name")
@named_replicas_option
@with_cluster
def copy_region(source: str, name: str, replicas: int | None, cluster: Cluster) -> None:
    """Copy a sealed region to a new sealed region."""
    from weft.client.arrays.attributes import read_attributes
    from weft.client.named_data import is_array
    from weft.client.regions.array_link import RegionKey

    original = cluster.region(source)
    with attach_unmapped(cluster, original.name) as content:
        info = original.info
        attributes = read_attributes(cluster, RegionKey.of(info)) if is_array(info) else None
        _make(cluster, name, original.size_bytes, replicas, content.read, info.array, attributes)
    click.echo(f"region {name} holds the {format_size(original.size_bytes)} of {source}, and is sealed")


def _saved_array(file: Path, size_bytes: int) -> ArrayDescription | None:
    """The description of the array whose region has exactly these bytes, if there is one."""
    from weft.client.arrays.opening import describe_array
    from weft.client.formats.npy import read_header

    with file.open("rb") as source, suppress(ValueError, TypeError):
        shape, _, dtype = read_header(source)
        description, array_bytes = describe_array(dtype, shape)
        source.seek(0)
        if array_bytes == size_bytes and source.read(len(description.header())) == description.header():
            return description
    return None


def _make(
    cluster: Cluster,
    name: str,
    size_bytes: int,
    replicas: int | None,
    read: Callable[[int, int], bytes | memoryview],
    array: ArrayDescription | None = None,
    attributes: Mapping[str, str] | None = None,
) -> Region:
    """Create, fill and seal a region. Deletes it if that fails, so that no half-filled region stays."""
    if any(name in (one.name, one.info.alias) for one in cluster.regions()):
        raise CommandFailed(f"region {name!r} already exists; choose another name")
    if array is not None:
        wanted = config.replicas_of_new_data(os.environ, replicas)
        cluster.ask(cluster.coordinator.plan_array(name, size_bytes, array, wanted, temporary=False))
    made = cluster.region(name, size=size_bytes, replicas=replicas)
    try:
        if attributes:
            from weft.client.arrays.attributes import change_attributes
            from weft.client.regions.array_link import RegionKey

            change_attributes(cluster, RegionKey.of(made.info), attributes)
        with (
            attach_unmapped(cluster, name, writes=True) as content,
            progress_bar(f"filling {name}", size_bytes) as advance,
        ):
            for offset in range(0, size_bytes, _PART_BYTES):
                part_bytes = min(_PART_BYTES, size_bytes - offset)
                content.write(offset, read(offset, part_bytes))
                advance(offset + part_bytes)
        return made.seal()
    except BaseException:
        made.delete(force=True)
        raise
