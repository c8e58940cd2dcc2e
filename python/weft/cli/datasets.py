"""What `weft mount --source`, `weft cache warm` and `weft job --mount` share: the options of a dataset cache."""

from collections.abc import Callable
from typing import Any

import click

from weft.cli.failure import failures_as_sentences
from weft.cli.options import coordinator_option
from weft.client.datasets.dataset import DEFAULT_CACHE, DEFAULT_TTL_S
from weft.client.datasets.warming import find_files, warm
from weft.frontends.mount.sources import describe_cause, open_dataset, source_errors
from weft.model.sizes import format_size
from weft.model.url_redaction import redact
from weft.model.wording import format_count
from weft.runtime.command_failed import CommandFailed
from weft.runtime.progress import progress_bar

Decorator = Callable[[Callable[..., Any]], Callable[..., Any]]

cache_option: Decorator = click.option(
    "--cache",
    metavar="NAME",
    default=DEFAULT_CACHE,
    show_default=True,
    help="The cache that holds the source's blocks.",
)
ttl_option: Decorator = click.option(
    "--ttl",
    metavar="SECONDS",
    type=click.FloatRange(min=0),
    default=DEFAULT_TTL_S,
    show_default=True,
    help="Cache listings and attributes for this long, during which they may be stale.",
)
immutable_option: Decorator = click.option(
    "--immutable", is_flag=True, help="Declare that the source never changes, so cached files need no request to it."
)


@click.command("warm")
@click.argument("source")
@cache_option
@immutable_option
@click.option("--threads", type=click.IntRange(1, 1024), default=32, show_default=True, help="Concurrent requests.")
@coordinator_option
def warm_cache(source: str, cache: str, immutable: bool, threads: int, coordinator: str | None) -> None:
    """Read a folder, a file or an fsspec URL into the dataset cache.

    Several machines may run this at once, and then share the work.
    """
    failures: set[str] = set()

    def failed(path: str, error: OSError) -> None:
        if path not in failures:
            click.echo(f"weft: {redact(path)}: {describe_cause(error)}", err=True)
        failures.add(path)

    with failures_as_sentences(), source_errors(source):
        dataset, root = open_dataset(source, coordinator, cache, DEFAULT_TTL_S, immutable)
        if not dataset.store.has_lenders:
            raise CommandFailed("no lender is available, so nothing can be cached; see `weft status`")
        sizes, done_bytes = find_files(dataset, root, threads, failed), 0
        with progress_bar(f"warming {redact(source)}", sum(sizes.values())) as advance:
            for size_bytes in warm(dataset, sizes, threads, failed):
                advance(done_bytes := done_bytes + size_bytes)
    count = format_count(len(sizes.keys() - failures), "file")
    click.echo(f"read {count}, {format_size(done_bytes)}; `weft cache list` shows how much is cached")
    if failures:
        raise CommandFailed(f"{format_count(len(failures), 'path')} could not be read")
