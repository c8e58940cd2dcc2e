"""Gives up replicas of extents to which the region's writer could not write.

What if one lender is slow while the other one dies? The writer names both, or only the slow one, which has the only
copy. So a replica is given up only if another node with the extent answers a heartbeat now. Pages that no lender takes
wait in the program's memory.
"""

from collections.abc import Iterable, Mapping, Set
from typing import Final

from weft.coordinator.liveness.heartbeats import Heartbeats, LastHeartbeat
from weft.coordinator.writer.changes import Changes
from weft.coordinator.writer.writer import Writer, internal_cause
from weft.ledger.core.lender_reports import is_provisional
from weft.model.commands import DropReplica
from weft.model.ids import NodeId
from weft.model.region import Extent, Region, Replica

ANSWER_MS_MAX: Final = 5_000
"""How long a node may take to send its next heartbeat. Its last one is answered first, so a living node takes
milliseconds, and more on a busy machine."""


class Refusals:
    """Decides which replicas a writer can do without."""

    def __init__(self, writer: Writer, beats: Heartbeats, changes: Changes) -> None:
        self._writer = writer
        self._beats = beats
        self._changes = changes

    async def give_up(self, region: Region, holder: str, refusing: Set[NodeId]) -> None:
        """Give up the replicas and copies of these nodes, where another node has the extent."""
        replicated = [extent for extent in region.layout.extents() if len(extent.replicas) > 1]
        refused = [extent for extent in replicated if any(one.node_id in refusing for one in extent.replicas)]
        answering = await self._find_answering(refused, refusing)
        dropped = [(copy.index, copy.replica.node_id) for copy in region.copies if copy.replica.node_id in refusing]
        for extent in refused:
            dropped += [(extent.index, node_id) for node_id in self._useless(region, extent, refusing, answering)]
        reason = f"{holder} could not write to it"
        for index, node_id in dropped:
            command = DropReplica(region_id=region.region_id, index=index, node_id=node_id, reason=reason)
            # Not the request's own cause, which belongs to one command. Repeating these changes nothing.
            await self._writer.submit(command, internal_cause("refusals"))

    async def _find_answering(self, extents: Iterable[Extent], refusing: Set[NodeId]) -> Set[Replica]:
        """The replicas whose nodes answer. Returns early if those that take pages are enough."""
        before = {replica: self._beats.heard.get(replica.node_id) for one in extents for replica in one.replicas}

        def is_decided() -> bool:
            answering = self._answering_since(before)
            taking = {replica for replica in answering if replica.node_id not in refusing}
            return all(taking & set(one.replicas) or answering >= set(one.replicas) for one in extents)

        for replica in before:
            self._beats.answer(replica.node_id)
        await self._changes.until(is_decided, ANSWER_MS_MAX, frozenset(replica.node_id for replica in before))
        return self._answering_since(before)

    def _answering_since(self, before: Mapping[Replica, LastHeartbeat | None]) -> Set[Replica]:
        heard = {replica: self._beats.heard.get(replica.node_id) for replica in before}
        return {
            replica
            for replica, last in heard.items()
            if last is not None and last is not before[replica] and last.report.incarnation == replica.incarnation
        }

    def _useless(
        self, region: Region, extent: Extent, refusing: Set[NodeId], answering: Set[Replica]
    ) -> Iterable[NodeId]:
        """The refusing nodes that an extent can do without, those that do not answer first."""
        kept = set(extent.replicas)
        for replica in sorted(extent.replicas, key=lambda replica: (replica in answering, replica.node_id)):
            is_needed = replica in answering and self._alone_has_flushed(region, extent, replica)
            if replica.node_id in refusing and not is_needed and (kept - {replica}) & answering:
                kept.remove(replica)
                yield replica.node_id

    def _alone_has_flushed(self, region: Region, extent: Extent, replica: Replica) -> bool:
        """Whether only this replica has the flushed content of an extent. Others may be provisional."""
        reports, extent_key = self._beats.reports, (region.region_id, extent.index)
        return [one for one in extent.replicas if not is_provisional(reports, one, extent_key)] == [replica]
