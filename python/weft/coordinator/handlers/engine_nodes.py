"""The HTTP handlers of the node API: nodes that run engines register, send heartbeats, leave and are listed.

The home profile has no registry of nodes: every route answers with an error that names the variable to set.
"""

import functools
from collections.abc import Awaitable, Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

import msgspec

from weft.api.engine_nodes import (
    BindingInfo,
    EngineInfo,
    EngineList,
    HeartbeatReply,
    PoolBody,
    PoolNodeInfo,
    PoolNodeList,
    RegistrationReply,
    body_to_pool,
    pool_node_to_body,
    registration_to_command,
    status_of,
)
from weft.api.fields import copy_fields, iso_time
from weft.api.heartbeat import ReplicaKeyBody
from weft.api.route import Route
from weft.api.server import Call, Handler
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.node_log_lines import NodeEventLog
from weft.coordinator.liveness.pool_and_load_reports import LastPoolReport, NodeObservations
from weft.coordinator.liveness.replay_guard import ReplayGuard
from weft.coordinator.scheduling.ready_engines import Binding, Bindings
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.node import existing_node
from weft.model.commands import RemoveNode
from weft.model.constants import REQUEST_MS_MAX
from weft.model.decoding import UNDECODABLE
from weft.model.engine_pool import LOCAL, PoolSnapshot
from weft.model.errors import BodyTooLarge, CloudProfileOff, InvalidField, NotFound, TimedOut, WeftError
from weft.model.events import NodeRegistered
from weft.model.ids import NodeId, parse_node_id
from weft.model.node import Node, NodeStatus
from weft.runtime.interfaces import Clock
from weft.runtime.telemetry import Log

CLOUD_VARIABLE = "ORCHESTRATORD_CLOUD_PROFILE"

_COUNTED_AS: Final = {
    "register_pool_node": "registration",
    "heartbeat": "heartbeat",
    "deregister_pool_node": "deregistration",
}


class _Named(msgspec.Struct, frozen=True):
    """The only field of a body that a refusal needs."""

    node_id: str | None = None


type Answering[Reply] = Callable[["PoolNodeHandlers", Call], Awaitable[Reply]]


def _counted[Reply](operation: str) -> Callable[[Answering[Reply]], Answering[Reply]]:
    """Make a decorator that counts the outcome of each call of an operation."""

    def wrap(answer: Answering[Reply]) -> Answering[Reply]:
        @functools.wraps(answer)
        async def counted(self: "PoolNodeHandlers", call: Call) -> Reply:
            try:
                reply = await answer(self, call)
            except WeftError as error:
                self.node_events.count(operation, call.path.get("node_id"), outcome_of(error))
                raise
            self.node_events.count(operation, call.path.get("node_id"), "ok")
            return reply

        return counted

    return wrap


def outcome_of(error: WeftError) -> str:
    """The metrics label for a refused call."""
    match error:
        case NotFound():
            return "not_found"
        case InvalidField():
            return "invalid"
        case _:
            return "error"


