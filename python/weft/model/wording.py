"""Counts and lists in messages."""

from collections.abc import Iterable


def format_count(count: int, noun: str) -> str:
    """A number with its noun: `format_count(1, "node") == "1 node"`, and "2 nodes"."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


_NAMES_MAX = 5


def name_some(names: Iterable[str]) -> str:
    """The first few names, and how many more there are."""
    ordered = sorted(names)
    more = len(ordered) - _NAMES_MAX
    return ", ".join(ordered[:_NAMES_MAX]) + (f" and {more} more" if more > 0 else "")
