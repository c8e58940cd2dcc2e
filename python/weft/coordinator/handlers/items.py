"""The HTTP handlers for items, and for what a machine's failure would lose."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from weft.api.fields import iso_time
from weft.api.items import LISTED_MAX, Item, ItemDetail, ItemPage, MachineRisk, RiskList
from weft.api.regions import attachment_info
from weft.api.server import Call
from weft.coordinator.handlers.overview_rows import describe_holders, region_traffic
from weft.coordinator.health.items import Summary, by_item, kind_of, parts_of, selected
from weft.coordinator.health.regions import Judge, Sight, worst
from weft.coordinator.health.risks import assess, without_risk
from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.last_use import LastUse
from weft.coordinator.repair.object_repair import ObjectRepair
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.memory_use import use_of
from weft.ledger.core.node import existing_node
from weft.ledger.core.region import existing_region
from weft.ledger.core.replica_count import default_replicas
from weft.model.ids import NodeId, parse_node_id, parse_region_name
from weft.model.item_names import item_name
from weft.model.region import Region
from weft.runtime.interfaces import Clock

_NOT_ASSESSED: Final = object()


@dataclass
class ItemHandlers:
    """A follower answers too, with `unknown` for all that needs heartbeats."""

    _writer: Writer
    _beats: Heartbeats
    _judge: Judge
    _last_use: LastUse
    _faults: Faults
    _repair: ObjectRepair
    _clock: Clock

    def __post_init__(self) -> None:
        self._risks: tuple[object, Mapping[NodeId, MachineRisk]] = (_NOT_ASSESSED, {})

    async def list_items(self, call: Call) -> ItemPage:
        """GET /items."""
        query, groups = call.query, by_item(self._writer.state.regions.values())
        found = selected(self._summarize(groups, self._judge.sight()), query)
        items = self._describe(found[query.offset : query.offset + query.limit])
        return ItemPage(items=items, matching=len(found), total=len(groups))

    async def show_item(self, call: Call) -> ItemDetail:
        """GET /item. The name of one region of a job stands for only that region."""
        state, name, sight = self._writer.state, parse_region_name(call.query.name), self._judge.sight()
        group = [] if name in state.region_ids else [one for one in state.regions.values() if item_name(one) == name]
        regions = group or [existing_region(state, name)]
        (item,) = self._describe(self._summarize({name if group else regions[0].alias or name: regions}, sight))
        opened = (state.attachments.get(key) for region in regions for key in region.attachment_ids)
        reports, parts = self._faults.reports, parts_of(regions, sight)
        return ItemDetail(
            item=item,
            attachments=[attachment_info(one, reports.get(one.attachment_id)) for one in opened if one is not None],
            parts=parts[:LISTED_MAX],
            part_count=len(parts),
        )

    async def list_risks(self, _: Call) -> RiskList:
        """GET /risks."""
        return RiskList(machines=list(self.risks().values()))

    async def show_risk(self, call: Call) -> MachineRisk:
        """GET /nodes/{node_id}/risk."""
        node_id = existing_node(self._writer.state, parse_node_id(call.path["node_id"])).node_id
        return self.risks().get(node_id) or without_risk(node_id)

    def risks(self) -> Mapping[NodeId, MachineRisk]:
        """Those of the nodes whose failure may lose data."""
        state, sight = self._writer.state, self._judge.sight()
        if self._risks[0] != (key := (state.marks.position, sight)):
            self._risks = key, assess(state, self._repair.replication, sight)
        return self._risks[1]

    def _summarize(self, groups: Mapping[str, Sequence[Region]], sight: Sight) -> list[Summary]:
        commands, unheard = {job.name: job.command for _, job in self._faults.jobs}, self._beats.unheard
        summaries = []
        for name, regions in groups.items():
            idle_times_ms = [self._last_use.idle_ms(region, unheard) for region in regions]
            summaries.append(
                Summary(
                    name=name,
                    regions=regions,
                    description=commands.get(name, "") if regions[0].array is None else str(regions[0].array),
                    verdict=worst(self._judge.verdict(region, sight) for region in regions),
                    idle_ms=_latest(idle_times_ms),
                )
            )
        return summaries

    def _describe(self, summaries: Sequence[Summary]) -> list[Item]:
        state, now_ms, rates = self._writer.state, self._clock.now_ms(), self._faults.rates
        traffic = region_traffic(self._beats.heard, self._beats.silent())
        replicas = default_replicas(state)

        def describe(summary: Summary) -> Item:
            regions = summary.regions
            attached = [key for region in regions for key in region.attachment_ids]
            return Item(
                name=summary.name,
                kind=kind_of(regions[0]),
                description=summary.description,
                owner=summary.owner,
                created_at=iso_time(summary.created_at_ms),
                age_ms=max(0, now_ms - summary.created_at_ms),
                idle_ms=summary.idle_ms,
                size_bytes=summary.size_bytes,
                held_bytes=sum(use_of(region).total_bytes(replicas) for region in regions),
                replicas=min(region.replicas_wanted for region in regions),
                condition=summary.verdict.condition,
                reason=summary.verdict.reason,
                sealed=all(region.sealed for region in regions),
                regions=[region.name for region in regions],
                lenders=sorted({replica.node_id for region in regions for replica in region.layout.lenders()}),
                holders=describe_holders(state, attached),
                faults_per_s=round(sum(rates.get(key, 0.0) for key in attached), 1),
                bytes_per_s=sum(traffic.get(region.region_id, 0) for region in regions),
            )

        return list(map(describe, summaries))


def _latest(idle_times_ms: Sequence[int | None]) -> int | None:
    """The idle time of an item, from those of its regions."""
    known = [one for one in idle_times_ms if one is not None]
    return min(known) if len(known) == len(idle_times_ms) or 0 in known else None
