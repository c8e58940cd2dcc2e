"""The HTTP handlers for regions: plan, show, list, seal, delete."""

from dataclasses import dataclass

from msgspec import structs

from weft.api.cluster import PageBody, parse_address
from weft.api.endpoints import EndpointInfo, endpoint_to_body
from weft.api.nodes import NodeMemoryInfo
from weft.api.regions import ATTACH_MS_MAX, RegionBody, RegionDeleting, RegionInfo, RegionList, region_info
from weft.api.server import Call
from weft.coordinator.health.regions import TORN, Judge, Sight
from weft.coordinator.liveness.attachment_reports import Faults
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.lapsed_attachments import LapsedAttachments
from weft.coordinator.liveness.page_heat import PageHeat
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.repair.extent_replicas import Extents
from weft.coordinator.repair.object_repair import ObjectRepair
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.cluster import existing_cluster
from weft.ledger.core.extent_replica_plan import held_memory
from weft.ledger.core.lender_reports import is_settled, is_torn
from weft.ledger.core.node import existing_node
from weft.ledger.core.region import can_lend, existing_region, living_holders, mapping_attachments
from weft.ledger.core.state import View
from weft.model.commands import AddReplicas, DeleteRegion, PlanRegion, SealRegion, UnsealRegion
from weft.model.errors import CapacityExceeded, InvalidField, LenderSilent, RegionNotReady
from weft.model.events import RegionPlanned
from weft.model.ids import NodeId, RegionName, format_node_id, parse_node_id, parse_region_name, refuse_dot_segment
from weft.model.node import Node
from weft.model.region import SALVAGE_TORN, ExtentHeat, Region, RegionState, locate
from weft.model.stripes import STRIPE_BYTES


