"""Counts the elements of nested containers before they are packed.

A container that occurs twice is stored twice, so 40 levels of `[v, v]` take a kilobyte in Python and terabytes in a
manifest.
"""

from collections import OrderedDict
from typing import Any, Final

from weft.model.errors import BadArgument

ELEMENTS_MAX: Final = 100_000_000
"""Packing this many takes minutes and about 10 GiB. An array or a table counts as one."""
_CONTAINERS: Final = frozenset({list, tuple, dict, OrderedDict})


class ElementCounter:
    """Visits each container once, however often it occurs."""

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        self._counted: list[object] = []
        """Keeps their ids from being reused."""

    def check(self, value: Any) -> None:
        """Raises BadArgument for a container with too many elements."""
        if type(value) in _CONTAINERS and self._count(value) > ELEMENTS_MAX:
            raise BadArgument(
                f"the value has more than {ELEMENTS_MAX:,} elements in its lists, tuples and dicts, counting each "
                "repetition; put them into arrays or tables"
            )

    def _count(self, container: Any) -> int:
        if (count := self._counts.get(id(container))) is not None:
            return count
        self._counted.append(container)
        self._counts[id(container)] = 0  # It may contain itself.
        count = len(container)
        for items in (container, container.values()) if isinstance(container, dict) else (container,):
            if not _CONTAINERS.isdisjoint(map(type, items)):
                for item in items:
                    if type(item) in _CONTAINERS:
                        count += self._count(item)
        self._counts[id(container)] = count
        return count
