"""The periodic sweep: submits the commands that are due because time has passed.

It marks silent nodes offline and removes those gone for long, settles late plans and deletions, closes attachments
whose lapsed lease holds others up, and moves extents. Then it has objects repaired that have lost copies.

Readers apply the node timeout themselves. The sweep only records in the log what they already see, so it may check
nodes less often than the rest. Running it again changes nothing.
"""

from typing import Final

from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.lapsed_attachments import LapsedAttachments
from weft.coordinator.repair.extent_replicas import Extents
from weft.coordinator.repair.object_repair import ObjectRepair
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.ledger.core.lender_reports import awaits_lenders, next_command
from weft.ledger.core.silent_nodes import NODE_SILENT_MS, removable_nodes
from weft.ledger.core.state import Draft, State
from weft.model.commands import Command, GiveUpNode
from weft.model.errors import Rejected
from weft.model.events import Event
from weft.model.ids import NodeId, RegionId
from weft.model.region import Region
from weft.runtime.telemetry import Log

SWEEP_MS: Final = 1_000
"""How often timeouts are checked."""
assert SWEEP_MS * 10 <= NODE_SILENT_MS, "a sweep comes at most a tenth of the shortest timeout late"
STALE_CHECK_MS: Final = 10_000
"""How often silent nodes are looked for in the cloud profile. This is the default of
ORCHESTRATORD_STALE_CHECK_INTERVAL_SECS."""


class Sweep:
    """Finds and submits the commands that are due."""

    def __init__(
        self,
        writer: Writer,
        beats: Heartbeats,
        lapsed: LapsedAttachments,
        repair: ObjectRepair,
        extents: Extents,
        log: Log,
    ) -> None:
        self._writer = writer
        self._beats = beats
        self._lapsed = lapsed
        self._repair = repair
        self._extents = extents
        self._log = log
        self._doubted: frozenset[NodeId] = frozenset()
        self._unsettled: dict[RegionId, None] = {}
        """The regions that wait for their lenders, for a timeout, or for an attachment."""

    def initialize(self, state: State) -> None:
        """Start with the regions of the replayed state."""
        self._unsettled = {one.region_id: None for one in state.regions.values() if _is_unsettled(one)}

    def on_merged(self, draft: Draft, _: list[Event]) -> None:
        """Note the changed regions that wait now, and those that no longer do."""
        for region_id in draft.regions.changed:
            region = draft.regions.get(region_id)
            if region is not None and _is_unsettled(region):
                self._unsettled[region_id] = None
            else:
                self._unsettled.pop(region_id, None)

    async def run(self, *, at_nodes: bool = True) -> int:
        """Submit every command that is due; returns how many there were."""
        due = [*self._unsettled_regions(), *self._lapsed.due(), *self._extents.due()]
        if at_nodes:
            due += [*self._lost_nodes(), *removable_nodes(self._writer.state, self._beats.purgeable())]
        for command in due:
            # Each command waits until the one before it is committed and in a layer, so the node may be back by now.
            if isinstance(command, GiveUpNode) and not self._beats.is_late(command.node_id):
                continue
            try:
                await self._writer.submit(command, internal_cause("sweep"))
            except Rejected:
                # Another command has settled this in the meantime.
                continue
        self._repair.replan()
        return len(due)

    def _lost_nodes(self) -> list[Command]:
        nodes, verdict = self._writer.state.nodes, self._beats.verdict()
        if verdict.doubted and not self._doubted:
            self._log.warning(
                "most nodes became unresponsive at once; none is marked offline yet", nodes=len(verdict.doubted)
            )
        self._doubted = verdict.doubted
        rows = [nodes.get(node_id) for node_id in sorted(verdict.lost)]
        return [GiveUpNode(node_id=node.node_id, incarnation=node.incarnation) for node in rows if node is not None]

    def _unsettled_regions(self) -> list[Command]:
        if not self._unsettled:
            return []
        state, silent = self._writer.state, self._beats.silent()
        regions = [region for region_id in self._unsettled if (region := state.regions.get(region_id)) is not None]
        concluded = (
            next_command(state, region, self._beats.reports, silent, self._beats.age_ms(region.region_id))
            for region in regions
        )
        return [command for command in concluded if command is not None]


def _is_unsettled(region: Region) -> bool:
    return awaits_lenders(region) or (region.temporary and not region.attachment_ids)
