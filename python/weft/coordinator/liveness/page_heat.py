"""The hottest pages of ranges, summed over the members' last heartbeats. They are never in the log."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from weft.api.cluster import HotPageInfo, PageBody
from weft.api.heartbeat import HOT_PAGE_BYTES, HOT_PAGES_MAX, HotPage
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.state import Draft
from weft.model.errors import InvalidField
from weft.model.events import Event
from weft.model.ids import NodeId
from weft.model.range import Range, RangeId
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Metrics

_METRICS: Final = {
    "weft_range_page_remote_faults": ("remote_faults", "Remote faults of the hottest pages, since each pager started."),
    "weft_range_page_owner_changes": ("owner_changes", "Owner changes of the hottest pages, since each pager started."),
}


class _Report(NamedTuple):
    """One member's counts for a page, and its faults per second between its last two heartbeats."""

    counts: HotPage
    faults_per_s: float
    at_ms: int


class PageHeat:
    """Takes the reports of heartbeats, and sums them per page."""

    def __init__(self, writer: Writer, beats: Heartbeats, clock: Clock, metrics: Metrics) -> None:
        self._writer, self._beats, self._clock = writer, beats, clock
        self._reports: dict[NodeId, dict[tuple[int, int], _Report]] = {}
        """By the member's serial and the page, so that a member does not inherit the counts of its predecessor."""
        for name, (field, meaning) in _METRICS.items():
            metrics.gauges(name, meaning, ("range", "page"), partial(self._values_of, field))

    def take_report(self, node_id: NodeId, pages: Sequence[HotPage]) -> None:
        """Replace a node's report. Pages of ranges in which it has no member are ignored."""
        earlier, now_ms = self._reports.pop(node_id, {}), self._clock.monotonic_ms()
        for counts in pages:
            found = self._writer.state.ranges.get(RangeId(counts.range_id))
            if found is None or (member := found.member_on(node_id)) is None:
                continue
            key, rate = (member.serial, counts.page), 0.0
            if (before := earlier.get(key)) is not None and now_ms > before.at_ms:
                rate = max(0, counts.remote_faults - before.counts.remote_faults) * 1_000 / (now_ms - before.at_ms)
            self._reports.setdefault(node_id, {})[key] = _Report(counts, rate, now_ms)

    def on_merged(self, draft: Draft, _: list[Event]) -> None:
        """Forget the reports of removed nodes."""
        for node_id in draft.nodes.changed:
            if node_id not in draft.nodes:
                self._reports.pop(node_id, None)

    def describe(self, address: int, name_or_id: str | None) -> PageBody:
        """The page at an offset of a range. It has no owner if the range is unknown or no member reports it."""
        unknown = PageBody(gpa=hex(address), region=None, owner_node=None)
        if (found := self._find(name_or_id)) is None:
            return unknown
        if (page := self._pages(found).get(address // HOT_PAGE_BYTES)) is None:
            return replace(unknown, range_id=found.key.range_id)
        return replace(
            unknown,
            owner_node=page.owner_node,
            heat=page.heat,
            access_count=page.remote_faults,
            migration_count=page.owner_changes,
            range_id=page.range_id,
            remote_faults=page.remote_faults,
            owner_changes=page.owner_changes,
        )

    def hottest(self) -> list[HotPageInfo]:
        """For each range, the pages with the most remote faults, the hottest first."""
        hottest: list[HotPageInfo] = []
        for _, found in sorted(self._writer.state.ranges.items()):
            ordered = sorted(self._pages(found).values(), key=lambda one: (-one.remote_faults, one.page))
            hottest += ordered[:HOT_PAGES_MAX]
        return hottest

    def _find(self, name_or_id: str | None) -> Range | None:
        ranges = self._writer.state.ranges
        if name_or_id is None:
            return next(ranges.values()) if len(ranges) == 1 else None
        if (found := ranges.get(RangeId(name_or_id))) is not None:
            return found
        named = [one for one in ranges.values() if one.key.name == name_or_id]
        if len(named) > 1:
            ids = ", ".join(sorted(one.key.range_id for one in named))
            raise InvalidField(f"several ranges are named {name_or_id!r}; give one of their ids: {ids}", field="range")
        return named[0] if named else None

    def _pages(self, found: Range) -> dict[int, HotPageInfo]:
        """Every page that a current member of the range reports."""
        reports: defaultdict[int, dict[NodeId, _Report]] = defaultdict(dict)
        for member in found.members:
            for (serial, page), report in self._reports.get(member.node_id, {}).items():
                if serial == member.serial:
                    reports[page][member.node_id] = report
        silent = self._beats.silent() if reports else frozenset()
        return {
            page: HotPageInfo(
                range_id=found.key.range_id,
                page=page,
                owner_node=_owner(by_node),
                heat=round(sum((one.faults_per_s for name, one in by_node.items() if name not in silent), 0.0), 1),
                remote_faults=sum(one.counts.remote_faults for one in by_node.values()),
                owner_changes=sum(one.counts.owner_changes for one in by_node.values()),
            )
            for page, by_node in reports.items()
        }

    def _values_of(self, field: str) -> dict[tuple[str, ...], float]:
        return {(one.range_id, str(one.page)): getattr(one, field) for one in self.hottest()}


def _owner(reports: Mapping[NodeId, _Report]) -> int | None:
    """A member that names itself knows best. Otherwise, or among several, the one with most faults decides."""
    _, best = max(reports.items(), key=lambda one: (one[1].counts.owner == int(one[0]), one[1].counts.remote_faults))
    return best.counts.owner
