"""Chooses the extents that a heartbeat reports: all of them, or those that have changed since an answered one.

`coordinator/liveness/extent_exchange.py` has the protocol.
"""

from weft.agent.extent_plan import Holdings
from weft.agent.memory_server import Memory
from weft.api.heartbeat import BeatMark, ExtentReport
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
                )
            )
        return extents, released

    def answered(self, mark: BeatMark | None) -> None:
        """Note that the last report was answered. Without a mark, the next has all extents."""
        self.mark = mark
        self._unanswered.clear()
