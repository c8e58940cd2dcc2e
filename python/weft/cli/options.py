"""Options that several commands share."""

from collections.abc import Callable
from typing import Any

import click

from weft.model.region import REGION_REPLICAS_MAX

coordinator_option: Callable[[Callable[..., Any]], Callable[..., Any]] = click.option(
    "--coordinator",
    metavar="URL",
    help="The coordinator's URL, or a list; by default WEFT_COORDINATOR, the joined cluster, or http://127.0.0.1:8080.",
)
json_option: Callable[[Callable[..., Any]], Callable[..., Any]] = click.option(
    "--json", "as_json", is_flag=True, help="Print machine-readable JSON."
)
replicas_option: Callable[[Callable[..., Any]], Callable[..., Any]] = click.option(
    "--replicas",
    type=click.IntRange(min=1, max=REGION_REPLICAS_MAX),
    default=1,
    show_default=True,
    help="Store each page on this many machines.",
)
named_replicas_option: Callable[[Callable[..., Any]], Callable[..., Any]] = click.option(
    "--replicas",
    type=click.IntRange(min=1, max=REGION_REPLICAS_MAX),
    help="Store it on this many machines; by default WEFT_REPLICAS, or 2 once the pool has two machines.",
)