@dataclass
class RegionHandlers:
    """Handles requests for regions."""

    _writer: Writer
    _beats: Heartbeats
    _lapsed: LapsedAttachments
    _reachability: Reachability
    _faults: Faults
    _extents: Extents
    _changes: Changes
    _heat: PageHeat
    _repair: ObjectRepair
    _judge: Judge

    async def plan_region(self, call: Call) -> RegionInfo:
        """POST /regions."""
        name = parse_region_name(call.body.name)
        refuse_dot_segment(name)
        await self._reachability.settle()
        command = PlanRegion(
            name=name,
            size_bytes=call.body.size_bytes,
            lenders_max=call.body.lenders,
            replicas=_replicas_of(call.body),
            temporary=call.body.temporary,
            cut_off=self._reachability.cut_off(),
            avoided=self._beats.avoided,
            borrower=call.body.borrower,
            array=call.body.array,
        )
        try:
            answer = await self._writer.submit(command, call.cause)
        except CapacityExceeded:
            if not await self._lapsed.make_room():
                raise
            answer = await self._writer.submit(command, call.cause)
        (event,) = answer.events
        assert isinstance(event, RegionPlanned), "planning a region is one event"
        return self._show(name)

    async def show_region(self, call: Call) -> RegionInfo:
        """GET /regions/{name}, waiting while it is only planned."""
        name = parse_region_name(call.path["name"])
        existing_region(self._writer.state, name)
        await self._changes.until(lambda: not self._is_planned(name), call.query.wait_ms)
        return self._show(name)

    async def list_regions(self, call: Call) -> RegionList:  # noqa: ARG002
        """GET /regions."""
        state = self._writer.state
        existing_cluster(state)
        unusable, sight = self._reachability.unusable(), self._judge.sight()
        lenders = [node for node in state.nodes.values() if can_lend(node, unusable)]
        regions = sorted(state.regions.values(), key=_by_name)
        return RegionList(
            regions=[self._judged(region, sight) for region in regions],
            lent_bytes=sum(node.lend_bytes for node in lenders),
            free_bytes=sum(node.free_bytes // STRIPE_BYTES * STRIPE_BYTES for node in lenders),
        )

    async def show_page(self, call: Call) -> PageBody:
        """GET /pages/{gpa}."""
        state, address = self._writer.state, parse_address(call.path["gpa"])
        existing_cluster(state)
        if call.query.region is None:
            return self._heat.describe(address, call.query.range)
        if call.query.range is not None:
            raise InvalidField("a page is in a region or in a range; give only one of the two", field="range")
        region = existing_region(state, parse_region_name(call.query.region, "region"))
        if address >= region.size_bytes:
            return PageBody(gpa=hex(address), region=region.name, owner_node=None)
        extent, _ = locate(region.layout, address)
        is_lost = extent.index in region.lost_extents
        return PageBody(
            gpa=hex(address),
            region=region.name,
            owner_node=None if is_lost else format_node_id(extent.primary.node_id),
            heat=round(self._faults.heat(region).get(extent.index, ExtentHeat()).reads_per_s, 1),
            access_count=self._faults.reads(region, extent.index),
            migration_count=self._extents.copied_count(region.region_id, extent.index),
        )

    async def show_node_memory(self, call: Call) -> NodeMemoryInfo:
        """GET /nodes/{node_id}/memory."""
        state = self._writer.state
        node = existing_node(state, parse_node_id(call.path["node_id"]))
        held = held_memory(state, node.node_id, self._reachability.unusable(), self._extents.departure_watch.departures)
        return NodeMemoryInfo(
            node_id=node.node_id,
            extents=held.extents,
            held_bytes=held.size_bytes,
            moving=held.movable,
            alone=dict(held.alone),
            copied=held.copied,
            objects_alone=len(self._repair.replication.alone(self._judge.sight().down).get(node.node_id, ())),
        )

    async def seal_region(self, call: Call) -> RegionInfo:
        """POST /regions/{name}/seal."""
        name = parse_region_name(call.path["name"])
        await self._lapsed.release(name)
        region = self._current(name)
        if region.generation and not region.sealed and not mapping_attachments(self._writer.state, region):
            await self._await_fence(name)  # Only then do lenders know whether the last writer has finished its flush.
            if is_torn(self._current(name), self._beats.reports):
                message = f"region {name!r} is damaged: {TORN}. {SALVAGE_TORN}"
                raise RegionNotReady(message, region=name, state="damaged")
        await self._writer.submit(SealRegion(name=name), call.cause)
        if self._current(name).array is not None:
            await self._await_fence(name)
        return self._show(name)

    async def unseal_region(self, call: Call) -> RegionInfo:
        """POST /regions/{name}/unseal."""
        name = parse_region_name(call.path["name"])
        await self._lapsed.release(name)
        await self._writer.submit(UnsealRegion(name=name), call.cause)
        return self._show(name)

    async def add_replicas(self, call: Call) -> RegionInfo:
        """POST /regions/{name}/replicas."""
        name = parse_region_name(call.path["name"])
        await self._writer.submit(AddReplicas(name=name, replicas=call.body.replicas), call.cause)
        return self._show(name)

    async def delete_region(self, call: Call) -> RegionDeleting:
        """DELETE /regions/{name}."""
        name = parse_region_name(call.path["name"])
        await self._lapsed.release(name)
        region = self._find(name)
        command = DeleteRegion(name=name, force=call.query.force, if_temporary=call.query.if_temporary)
        await self._writer.submit(command, call.cause)
        if region is None or not call.query.wait_ms:
            return RegionDeleting(name=name)
        is_gone = await self._changes.until(
            lambda: self._writer.state.regions.get(region.region_id) is None, call.query.wait_ms
        )
        return RegionDeleting(name=name, is_released=is_gone and self._is_released(region))

    def _show(self, name: RegionName) -> RegionInfo:
        return self._judged(self._current(name), self._judge.sight())

    def _judged(self, region: Region, sight: Sight) -> RegionInfo:
        condition, reason = self._judge.verdict(region, sight)
        info = show_region(self._writer.state, region, self._faults, self._beats, sight.down)
        return structs.replace(info, condition=condition, reason=reason)

    def _is_released(self, removed: Region) -> bool:
        """Whether all lenders have confirmed a target without a region. Its removal does not wait for silent ones."""

        def has_released(node_id: NodeId) -> bool:
            node = self._writer.state.nodes.get(node_id)
            is_current = node is not None and self._beats.holds(node_id, node.generation)
            return is_current and not self._beats.reports[node_id].mentions(removed)

        return all(has_released(replica.node_id) for replica in removed.holders())

    async def _await_fence(self, name: RegionName) -> None:
        """Wait until every live lender refuses earlier writers, and has forwarded what they wrote to an array."""

        def missing() -> list[NodeId]:
            return unconfirmed_lenders(self._writer.state, self._current(name), self._beats, settled=True)

        lenders = frozenset(replica.node_id for replica in self._current(name).holders())
        if not await self._changes.until(lambda: not missing(), ATTACH_MS_MAX, lenders):
            message = f"{', '.join(missing())} did not confirm the seal in {ATTACH_MS_MAX} ms; seal {name!r} again"
            raise LenderSilent(message, nodes=missing())

    def _is_planned(self, name: RegionName) -> bool:
        return (region := self._find(name)) is not None and region.state is RegionState.PLANNED

    def _find(self, name: RegionName) -> Region | None:
        region_id = self._writer.state.region_ids.get(name)
        return None if region_id is None else self._writer.state.regions.get(region_id)

    def _current(self, name: RegionName) -> Region:
        """The region as it is now. Raises if it was removed while its command was being committed."""
        return existing_region(self._writer.state, name)


def _replicas_of(body: RegionBody) -> int | None:
    if body.replicas is None and body.temporary:
        return 1
    return None if body.replicas == "default" else body.replicas


def show_region(
    view: View, region: Region, faults: Faults, beats: Heartbeats, unusable: frozenset[NodeId] = frozenset()
) -> RegionInfo:
    """A region with its open attachments, and what their programs reported. `unusable` are nodes that do not answer."""
    found = (view.attachments.get(attachment_id) for attachment_id in region.attachment_ids)
    attachments = [attachment for attachment in found if attachment is not None]
    info = region_info(region, attachments, faults.reports, faults.heat(region), silent_lenders(region, unusable))
    if is_torn(region, beats.reports):
        return structs.replace(info, state="damaged", error=region.error or TORN, interrupted_flush=True)
    return info


def silent_lenders(region: Region, unusable: frozenset[NodeId]) -> list[NodeId]:
    """The lenders of a region that do not answer now."""
    return sorted({replica.node_id for replica in region.layout.lenders()} & unusable) if unusable else []


def lender_endpoints(view: View, region: Region) -> dict[str, EndpointInfo]:
    """The endpoints of the nodes that hold or copy a part of a region."""
    found = (view.endpoints.get(node_id) for node_id in sorted({replica.node_id for replica in region.holders()}))
    return {endpoint.node_id: endpoint_to_body(endpoint) for endpoint in found if endpoint is not None}


def unconfirmed_lenders(view: View, region: Region, beats: Heartbeats, *, settled: bool) -> list[NodeId]:
    """The live lenders of a region that have not confirmed their current target, and so its floor.

    With `settled`, also those from which other replicas may still differ.
    """

    def has_confirmed(node: Node) -> bool:
        if not beats.holds(node.node_id, node.generation):
            return False
        return not settled or is_settled(beats.reports[node.node_id], region)

    nodes = (view.nodes.get(node_id) for node_id in living_holders(view, region, beats.silent()))
    return [node.node_id for node in nodes if node is not None and not has_confirmed(node)]


def _by_name(region: Region) -> RegionName:
    return region.name
