"""Groups regions into items, and selects and describes those. Only the items of a page are described whole."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from weft.api.items import ItemKind, ItemOrder, ItemPart, ItemQuery, ReplicaHealth
from weft.coordinator.health.regions import Sight, Verdict, extent_health, judge_region, needed_extents, rank
from weft.coordinator.liveness.last_use import UNNOTICED_MS
from weft.ledger.core.region import USABLE_STATES
from weft.model.item_names import item_name, job_of, owner_of
from weft.model.region import GUEST_PREFIX, Extent, Region


class Summary(NamedTuple):
    """What items are searched and sorted by."""

    name: str
    regions: Sequence[Region]
    description: str
    verdict: Verdict
    idle_ms: int | None

    @property
    def owner(self) -> str | None:
        return owner_of(self.regions[0])

    @property
    def size_bytes(self) -> int:
        return sum(region.size_bytes for region in self.regions)

    @property
    def created_at_ms(self) -> int:
        return min(region.created_at_ms for region in self.regions)


_KEYS: Final[Mapping[ItemOrder, Callable[[Summary], Any]]] = {
    "health": lambda one: rank(one.verdict.condition),
    "name": lambda one: one.name,
    "owner": lambda one: (one.owner is None, one.owner or ""),
    "size": lambda one: -one.size_bytes,
    "age": lambda one: one.created_at_ms,
    "last_use": lambda one: (one.idle_ms is None, -(one.idle_ms or 0)),
}


def by_item(regions: Iterable[Region]) -> dict[str, list[Region]]:
    """The regions of each item."""
    groups: dict[str, list[Region]] = {}
    for region in regions:
        groups.setdefault(item_name(region), []).append(region)
    return groups


def kind_of(region: Region) -> ItemKind:
    """The kind of a region's item."""
    if region.array is not None:
        return "value" if region.array.descr is None else "array"
    if job_of(region) is not None:
        return "job"
    return "vm" if region.name.startswith(GUEST_PREFIX) else "region"


def selected(summaries: Iterable[Summary], query: ItemQuery) -> list[Summary]:
    """Those that match, in the query's order, and by name where that is equal."""
    search = query.search.strip().casefold()

    def matches(one: Summary) -> bool:
        if query.user and one.owner != query.user:
            return False
        if query.unused_ms and (one.idle_ms is None or one.idle_ms < query.unused_ms + UNNOTICED_MS):
            return False
        texts = (one.name, one.description, one.owner or "", one.verdict.condition) if search else ("",)
        return any(search in text.casefold() for text in texts)

    found = sorted(filter(matches, summaries), key=_KEYS["name"])
    found.sort(key=_KEYS[query.order], reverse=query.reverse)
    # A name that is a part of many others is still found on the first page.
    found.sort(key=lambda one: one.name.casefold() != search)
    return found


def parts_of(regions: Iterable[Region], sight: Sight) -> list[ItemPart]:
    """The extents that have content, the worst first."""
    parts = [_part(region, extent, sight) for region in regions for extent in needed_extents(region)]
    return sorted(parts, key=lambda part: rank(part.condition))


def _part(region: Region, extent: Extent, sight: Sight) -> ItemPart:
    holders = () if extent.index in region.lost_extents else extent.replicas
    replicas = [ReplicaHealth(node_id=one.node_id, state=sight.state_of(one.node_id)) for one in holders]
    copies = (copy.replica for copy in region.copies if copy.index == extent.index)
    replicas += (ReplicaHealth(node_id=one.node_id, state="copying") for one in copies)
    has_content = region.state in USABLE_STATES
    return ItemPart(
        region=region.alias or region.name,
        index=extent.index,
        size_bytes=extent.size_bytes,
        condition=extent_health(region, extent, sight) if has_content else judge_region(region, sight).condition,
        replicas=replicas,
    )
