"""The tables of items, and of what a machine's failure would lose."""

from collections.abc import Mapping, Sequence
from typing import Final

from rich.table import Table

from weft.api.items import Item, MachineRisk
from weft.cli.output import new_table
from weft.cli.state_words import condition_words
from weft.model.sizes import format_size
from weft.model.wording import format_count

_HOUR_MS: Final = 3_600_000
_UNITS_MS: Final = (("d", 24 * _HOUR_MS), ("h", _HOUR_MS), ("min", 60_000))
_NAMED_MAX: Final = 5


def item_table(items: Sequence[Item], *, is_brief: bool = False, attached: Mapping[str, str] | None = None) -> Table:
    """A row for each item. The brief form fits into 80 columns. `attached` says more than the holders of some."""
    details = () if is_brief else (">replicas", ">age", "attached")
    table = new_table("region", ">size", "state", "owner", ">last use", *details)
    for item in items:
        title, size = f"{item.name} {item.description}".strip(), format_size(item.size_bytes)
        holders = (attached or {}).get(item.name) or "\n".join(item.holders) or "-"
        more = () if is_brief else (str(item.replicas), _span(item.age_ms), holders)
        table.add_row(title, size, condition_words(item), item.owner or "-", _last_use(item), *more)
    return table


def risk_table(risks: Sequence[MachineRisk]) -> Table:
    """A row for each machine."""
    table = new_table("if this machine fails", "the cluster loses")
    for risk in risks:
        losses = [f"{format_size(item.size_bytes)} of {item.name}" for item in risk.items[:_NAMED_MAX]]
        if (more_count := risk.item_count - len(losses)) > 0:
            losses.append(format_count(more_count, "more region"))
        if risk.object_count:
            losses.append(format_count(risk.object_count, "object"))
        table.add_row(risk.node_id, ", ".join(losses) or risk.summary)
    return table


def _last_use(item: Item) -> str:
    """Continued reads of an array are recorded only once an hour."""
    if item.holders:
        return "in use"
    if item.idle_ms is None:
        return "unknown"
    return "< 1 h ago" if item.idle_ms < _HOUR_MS else f"{_span(item.idle_ms)} ago"


def _span(span_ms: int) -> str:
    return next((f"{span_ms // unit_ms} {unit}" for unit, unit_ms in _UNITS_MS if span_ms >= unit_ms), "< 1 min")
