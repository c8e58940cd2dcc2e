"""Lists the arrays and shared values of a cluster, also as a table for notebooks."""

import html
from collections.abc import Iterable

from weft.api.regions import RegionInfo, RegionList
from weft.client.arrays.staging import is_unpublished
from weft.model.sizes import format_size


def is_named(info: RegionInfo) -> bool:
    """Whether a region is an array or a shared value that can be opened."""
    return info.array is not None and info.state not in ("deleting", "failed") and not is_unpublished(info)


def is_array(info: RegionInfo) -> bool:
    """Whether a region is an array, and not a shared value."""
    return info.array is not None and info.array.descr is not None


def by_name(regions: Iterable[RegionInfo]) -> dict[str, RegionInfo]:
    """The arrays and shared values, sorted."""
    named = {info.alias or info.name: info for info in regions if is_named(info)}
    return dict(sorted(named.items()))


def as_html(url: str, listed: RegionList) -> str:
    """A table of the arrays and shared values."""

    def row(cell: str, *texts: object) -> str:
        return "<tr>" + "".join(f"<{cell}>{html.escape(str(text))}</{cell}>" for text in texts) + "</tr>"

    rows = [row("th", "name", "kind", "type", "size", "replicas", "state")]
    for name, info in by_name(listed.regions).items():
        kind = "shared value" if not is_array(info) else "sealed array" if info.sealed else "array"
        rows.append(row("td", name, kind, info.array, format_size(info.size_bytes), info.replicas, info.condition))
    caption = f"Cluster at {url}: {format_size(listed.free_bytes)} of {format_size(listed.lent_bytes)} free"
    return f"<table><caption>{html.escape(caption)}</caption>{''.join(rows)}</table>"
