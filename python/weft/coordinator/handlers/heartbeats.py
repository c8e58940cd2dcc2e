"""POST /nodes/{node_id}/beat: takes in what a node reports, and answers with what the node should hold."""

from collections.abc import Hashable, Iterator
from dataclasses import dataclass

from msgspec.structs import replace

from weft.api.heartbeat import PEERS_VERSION, BeatBody, BeatMark, BeatReply, ExtentSource, StoreTarget, TargetExtent
from weft.api.nodes import Done, body_to_stats
from weft.api.server import Call
from weft.coordinator.handlers.caches import CacheHandlers
from weft.coordinator.handlers.engine_nodes import PoolNodeHandlers, outcome_of
from weft.coordinator.handlers.secret import SecretHandlers
from weft.coordinator.liveness.distances import Distances
from weft.coordinator.liveness.extent_exchange import ExtentExchange
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.last_use import LastUse
from weft.coordinator.liveness.page_heat import PageHeat
from weft.coordinator.liveness.peer_lists import PeerLists
from weft.coordinator.liveness.pool_and_load_reports import NodeObservations
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.repair.extent_replicas import Extents
from weft.coordinator.repair.object_repair import ObjectRepair
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.access import check_admitted
from weft.ledger.core.cluster import existing_cluster
from weft.ledger.core.extent_replica_plan import held_memory
from weft.ledger.core.followers import followers_of
from weft.ledger.core.holdings import AssignedExtent, target_generation
from weft.ledger.core.lender_reports import LenderReport, is_provisional
from weft.ledger.core.node import existing_node
from weft.ledger.core.region import USABLE_STATES
from weft.model.errors import IncarnationRetired, NodeNotFound, WeftError
from weft.model.ids import Generation, NodeId, RegionId, format_incarnation, parse_incarnation, parse_node_id
from weft.model.node import NodeStatus
from weft.model.region import Region
from weft.model.stripes import STRIPE_BYTES
from weft.runtime.telemetry import Metrics

NO_REASON = "the lender gave no reason"


