"""Chooses the regions whose traffic a heartbeat reports, because a node may hold more than fit into one."""

from collections.abc import Mapping
from typing import Final

from weft.api.heartbeat import REGION_BYTES

_REPORTED_MAX: Final = 64


class RegionTraffic:
    """Remembers which regions were used last."""

    def __init__(self) -> None:
        self._by_last_use: dict[str, int] = {}

    def limited(self, counters: Mapping[str, int]) -> dict[str, int]:
        """The counters, of which those of regions are limited to the most recently used."""
        regions = {name: count for name, count in counters.items() if name.startswith(REGION_BYTES)}
        idle = {name: count for name, count in self._by_last_use.items() if regions.get(name) == count}
        self._by_last_use = idle | {name: count for name, count in regions.items() if count}
        others = {name: count for name, count in counters.items() if name not in regions}
        return others | dict(list(self._by_last_use.items())[-_REPORTED_MAX:])
