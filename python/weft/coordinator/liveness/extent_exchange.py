"""Lets heartbeats and their replies carry only the extents that have changed, so that their cost stays flat.

Each reply has a `BeatMark`. A node that sends it back has applied that reply, and lists only the extents that have
changed since the heartbeat that it answered. Where a mark does not fit, as after a failover, both sides send all again.

What if a heartbeat is cancelled or its reply is lost? The next has the same mark, and all changes since that.
What if a cancelled one arrives after its successor? The next mark then does not fit the stored report.
"""

from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field
from itertools import count

from weft.api.heartbeat import BeatMark
from weft.ledger.core.holdings import AssignedExtent, target_extents
from weft.ledger.core.lender_reports import LenderReport
from weft.ledger.core.state import Draft, State
from weft.model.events import Event
from weft.model.ids import NodeId, RegionId


@dataclass
class _Exchange:
    """A node's latest report, with the mark that came with it, and the changes of its target."""

    report: LenderReport
    serial: int
    since: BeatMark | None
    changed: dict[RegionId, int] = field(default_factory=dict)
    """When each region has changed, from `known_since` on."""
    known_since: int | None = None
    partners: dict[NodeId, Hashable] = field(default_factory=dict)
    """The other holders of its extents, with what its target says of each."""


class ExtentExchange:
    """Completes the nodes' reports, and tells which part of its target each node lacks."""

    def __init__(self) -> None:
        self._serials = count(1)
        self._nodes: dict[NodeId, _Exchange] = {}
        self._listed_for: dict[RegionId, set[NodeId]] = {}
        """The nodes that were told of a region since it last changed."""

    def on_merged(self, draft: Draft, _: list[Event]) -> None:
        """Note the changed regions for the nodes that hold them or did so."""
        for region_id in draft.regions.changed:
            region = draft.regions.get(region_id)
            holders = () if region is None else (replica.node_id for replica in region.holders())
            for node_id in sorted(self._listed_for.pop(region_id, set()).union(holders)):
                self.list_again(region_id, node_id)
        for node_id in draft.nodes.changed:
            if node_id not in draft.nodes:
                self._nodes.pop(node_id, None)

    def list_again(self, region_id: RegionId, node_id: NodeId) -> None:
        """Have a node's next reply include a region."""
        if (exchange := self._nodes.get(node_id)) is not None:
            exchange.changed[region_id] = next(self._serials)

    def complete(
        self,
        state: State,
        node_id: NodeId,
        report: LenderReport,
        since: BeatMark | None,
        released: Iterable[tuple[RegionId, int]],
    ) -> tuple[LenderReport, int] | None:
        """The whole report of an existing node, and its serial. None if the one that it continues is unknown."""
        exchange, serial = self._nodes.get(node_id), next(self._serials)
        if since is None:
            self._nodes[node_id] = _Exchange(report, serial, since)
            return report, serial
        if exchange is None or since.term != state.generations.first:
            return None
        is_continued = since.report == exchange.serial or since == exchange.since
        if not is_continued or exchange.report.incarnation != report.incarnation:
            return None
        exchange.report, exchange.serial, exchange.since = exchange.report.after(report, released), serial, since
        return exchange.report, serial

    def news(
        self, state: State, node_id: NodeId, since: BeatMark | None, describe: Callable[[NodeId], Hashable]
    ) -> tuple[list[RegionId] | None, list[AssignedExtent]]:
        """The regions that have changed for a node, or None for all, and its extents of those.

        `describe` returns all that a target says about another holder, beyond what the regions have.
        """
        if (exchange := self._nodes.get(node_id)) is None:
            return None, target_extents(state, node_id)
        is_current = all(describe(partner) == known for partner, known in exchange.partners.items())
        if since is not None and is_current and (exchange.known_since or since.target) < since.target:
            exchange.changed = {region_id: at for region_id, at in exchange.changed.items() if at > since.target}
            exchange.known_since, regions = since.target - 1, sorted(exchange.changed)
        else:
            exchange.changed, exchange.partners = {}, {}
            exchange.known_since, regions = next(self._serials), None
        extents = target_extents(state, node_id, regions)
        for held in extents:
            self._listed_for.setdefault(held.region.region_id, set()).add(node_id)
            for partner in held.region.holders():
                if partner.node_id not in exchange.partners and partner.node_id != node_id:
                    exchange.partners[partner.node_id] = describe(partner.node_id)
        return regions, extents

    def mark(self, state: State, node_id: NodeId, report_serial: int, listed: Iterable[AssignedExtent]) -> BeatMark:
        """The mark of a reply with these extents."""
        mark = BeatMark(term=state.generations.first, report=report_serial, target=next(self._serials))
        # The source of a copy follows the reports of other nodes, so every reply has it.
        for held in listed:
            if held.copy is not None:
                self.list_again(held.region.region_id, node_id)
        return mark
