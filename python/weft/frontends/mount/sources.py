"""Opens the source of a dataset for a command, and reports its errors."""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import click

from weft.client.cluster import connect
from weft.client.datasets.dataset import Dataset
from weft.client.datasets.source_selection import locate
from weft.client.datasets.url_source import LayeredSource
from weft.client.formats.url_errors import unmasked
from weft.model.errors import WeftError
from weft.model.url_redaction import redact
from weft.runtime.command_failed import CommandFailed


def open_dataset(source: str, coordinator: str | None, cache: str, ttl: float, immutable: bool) -> tuple[Dataset, str]:
    """The dataset of a path or a URL, and that path in it."""
    located, root = locate(source)
    if isinstance(located, LayeredSource):
        advice = "to cache the files below it, put weftcache:: before their URL"
        click.echo(f"weft: {redact(source)} does not report changes, so it is not shared; {advice}", err=True)
    return Dataset(located, partial(connect, coordinator), cache=cache, ttl_s=ttl, immutable=immutable), root


@contextmanager
def source_errors(source: str) -> Iterator[None]:
    """End the command with a message. Each client library of fsspec has errors of its own."""
    try:
        yield
    except WeftError, click.ClickException:
        raise
    except Exception as error:
        raise CommandFailed(f"cannot read {redact(source)}: {describe_cause(error)}") from None


def describe_cause(error: Exception) -> str:
    """The cause of a source's error, without credentials."""
    error = unmasked(error)
    return redact(
        getattr(error, "strerror", None) or ("No such file" if isinstance(error, FileNotFoundError) else error)
    )
