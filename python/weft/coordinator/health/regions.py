"""Judges regions by the log, and by what this coordinator has heard of their lenders."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple

from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.lender_reports import is_torn
from weft.model.health import HEALTHS, Condition, Health
from weft.model.ids import NodeId, RegionId
from weft.model.region import Extent, Region, RegionState
from weft.model.wording import name_some

TORN: Final = "a writer ended during a flush, so it mixes old and new pages"

_ORDER: Final[tuple[Condition, ...]] = ("failed", *HEALTHS, "planned", "deleting")


class Verdict(NamedTuple):
    """A condition, and why it is not `healthy`."""

    condition: Condition
    reason: str = ""


class Sight(NamedTuple):
    """The nodes that are `down`, and those that are not known to be, but have not reported to this writer."""

    down: frozenset[NodeId]
    unheard: frozenset[NodeId]

    def state_of(self, node_id: NodeId) -> Literal["reachable", "unreachable", "unknown"]:
        """Whether the replicas on a node can be read."""
        if node_id in self.down:
            return "unreachable"
        return "unknown" if node_id in self.unheard else "reachable"


def rank(condition: Condition) -> int:
    """Sorts the worst first."""
    return _ORDER.index(condition)


def worst(verdicts: Iterable[Verdict]) -> Verdict:
    """The verdict of a whole, from those of its parts."""
    return min(verdicts, key=lambda verdict: rank(verdict.condition))


def needed_extents(region: Region) -> list[Extent]:
    """Those that have content. What an array has lost or awaits beyond its end is spare memory."""
    spare = {
        index
        for index in (*region.lost_extents, *region.pending_extents)
        if region.first_byte_in((index,)) >= region.size_bytes
    }
    return [extent for extent in region.layout.extents() if extent.index not in spare]


def extent_health(region: Region, extent: Extent, sight: Sight) -> Health:
    """The health of one of the needed extents."""
    if extent.index in region.lost_extents:
        return "lost"
    states = [sight.state_of(replica.node_id) for replica in extent.replicas]
    if all(state == "unreachable" for state in states):
        return "unreachable"
    if "unknown" in states:
        return "unknown"
    return "degraded" if states.count("reachable") < region.replicas_wanted else "healthy"


def judge_region(region: Region, sight: Sight) -> Verdict:
    """Without the lenders' reports of interrupted flushes."""
    match region.state:
        case RegionState.PLANNED:
            return Verdict("planned", "its lenders are reserving the memory")
        case RegionState.DELETING:
            return Verdict("deleting", "its lenders are releasing the memory")
        case RegionState.FAILED:
            return Verdict("failed", region.error or "its lenders could not reserve the memory")
        case RegionState.DAMAGED if region.first_byte_in(region.lost_extents) < region.size_bytes:
            return Verdict("lost", region.error or "a part has no replica any more")
        case RegionState.DAMAGED:
            return Verdict("lost", "it was repaired, and its lost rows are not rewritten yet")
    extents = needed_extents(region)
    found = {extent_health(region, extent, sight) for extent in extents}
    health = next((one for one in HEALTHS if one in found), HEALTHS[-1])
    lenders = {replica.node_id for extent in extents for replica in extent.replicas}
    if health == "healthy":
        return Verdict(health)
    if health == "unknown":
        return Verdict(health, f"this coordinator has not heard from {name_some(lenders & sight.unheard)}")
    if down := lenders & sight.down:
        return Verdict(health, f"no response from {name_some(down)}")
    fewest = min(len(extent.replicas) for extent in extents)
    copying = ", and is being copied" if region.copies else ""
    return Verdict(health, f"a part has {fewest} of {region.replicas_wanted} replicas{copying}")


@dataclass
class Judge:
    """Remembers each verdict for as long as its region and the sight stay the same."""

    _writer: Writer
    _beats: Heartbeats
    _reachability: Reachability

    def __post_init__(self) -> None:
        self._sight = Sight(frozenset(), frozenset())
        self._known: dict[RegionId, tuple[Region, Verdict]] = {}

    def sight(self) -> Sight:
        """A follower gets no heartbeats, so it knows only what the log says."""
        down = self._beats.offline
        if self._writer.is_leader:
            down, unheard = down | self._reachability.unusable(), self._beats.unheard
        else:
            unheard = frozenset(self._writer.state.nodes.keys())
        if (sight := Sight(down, unheard - down)) != self._sight:
            self._sight, self._known = sight, {}
        return self._sight

    def conditions(self) -> list[Condition]:
        """Those of all regions."""
        sight = self.sight()
        return [self.verdict(region, sight).condition for region in self._writer.state.regions.values()]

    def verdict(self, region: Region, sight: Sight) -> Verdict:
        """`sight` is the last result of `sight()`."""
        assert sight is self._sight, "it is current"
        if is_torn(region, self._beats.reports):
            return Verdict("lost", TORN)
        known = self._known.get(region.region_id)
        if known is None or known[0] is not region:
            if len(self._known) > 2 * len(self._writer.state.regions):
                self._known.clear()
            known = self._known[region.region_id] = region, judge_region(region, sight)
        return known[1]
