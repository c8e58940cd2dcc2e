"""The HTTP handlers for the cluster as a whole: found, show and destroy it."""

import asyncio
from typing import Final

from weft.api.cluster import (
    ClusterCreated,
    ClusterDestroyedBody,
    ClusterInfo,
    MemberBody,
    cluster_to_command,
    member_to_body,
)
from weft.api.fields import iso_time
from weft.api.server import Call
from weft.coordinator.liveness.cluster_totals import Totals
from weft.coordinator.liveness.distances import Distances
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.reachability import Reachability
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.cluster import existing_cluster
from weft.model.commands import DestroyCluster
from weft.model.events import ClusterDestroyed
from weft.model.ids import format_node_id
from weft.model.node import Node

_AT_ONCE: Final = 512
"""Members described before other requests get their turn: about a millisecond's work."""


class ClusterHandlers:
    """Handles requests for the cluster."""

    def __init__(
        self, writer: Writer, beats: Heartbeats, totals: Totals, distances: Distances, reachability: Reachability
    ) -> None:
        self._writer = writer
        self._beats = beats
        self._totals = totals
        self._distances = distances
        self._reachability = reachability

    async def found_cluster(self, call: Call) -> ClusterCreated:
        """POST /cluster."""
        command = cluster_to_command(call.body)
        await self._writer.submit(command, call.cause)
        active = [joining.node.machine for joining in command.nodes if joining.node.status == "online"]
        machines = [machine for machine in active if machine is not None]
        return ClusterCreated(
            cluster_name=command.name,
            nodes=len(command.nodes),
            total_memory_mb=sum(machine.memory_mb for machine in machines),
            total_vcpus=sum(machine.cpu_count for machine in machines),
        )

    async def show_cluster(self, call: Call) -> ClusterInfo:
        """GET /cluster."""
        state = self._writer.state
        cluster, ledger = existing_cluster(state), state.ledger
        assert ledger is not None, "a cluster is founded in a ledger"
        active = self._totals.without(self._beats.verdict().lost)
        return ClusterInfo(
            name=cluster.name,
            nodes=len(state.nodes),
            active_nodes=active.node_count,
            total_memory_mb=active.memory_mb,
            total_vcpus=active.cpu_count,
            vm_running=self._totals.is_guest_running,
            created_at=iso_time(cluster.founded_at_ms),
            cluster_id=ledger.cluster_id.hex(),
            position=state.marks.position,
            members=await self._members() if call.query.members else [],
        )

    async def _members(self) -> list[MemberBody]:
        """Every node, in order. Other requests get their turn in between, since ten thousand nodes take a while."""
        members: list[MemberBody] = []
        troubles = self._reachability.troubles
        for position, node in enumerate(sorted(self._writer.state.nodes.values(), key=_order), start=1):
            silence_ms, peers = self._beats.silence_ms(node.node_id), self._distances.of(node.node_id)
            status, trouble = self._beats.standing(node).status, troubles.get(node.node_id, "")
            heard = self._beats.heard.get(node.node_id)
            counters = heard.counters if heard is not None else None
            members.append(member_to_body(node, status, silence_ms, peers, trouble, counters))
            if position % _AT_ONCE == 0:
                await asyncio.sleep(0)
        return members

    async def destroy_cluster(self, call: Call) -> ClusterDestroyedBody:
        """DELETE /cluster."""
        answer = await self._writer.submit(DestroyCluster(), call.cause)
        (event,) = answer.events
        assert isinstance(event, ClusterDestroyed), "destroying a cluster is one event"
        return ClusterDestroyedBody(cluster_name=event.name)


def _order(node: Node) -> tuple[int, str]:
    """The sort key of members: numeric ids by number first, then names alphabetically."""
    formatted = format_node_id(node.node_id)
    return (formatted, "") if isinstance(formatted, int) else (2**63, formatted)