@dataclass
class PoolNodeHandlers:
    """Handles requests for nodes that run engines."""

    _writer: Writer
    _beats: Heartbeats
    _replays: ReplayGuard
    _observations: NodeObservations
    _bindings: Bindings
    node_events: NodeEventLog
    _clock: Clock
    _log: Log
    _cluster_name: str

    def __post_init__(self) -> None:
        self._left_out: dict[NodeId, frozenset[str]] = {}
        self._beat_due = HeartbeatReply(next_heartbeat_ms=self._beats.timeouts.beat_ms)

    def refuse_cloud_only(self, route: Route) -> Handler:
        """The handler of a cloud-profile route in the home profile. It refuses every call, before any other check."""
        counted = _COUNTED_AS.get(route.operation)

        async def refuse(call: Call) -> None:
            if counted is not None:
                self.node_events.count(counted, call.path.get("node_id"), "disabled")
            raise CloudProfileOff(
                f"the cloud profile is off, so there is no node registry; set {CLOUD_VARIABLE}=true to enable it",
                variable=CLOUD_VARIABLE,
                node_id=call.path.get("node_id") or await _node_named(call, route),
            )

        return refuse

    @_counted("registration")
    async def register_pool_node(self, call: Call) -> RegistrationReply:
        """POST /v2/nodes/register."""
        command = registration_to_command(call.body, self._cluster_name)
        answer = await self._writer.submit(command, call.cause)
        self._beats.notice(command.node_id)
        is_new = any(isinstance(event, NodeRegistered) for event in answer.events)
        what = "node registered" if is_new else "node re-registered"
        self.node_events.log_call(what, command.node_id, call, machine_id=call.body.machine_id)
        self._drop_unregistered(command.node_id)
        return RegistrationReply(message=what, node_id=command.node_id)

    @_counted("heartbeat")
    async def heartbeat(self, call: Call) -> HeartbeatReply:
        """POST /v2/nodes/{node_id}/heartbeat."""
        node_id = parse_node_id(call.path["node_id"])
        node = self._existing(node_id)
        pools = call.body.pools
        if not self._observations.is_repeated(node, pools) and (unregistered := _unregistered(node, pools)):
            named = ", ".join(sorted(unregistered))
            raise InvalidField(
                f"pools: node {node_id} registered without {named}; register again to add pools",
                field="pools",
                node_id=node_id,
            )
        self._replays.check(node_id, call.body.timestamp)
        self.take_pools(await self._beats.receive_unnamed(node_id), pools)
        return self._beat_due

    @_counted("deregistration")
    async def deregister_pool_node(self, call: Call) -> None:
        """DELETE /v2/nodes/{node_id}."""
        node_id = parse_node_id(call.path["node_id"])
        self._existing(node_id)
        await self._writer.submit(RemoveNode(node_id=node_id), call.cause)
        self.node_events.log_call("node deregistered", node_id, call)

    async def list_pool_nodes(self, call: Call) -> PoolNodeList:
        """GET /v2/nodes."""
        wanted, now_ms = status_of(call.query.status), self._clock.now_ms()
        rows = sorted(self._writer.state.nodes.values(), key=lambda node: node.node_id)
        nodes = [self._show(node, now_ms) for node in rows]
        listed = [node for node in nodes if wanted is None or node.status == wanted]
        return PoolNodeList(nodes=listed, count=len(listed))

    async def list_engines(self, _: Call) -> EngineList:
        """GET /engines, in every profile."""
        owners = sorted(self._bindings.owners, key=lambda owner: owner or "")
        return EngineList(
            engines=[
                copy_fields(_binding_info(binding), EngineInfo, node_id=owner)
                for owner in owners
                if owner is None or not self._is_offline(owner)
                for binding in self._bindings.of(owner)
            ]
        )

    def take_pools(self, node: Node, pools: list[PoolBody], seats: list[ReplicaKeyBody] | None = None) -> bool:
        """Take in the pools that a node described in a heartbeat of any API. A pool it does not name no longer exists.

        With `seats`, the node named all pools there and described only some, because a heartbeat could not carry them
        all. Returns whether a named pool was never described to this process.

        A node that registered its pools has only those. The node API refuses a heartbeat that names others. Here they
        are left out, and one log line says so, because this heartbeat is about the node's memory too.
        """
        node_id = node.node_id
        if seats is not None:
            return self._take_part(node, pools, seats)
        if self._observations.is_repeated(node, pools):
            self._observations.note_repeated_report(node_id)
            return False
        unregistered = self._leave_out(node, pools)
        kept = [pool for pool in pools if pool.pool_id not in unregistered]
        snapshots = [body_to_pool(pool) for pool in kept]
        # A report with left-out pools is not remembered, so that the node API refuses it each time it arrives.
        report = LastPoolReport(node, pools) if len(kept) == len(pools) else None
        self._observations.store_pools(node_id, snapshots, report)
        self._bindings.see(node_id, snapshots)
        return False

    def take_local_pools(self, pools: list[PoolSnapshot]) -> None:
        """Store the engines of the coordinator's own machine."""
        self._observations.store_pools(LOCAL, pools)
        self._bindings.see(None, pools)

    def _take_part(self, node: Node, pools: list[PoolBody], seats: list[ReplicaKeyBody]) -> bool:
        unregistered = self._leave_out(node, seats)
        named = [
            (replica_key.pool_id, replica_key.replica_id)
            for replica_key in seats
            if replica_key.pool_id not in unregistered
        ]
        is_whole = self._observations.store_some_pools(node.node_id, map(body_to_pool, pools), named)
        self._bindings.see(node.node_id, self._observations.pools_of(node.node_id).values())
        return not is_whole

    def _leave_out(self, node: Node, pools: Sequence[PoolBody | ReplicaKeyBody]) -> frozenset[str]:
        """The pools among these that the node did not register. Logs them once."""
        node_id, nodes = node.node_id, self._writer.state.nodes
        unregistered = _unregistered(node, pools)
        if unregistered != self._left_out.get(node_id, frozenset()):
            self._left_out[node_id] = unregistered
            # Drop removed nodes, so that the table never has more entries than there are nodes.
            self._left_out = {known: left for known, left in self._left_out.items() if left and known in nodes}
            if unregistered:
                self._log.warning(
                    "pools ignored: the node did not register them; register again to add pools",
                    node_id=node_id,
                    pools=sorted(unregistered),
                )
        return unregistered

    def _drop_unregistered(self, node_id: NodeId) -> None:
        """Forget the pools that a node no longer registers."""
        node = self._writer.state.nodes.get(node_id)
        if node is None or node.engines is None:
            return
        seen = self._observations.pools_of(node_id)
        kept = [pool for pool in seen.values() if pool.pool_id in node.engines.pool_ids]
        if len(kept) < len(seen):
            self._observations.store_pools(node_id, kept)
            self._bindings.see(node_id, kept)

    def _existing(self, node_id: NodeId) -> Node:
        return existing_node(self._writer.state, node_id)

    def _is_offline(self, node_id: NodeId) -> bool:
        """Whether a node counts as offline, even if no sweep has recorded it yet."""
        node = self._writer.state.nodes.get(node_id)
        return node is None or self._beats.standing(node).status is NodeStatus.OFFLINE

    def _show(self, node: Node, now_ms: int) -> PoolNodeInfo:
        silence_ms, status = self._beats.silence_ms(node.node_id), self._beats.standing(node).status
        bindings = [] if status is NodeStatus.OFFLINE else self._bindings.of(node.node_id)
        return pool_node_to_body(
            node,
            status,
            silence_ms,
            now_ms,
            self._observations.pools_of(node.node_id),
            [_binding_info(binding) for binding in bindings],
        )


def _unregistered(node: Node, pools: Iterable[PoolBody | ReplicaKeyBody]) -> frozenset[str]:
    """The pools among these that a node did not register; none for a node that registered no pools at all."""
    if node.engines is None:
        return frozenset()
    return frozenset([pool.pool_id for pool in pools]).difference(node.engines.pool_ids)


async def _node_named(call: Call, route: Route) -> str | None:
    """The node that a body names, or None if the body is missing or invalid."""
    if route.body is None:
        return None
    try:
        return msgspec.json.decode(await call.read(route.body_bytes_max, REQUEST_MS_MAX), type=_Named).node_id
    except (BodyTooLarge, TimedOut, *UNDECODABLE):
        return None


def _binding_info(binding: Binding) -> BindingInfo:
    return BindingInfo(
        pool=binding.pool_id,
        replica=binding.replica_id,
        url=binding.url,
        bound_at=iso_time(binding.bound_at_ms),
    )
