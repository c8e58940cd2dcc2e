"""`weft load` and `weft save`: move arrays, tables and models between files and the pool."""

from collections.abc import Iterator
from contextlib import contextmanager

import click

from weft.cli.connection import with_cluster
from weft.cli.options import named_replicas_option
from weft.client.cluster import Cluster
from weft.client.objects.file_target import own_descriptor
from weft.model.errors import BadArgument, RegionExists, WeftError
from weft.model.sizes import format_size
from weft.model.url_redaction import redact
from weft.runtime.command_failed import CommandFailed


@click.command()
@click.argument("source")
@click.argument("name", required=False)
@named_replicas_option
@click.option("--replace", is_flag=True, help="Replace an array or a shared value of that name.")
@click.option(
    "--tensors",
    type=click.Choice(["torch", "numpy"]),
    help="The type of the values in a safetensors file; by default torch, if it is installed.",
)
@click.option("--as-is", is_flag=True, help="Load it although parts seem to be missing or repeated, or a type is lost.")
@with_cluster
def load(
    source: str,
    name: str | None,
    replicas: int | None,
    replace: bool,
    tensors: str | None,
    as_is: bool,
    cluster: Cluster,
) -> None:
    """Load an array, a table or a model into the pool.

    SOURCE is a path or an fsspec URL of a .npy, .npz, safetensors, Parquet or Arrow IPC file, of a zarr array, or of a
    folder of Parquet or safetensors files. NAME defaults to its name without the suffix.
    """
    try:
        with _file_errors(source):
            loaded = cluster.load(source, name, replicas=replicas, replace=replace, tensors=tensors, as_is=as_is)
    except (RegionExists, BadArgument) as error:
        message = error.message.replace("replace=True", "--replace").replace("as_is=True", "--as-is")
        raise CommandFailed(message) from error
    opener = "array" if hasattr(loaded, "dtype") else "shared"
    click.echo(f"loaded {format_size(loaded.nbytes)}; open it with weft.connect().{opener}({loaded.name!r})")


@click.command()
@click.argument("name")
@click.argument("file")
@click.option("--zarr-format", type=click.IntRange(2, 3), help="Save an array as zarr in this format; by default 3.")
@with_cluster
def save(name: str, file: str, zarr_format: int | None, cluster: Cluster) -> None:
    """Save an array, a table or a model to a file.

    FILE is a path or an fsspec URL. Its suffix selects the format: .npy, .npz, .zarr, .safetensors, .parquet, .arrow,
    .feather or .arrows. For xarray, name a member of a zarr group, as in data.zarr/temperature.
    An existing file is replaced only on success.
    """
    description = cluster.region(name).info.array
    if description is None:
        raise CommandFailed(f"{name!r} is a region without a dtype and a shape; save it with `weft region save`")
    if description.descr is None and zarr_format is not None:
        raise CommandFailed(f"{name!r} is a shared value, and only arrays are saved as zarr; omit --zarr-format")
    with _file_errors(file):
        if description.descr is None:
            cluster.shared_values()[name].save(file)
        else:
            cluster.array(name).save(file, zarr_format=zarr_format)
    click.echo(f"saved {name} to {redact(file)}", err=own_descriptor(file) is not None)


@contextmanager
def _file_errors(path: str) -> Iterator[None]:
    try:
        yield
    except WeftError:
        raise
    except OSError as error:
        cause = error.strerror or ("No such file" if isinstance(error, FileNotFoundError) else error)
        raise CommandFailed(f"{redact(error.filename or path)}: {redact(cause)}") from error
