"""Chooses the extents that a heartbeat reports: all of them, or those that have changed since an answered one.

`coordinator/liveness/extent_exchange.py` has the protocol.
"""

from collections.abc import Iterable

from weft.agent.extent_plan import Holdings
from weft.agent.memory_server import Memory
from weft.api.heartbeat import BeatMark, ExtentReport, TargetExtent
from weft.model.followers import ExtentKey
from weft.model.ids import RegionId


class ExtentReporter:
    """The reports of one process. It sends one heartbeat at a time."""

    def __init__(self, holdings: Holdings, memory: Memory) -> None:
        self._holdings, self._memory = holdings, memory
        self.mark: BeatMark | None = None
        """That of the last reply, if the next report may continue from it."""
        self.unsettled: frozenset[ExtentKey] = frozenset()
        self._torn: dict[ExtentKey, int] = {}
        self._provisional: frozenset[ExtentKey] = frozenset()
        self._unanswered: set[ExtentKey] = set()
        self._used_at_ms: dict[str, int] = {}

    def report(self) -> tuple[list[ExtentReport], list[ExtentKey]]:
        """The extents for a heartbeat with the current mark, and those that it has released."""
        torn, provisional = dict(self._memory.torn_extents()), frozenset(self._memory.provisional_extents())
        unsettled = frozenset(self._memory.unsettled_extents())
        self._unanswered |= self._holdings.take_changed()
        self._unanswered |= {key for key, _ in torn.items() ^ self._torn.items()}
        self._unanswered |= (provisional ^ self._provisional) | (unsettled ^ self.unsettled)
        self._torn, self._provisional, self.unsettled = torn, provisional, unsettled
        keys = sorted(self._unanswered) if self.mark is not None else [key for key, _ in self._holdings.states()]
        extents, released = [], []
        for key in keys:
            region_id, index = key
            if (held := self._holdings.state_of((RegionId(region_id), index))) is None:
                released.append(key)
                continue
            extents.append(
                ExtentReport(
                    region_id=region_id,
                    index=index,
                    state=held.state,
                    error=held.error,
                    torn=torn.get(key, 0),
                    provisional=key in provisional,
                    unsettled=key in unsettled,
                    used_at_ms=self._used_at_ms.get(region_id, 0),
                )
            )
        return extents, released

    def keep_uses(self, extents: Iterable[TargetExtent], regions: Iterable[str] | None) -> None:
        """Keep the last uses from a target for these regions, or for all."""
        before = self._used_at_ms
        told = {one.region_id: max(one.used_at_ms, before.get(one.region_id, 0)) for one in extents}
        for region_id in list(before) if regions is None else regions:
            before.pop(region_id, None)
        before.update(told)

    def answered(self, mark: BeatMark | None) -> None:
        """Note that the last report was answered. Without a mark, the next has all extents."""
        self.mark = mark
        self._unanswered.clear()