@dataclass
class HeartbeatHandlers:
    """Handles the heartbeats of the cluster API."""

    _writer: Writer
    _beats: Heartbeats
    _pools: PoolNodeHandlers
    _repair: ObjectRepair
    _extents: Extents
    _observations: NodeObservations
    _distances: Distances
    _reachability: Reachability
    _caches: CacheHandlers
    _heat: PageHeat
    _peer_lists: PeerLists
    _rotation: SecretHandlers
    _last_use: LastUse
    metrics: Metrics

    def __post_init__(self) -> None:
        self._exchange = ExtentExchange()
        self._writer.listen(self._exchange.on_merged)
        self._last_use.tell = self._tell_holders
        self._count = self.metrics.counter("weft_beats_total", "Heartbeats heard.")
        self.metrics.gauge("weft_beats_waiting", "Heartbeats waiting for an update.", lambda: self._beats.waiting_count)

    async def beat(self, call: Call) -> BeatReply:
        """POST /nodes/{node_id}/beat."""
        node_id = parse_node_id(call.path["node_id"])
        check_admitted(self._writer.state, node_id)
        try:
            return await self._beat(node_id, call)
        except NodeNotFound:
            check_admitted(self._writer.state, node_id)  # It was removed while it waited.
            raise

    async def report_uploads(self, call: Call) -> Done:
        """POST /nodes/{node_id}/uploads."""
        node_id, incarnation = parse_node_id(call.path["node_id"]), parse_incarnation(call.body.incarnation)
        check_admitted(self._writer.state, node_id)
        if existing_node(self._writer.state, node_id).incarnation != incarnation:
            raise IncarnationRetired(f"this is not the running node {node_id}; send a heartbeat first", node_id=node_id)
        await self._repair.receive(node_id, incarnation, call.body.store, is_of_uploads=True)
        return Done()

    async def _beat(self, node_id: NodeId, call: Call) -> BeatReply:
        body = call.body
        report, report_serial = self._to_report(body), 0
        self._count.add()
        seen, state = body.observations, self._writer.state
        if node_id in state.nodes:
            released = ((RegionId(region_id), index) for region_id, index in seen.released)
            if (whole := self._exchange.complete(state, node_id, report, seen.since, released)) is None:
                return replace(self._bare_reply(node_id), lacks_extents=True)
            report, report_serial = whole
            if seen.since is None:
                self._last_use.take_report(seen.extents)
        self._last_use.follow_clock()
        try:
            await self._beats.receive(node_id, report, seen.counters, seen.lend_bytes, seen.draining)
        except WeftError as error:
            self._pools.node_events.count("heartbeat", node_id, outcome_of(error))
            raise
        self._pools.node_events.count("heartbeat", node_id, "ok")
        await self._writer.skip_generations(body.generation)
        self._reachability.see(node_id, seen.unreachable, reached=self._distances.see(node_id, seen.peers))
        self._caches.take_report(node_id, body)
        self._heat.take_report(node_id, seen.hot_pages)
        await self._extents.take_report(node_id, report)
        if seen.stats is not None:
            self._observations.store_stats(node_id, body_to_stats(seen.stats))
        lacks_pools = seen.pools is not None and self._pools.take_pools(
            existing_node(self._writer.state, node_id), seen.pools, seen.seats
        )
        wait_ms = 0 if lacks_pools or self._caches.unwanted(node_id) else body.wait_ms
        if seen.store is None:
            self._repair.note_storeless(node_id)
        else:
            await self._repair.receive(node_id, report.incarnation, seen.store)
            wait_ms = 0 if self._repair.has_news(node_id, seen.store) else wait_ms
        # In a large cluster, a changed endpoint is no reason to answer at once: nodes that come and go would keep all
        # heartbeats from waiting.
        await self._beats.wait_for_news(
            node_id,
            report.incarnation,
            Generation(body.generation),
            wait_ms,
            call.caller_left,
            ignores_endpoints=self._peer_lists.is_large and PEERS_VERSION in seen.counters,
        )
        await self._extents.departure_watch.await_partners(node_id)
        store = self._repair.target(node_id) if seen.store is not None else None
        reply = self._reply(node_id, seen.since, report_serial, store, lacks_pools)
        if self._peer_lists.is_large and (known := seen.counters.get(PEERS_VERSION)) is not None:
            return replace(reply, peers=self._peer_lists.changes(node_id, known, _sources(reply)))
        return reply

    def _tell_holders(self, region: Region) -> None:
        for holder in region.holders():
            self._exchange.list_again(region.region_id, holder.node_id)
            self._beats.answer(holder.node_id)

    def _to_report(self, body: BeatBody) -> LenderReport:
        """The extents that the body reports. A generation that this term did not give out counts as 0."""
        state = self._writer.state
        given_out = state.generations.first <= body.generation <= state.generation
        extents = body.observations.extents
        return LenderReport(
            incarnation=parse_incarnation(body.incarnation),
            generation=Generation(body.generation if given_out else 0),
            ready=frozenset((RegionId(one.region_id), one.index) for one in extents if one.state == "ready"),
            reserved=frozenset((RegionId(one.region_id), one.index) for one in extents if one.state == "reserved"),
            torn={(RegionId(one.region_id), one.index): one.torn for one in extents if one.torn},
            provisional=frozenset(
                (RegionId(one.region_id), one.index)
                for one in extents
                if one.provisional and not self._is_temporary(RegionId(one.region_id))
            ),
            unsettled=frozenset((RegionId(one.region_id), one.index) for one in extents if one.unsettled),
            failed={
                (RegionId(one.region_id), one.index): one.error or NO_REASON for one in extents if one.state == "failed"
            },
        )

    def _is_temporary(self, region_id: RegionId) -> bool:
        """Whether a region ends with its writer. Then it does not matter which content would be useless after that.

        Such a writer never flushes, so a drained node would wait for ever for a copy that is not provisional.
        """
        region = self._writer.state.regions.get(region_id)
        return region is not None and region.temporary and region.array is None

    def _bare_reply(self, node_id: NodeId) -> BeatReply:
        """A reply that changes no region."""
        state = self._writer.state
        cluster, ledger = existing_cluster(state), state.ledger
        assert ledger is not None, "a cluster is founded in a ledger"
        return BeatReply(
            generation=target_generation(state, node_id),
            cluster_id=ledger.cluster_id.hex(),
            cluster_name=cluster.name,
            position=state.marks.position,
            endpoints_version=state.marks.endpoints_generation,
            extents=[],
            regions=[],
        )

    def _reply(
        self, node_id: NodeId, since: BeatMark | None, report_serial: int, store: StoreTarget | None, lacks_pools: bool
    ) -> BeatReply:
        state = self._writer.state
        node = state.nodes.get(node_id)
        silent = (
            self._beats.silent() if node is not None and node.reserved_bytes and not node.lend_bytes else frozenset()
        )

        def describe(partner: NodeId) -> Hashable:
            report = self._beats.reports.get(partner)
            provisional = None if report is None else report.provisional
            return self._counts_for(node_id, partner, silent), provisional, state.endpoints.get(partner)

        regions, extents = self._exchange.news(state, node_id, since, describe)
        return replace(
            self._bare_reply(node_id),
            regions=regions,
            mark=self._exchange.mark(state, node_id, report_serial, extents),
            extents=[
                TargetExtent(
                    region_id=held.region.region_id,
                    name=held.region.alias or held.region.name,
                    index=held.extent.index,
                    size_bytes=held.extent.stripes * STRIPE_BYTES,
                    small_bytes=held.extent.small_bytes,
                    placed=held.extent.placed,
                    used_at_ms=self._last_use.told_at_ms(held.region.region_id),
                    generation=held.region.floor,
                    copy_from=None if held.copy is None else self._source(held),
                    is_alone=self._is_alone(held, node_id, silent),
                    is_backed=_is_backed(held),
                    followers=followers_of(state, held, node_id),
                )
                for held in extents
            ],
            store=store,
            lacks_pools=lacks_pools,
            next_wait_ms=self._beats.next_wait_ms,
            moving=self._moving(node_id),
            drop_caches=self._caches.unwanted(node_id),
            shrink_caches=self._caches.lowered_shares(node_id),
            keyring_version=self._rotation.keyring_version,
        )

    def _is_alone(self, held: AssignedExtent, node_id: NodeId, silent: frozenset[NodeId]) -> bool:
        """Whether no other node has what was flushed to an extent, whatever its writer does next."""
        extent_key = (held.region.region_id, held.extent.index)
        others = (one for one in held.extent.replicas if self._counts_for(node_id, one.node_id, silent))
        return all(is_provisional(self._beats.reports, other, extent_key) for other in others)

    def _counts_for(self, node_id: NodeId, other: NodeId, silent: frozenset[NodeId]) -> bool:
        """Whether a node can rely on another one's replicas.

        One that is silent or offline may be gone, and one that lends nothing may be about to stop too.
        """
        node = self._writer.state.nodes.get(other)
        stays = node is not None and node.lend_bytes > 0 and node.status is not NodeStatus.OFFLINE
        is_confirmed = self._extents.departure_watch.departures.is_confirmed(node_id, other)
        return other != node_id and other not in silent and stays and is_confirmed

    def _moving(self, node_id: NodeId) -> int:
        """How many extents of a node that lends nothing any more are still moved to others."""
        state = self._writer.state
        if node_id not in state.holdings or existing_node(state, node_id).lend_bytes > 0:
            return 0
        departures = self._extents.departure_watch.departures
        return held_memory(state, node_id, self._reachability.unusable(), departures).movable

    def _source(self, held: AssignedExtent) -> ExtentSource:
        """Where a node gets the content of its copy: from the replicas that equal the first."""
        assert held.copy is not None, "only a copy has a source"
        extent_key = (held.region.region_id, held.extent.index)
        torn = {one: self._beats.torn_mark(one, extent_key) for one in held.extent.replicas}
        mark = torn[held.extent.primary]
        replicas: list[tuple[str, str]] = [
            (one.node_id, format_incarnation(one.incarnation)) for one in held.extent.replicas if torn[one] == mark
        ]
        return ExtentSource(fill=held.copy.is_filling, torn=mark, replicas=replicas)


def _is_backed(held: AssignedExtent) -> bool:
    region = held.region
    return held.copy is None and region.state in USABLE_STATES and held.extent.index not in region.pending_extents


def _sources(reply: BeatReply) -> Iterator[str]:
    """The nodes from which a target has the node copy extents or objects."""
    for extent in reply.extents:
        yield from (name for name, _ in (extent.copy_from.replicas if extent.copy_from else ()))
    for copy in reply.store.copies if reply.store else ():
        yield from copy.sources
