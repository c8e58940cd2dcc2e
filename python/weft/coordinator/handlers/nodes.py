"""The HTTP handlers for nodes: they join and leave, report their load, and are drained and resumed."""

from dataclasses import dataclass

from msgspec import UNSET

from weft.api.nodes import (
    Done,
    NodeJoined,
    NodeRemovedBody,
    NodeStanding,
    StatsInfo,
    StatsTaken,
    StorageNodeInfo,
    body_to_stats,
    node_to_command,
    stats_to_body,
    storage_node_to_body,
    storage_node_to_command,
)
from weft.api.server import Call
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.node_log_lines import NodeEventLog
from weft.coordinator.liveness.pool_and_load_reports import NodeObservations
from weft.coordinator.machines import Machines
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.access import check_admitted, machine_of
from weft.ledger.core.node import existing_node
from weft.model.commands import BanMachine, DrainNode, RemoveNode, ResumeNode
from weft.model.errors import NodeNotFound
from weft.model.events import NodeRegistered
from weft.model.ids import NodeId, format_node_id, parse_node_id
from weft.model.node import Node


@dataclass
class NodeHandlers:
    """Handles requests for nodes, of the cluster API, the storage API and for operators."""

    _writer: Writer
    _beats: Heartbeats
    _observations: NodeObservations
    _node_events: NodeEventLog
    _cluster_name: str
    _machines: Machines

    async def register_node(self, call: Call) -> NodeJoined:
        """POST /nodes."""
        command = node_to_command(call.body)
        await self._writer.submit(command, call.cause)
        return NodeJoined(node_id=format_node_id(command.node.node_id), cluster_nodes=len(self._writer.state.nodes))

    async def remove_node(self, call: Call) -> NodeRemovedBody:
        """DELETE /nodes/{node_id}."""
        node_id = parse_node_id(call.path["node_id"])
        await self._writer.submit(self._ban(node_id) if call.query.ban else RemoveNode(node_id=node_id), call.cause)
        state = self._writer.state
        banned = machine_of(state, node_id).is_banned if call.query.ban else UNSET
        return NodeRemovedBody(node_id=format_node_id(node_id), remaining_nodes=len(state.nodes), banned=banned)

    async def register_storage_node(self, call: Call) -> Done:
        """POST /register."""
        command = storage_node_to_command(call.body, self._cluster_name)
        answer = await self._writer.submit(command, call.cause)
        if any(isinstance(event, NodeRegistered) for event in answer.events):
            self._node_events.log_call("node registered", command.node_id, call)
        elif answer.events:
            self._node_events.log_call("node re-registered", command.node_id, call)
        return Done()

    async def list_storage_nodes(self, _: Call) -> list[StorageNodeInfo]:
        """GET /nodes."""
        state = self._writer.state
        rows = sorted(state.nodes.values(), key=lambda node: node.node_id)
        return [storage_node_to_body(node, state.endpoints.get(node.node_id)) for node in rows]

    async def show_storage_node(self, call: Call) -> StorageNodeInfo:
        """GET /node/{node_id}."""
        node = self._existing(parse_node_id(call.path["node_id"]))
        return storage_node_to_body(node, self._writer.state.endpoints.get(node.node_id))

    async def show_node_stats(self, call: Call) -> StatsInfo:
        """GET /node/{node_id}/stats."""
        node_id = parse_node_id(call.path["node_id"])
        stats = self._observations.stats.get(node_id)
        return StatsInfo(
            node_id=node_id, found=stats is not None, stats=stats_to_body(stats) if stats is not None else None
        )

    async def take_node_stats(self, call: Call) -> StatsTaken:
        """POST /node/{node_id}/stats. A node that sends heartbeats counts as heard by this too."""
        node = self._existing(parse_node_id(call.path["node_id"]))
        self._observations.override_stats(node.node_id, body_to_stats(call.body))
        self._beats.notice(node.node_id)
        return StatsTaken(node_id=node.node_id)

    async def drain_node(self, call: Call) -> NodeStanding:
        """POST /nodes/{node_id}/drain."""
        node_id = parse_node_id(call.path["node_id"])
        await self._writer.submit(DrainNode(node_id=node_id), call.cause)
        return self._standing(node_id)

    def _ban(self, node_id: NodeId) -> BanMachine:
        return BanMachine(
            node_id=node_id,
            spared_key=self._machines.only_coordinator_key() or UNSET,
            shares_host=self._machines.shares_host(node_id) or UNSET,
        )

    async def check_admission(self, call: Call) -> Done:
        """GET /nodes/{node_id}/admission."""
        check_admitted(self._writer.state, parse_node_id(call.path["node_id"]), call.query.key)
        return Done()

    async def resume_node(self, call: Call) -> NodeStanding:
        """POST /nodes/{node_id}/resume."""
        node_id = parse_node_id(call.path["node_id"])
        await self._writer.submit(ResumeNode(node_id=node_id, key=call.query.key or UNSET), call.cause)
        if node_id not in self._writer.state.nodes:
            return NodeStanding(node_id=format_node_id(node_id), status="gone")
        return self._standing(node_id)

    def _standing(self, node_id: NodeId) -> NodeStanding:
        node = existing_node(self._writer.state, node_id)
        return NodeStanding(node_id=format_node_id(node_id), status=self._beats.standing(node).value)

    def _existing(self, node_id: NodeId) -> Node:
        """The node. Raises with the storage API's own text, also if there is no cluster."""
        node = self._writer.state.nodes.get(node_id)
        if node is None:
            raise NodeNotFound("node not found", node_id=node_id)
        return node
