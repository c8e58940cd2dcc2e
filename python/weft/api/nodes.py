"""The nodes of a cluster: how they join and leave, their load, and how operators drain them.

The cluster API and Weft have different words for a node's status:

    joining ↔ joining · active ↔ online · leaving ↔ draining · failed ↔ offline

Fields of the storage API that a node did not give are taken from the other APIs:

    zone ← "default" · capacity_gb ← the machine's memory, else 0, which weighs as 1 · addr ← the TCP endpoint, else ""
"""

from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from weft.api.endpoints import EndpointBody, to_half
from weft.api.errors import Family
from weft.api.fields import (
    TEXT_LENGTH_MAX,
    Count,
    Mebibytes,
    NodeIdNumber,
    NodeIdText,
    PositiveCount,
    Quantity,
    Share,
    Text,
    copy_fields,
)
from weft.api.regions import EmptyBody
from weft.api.route import NODE_ERRORS, WRITE_ERRORS, Route
from weft.model import errors
from weft.model.access import KeyText
from weft.model.commands import DescribeNode, RegisterNode
from weft.model.endpoint import Endpoint
from weft.model.errors import InvalidField
from weft.model.ids import parse_node_id
from weft.model.node import Machine, Node, NodeDescription, NodeStats, NodeStatus, StorageHost
from weft.model.patterns import described, exact

MemberStatus = Literal["joining", "active", "leaving", "failed"]


class NodeBody(msgspec.Struct, frozen=True, kw_only=True):
    """A node that joins. `lend_bytes` is a Weft extension: how much of its memory the cluster may use."""

    node_id: NodeIdNumber | NodeIdText
    hostname: Text
    ip_address: Text
    cpu_count: Count
    memory_mb: Mebibytes
    status: MemberStatus = "joining"
    endpoint: EndpointBody | None = None
    lend_bytes: Count = 0


class NodeJoined(msgspec.Struct, frozen=True, kw_only=True):
    """The node has joined the cluster."""

    status: Literal["joined"] = "joined"
    node_id: str | int
    cluster_nodes: int


class RemovalQuery(msgspec.Struct, frozen=True, kw_only=True):
    """`ban` is a Weft extension: a `weft node` stays out until it is resumed. Other nodes can register again."""

    ban: bool = False


class MachineQuery(msgspec.Struct, frozen=True, kw_only=True):
    """`key` identifies the machine, whatever its name is."""

    key: KeyText | None = None


class NodeRemovedBody(msgspec.Struct, frozen=True, kw_only=True):
    """The node is no longer in the cluster. `banned` is present if the request asked for a ban."""

    status: Literal["removed"] = "removed"
    node_id: str | int
    remaining_nodes: int
    banned: bool | msgspec.UnsetType = msgspec.UNSET


class NodeMemoryInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The region memory of a node. `moving` counts the extents that can move elsewhere when it is drained.

    `copied` counts those of them that enough other nodes have already. A drained node keeps such an extent until the
    program that writes to it has flushed.

    `alone` counts, for each region, the extents that no other node has: they are lost if the node fails now.
    `objects_alone` counts the objects of which no other node has a copy.
    """

    node_id: str
    extents: int
    held_bytes: int
    moving: int
    alone: dict[str, int]
    copied: int = 0
    objects_alone: int = 0


HostPort = Annotated[
    str,
    Meta(
        pattern=exact(r"(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9_.-]+):[0-9]{1,5}", "host:port, with an IPv6 host in brackets"),
        max_length=256,
    ),
]
ZoneName = Annotated[str, Meta(min_length=1, max_length=TEXT_LENGTH_MAX, pattern=described(r"\S", "a non-blank name"))]
"""A zone name that is not blank. Nodes with blank names would all count as one failure domain."""


class StorageNodeBody(msgspec.Struct, frozen=True, kw_only=True):
    """A node that registers."""

    id: NodeIdText
    zone: ZoneName
    addr: HostPort
    capacity_gb: PositiveCount = 100


class Done(msgspec.Struct, frozen=True, kw_only=True):
    """The request succeeded."""

    ok: Literal[True] = True


class StorageNodeInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A node with the storage API's field names."""

    id: str
    zone: str
    addr: str
    capacity_gb: int
    meta: dict[str, str]


class StatsBody(msgspec.Struct, frozen=True, kw_only=True):
    """The load of a node. Shares are between 0 and 1."""

    cpu_free: Share
    ram_free_mb: Quantity
    gpu_free: Quantity = 0.0
    latency_ms: Quantity = 10.0
    io_pressure: Share = 0.0


class StatsTaken(msgspec.Struct, frozen=True, kw_only=True):
    """The load was stored."""

    ok: Literal[True] = True
    node_id: str


class StatsInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The last reported load of a node. `found` is false if there is no report or no such node."""

    node_id: str
    found: bool
    stats: StatsBody | None


class NodeStanding(msgspec.Struct, frozen=True, kw_only=True):
    """The current state of a node."""

    node_id: str | int
    status: Literal["joining", "online", "suspect", "draining", "offline", "gone"]


STATUS_OF_MEMBER: Final[dict[MemberStatus, NodeStatus]] = {
    "joining": NodeStatus.JOINING,
    "active": NodeStatus.ONLINE,
    "leaving": NodeStatus.DRAINING,
    "failed": NodeStatus.OFFLINE,
}
PORT_MAX = 65_535


def node_to_command(body: NodeBody) -> RegisterNode:
    """Convert a request to join to its command."""
    machine = Machine(
        hostname=body.hostname, ip_address=body.ip_address, cpu_count=body.cpu_count, memory_mb=body.memory_mb
    )
    node = NodeDescription(
        node_id=parse_node_id(body.node_id),
        status=STATUS_OF_MEMBER[body.status],
        machine=machine,
        lend_bytes=body.lend_bytes,
    )
    return RegisterNode(node=node, endpoint=to_half(body.endpoint) if body.endpoint is not None else None)


def storage_node_to_command(body: StorageNodeBody, cluster_name: str) -> DescribeNode:
    """Convert a registration to its command. Raises `InvalidField` for an invalid port."""
    if not 1 <= int(body.addr.rpartition(":")[2]) <= PORT_MAX:
        raise InvalidField(f"addr: the port must be 1 to {PORT_MAX}", field="addr")
    storage = StorageHost(zone=body.zone, addr=body.addr, capacity_gb=body.capacity_gb)
    return DescribeNode(node_id=parse_node_id(body.id, "id"), cluster_name=cluster_name, storage=storage)


def storage_node_to_body(node: Node, endpoint: Endpoint | None) -> StorageNodeInfo:
    """Convert a node to the storage API's JSON."""
    return StorageNodeInfo(
        id=node.node_id,
        zone=node.zone,
        addr=node.storage.addr if node.storage is not None else _endpoint_address(endpoint),
        capacity_gb=node.capacity_gb,
        meta={},
    )


def body_to_stats(body: StatsBody) -> NodeStats:
    """Convert a reported load."""
    return copy_fields(body, NodeStats)


def stats_to_body(stats: NodeStats) -> StatsBody:
    """Convert a load to the storage API's JSON."""
    return copy_fields(stats, StatsBody)


def _endpoint_address(endpoint: Endpoint | None) -> str:
    if endpoint is None or endpoint.tcp is None:
        return ""
    host, port = endpoint.tcp.address, endpoint.tcp.port
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


NODES: Final[tuple[Route, ...]] = (
    Route(
        operation="register_node",
        method="POST",
        path="/nodes",
        summary="Join the cluster.",
        family=Family.CLUSTER,
        body=NodeBody,
        reply=NodeJoined,
        errors=(errors.ClusterNotFound, errors.NodeExists, errors.NodeBanned, *WRITE_ERRORS),
    ),
    Route(
        operation="remove_node",
        method="DELETE",
        path="/nodes/{node_id}",
        summary="Remove a node and its endpoint. Its data is lost.",
        family=Family.CLUSTER,
        query=RemovalQuery,
        reply=NodeRemovedBody,
        errors=(*NODE_ERRORS, *WRITE_ERRORS),
    ),
    Route(
        operation="register_storage_node",
        method="POST",
        path="/register",
        summary="Register a storage node, or update it.",
        family=Family.STORAGE,
        body=StorageNodeBody,
        reply=Done,
        errors=WRITE_ERRORS,
    ),
    Route(
        operation="list_storage_nodes",
        method="GET",
        path="/nodes",
        summary="All nodes, sorted by id.",
        family=Family.STORAGE,
        reply=list[StorageNodeInfo],
    ),
    Route(
        operation="show_storage_node",
        method="GET",
        path="/node/{node_id}",
        summary="One node.",
        family=Family.STORAGE,
        reply=StorageNodeInfo,
        errors=(errors.NodeNotFound,),
    ),
    Route(
        operation="show_node_stats",
        method="GET",
        path="/node/{node_id}/stats",
        summary="The last reported load of a node; found is false if there is none.",
        family=Family.STORAGE,
        reply=StatsInfo,
        errors=(errors.NotTheWriter,),
    ),
    Route(
        operation="take_node_stats",
        method="POST",
        path="/node/{node_id}/stats",
        summary="Report the load of a node.",
        family=Family.STORAGE,
        body=StatsBody,
        reply=StatsTaken,
        errors=(errors.NodeNotFound, errors.NotTheWriter),
    ),
    Route(
        operation="drain_node",
        method="POST",
        path="/nodes/{node_id}/drain",
        summary=(
            "Drain a node: assign it no new work, and migrate its region memory to other nodes. It stays drained "
            "after going offline."
        ),
        body=EmptyBody,
        reply=NodeStanding,
        errors=(*NODE_ERRORS, *WRITE_ERRORS),
    ),
    Route(
        operation="show_node_memory",
        method="GET",
        path="/nodes/{node_id}/memory",
        summary="A node's region memory, how much of it can be migrated, and what is lost if the node fails.",
        reply=NodeMemoryInfo,
        errors=(*NODE_ERRORS, errors.NotTheWriter),
    ),
    Route(
        operation="check_admission",
        method="GET",
        path="/nodes/{node_id}/admission",
        summary="Succeeds unless an operator has removed the machine of this name or key.",
        query=MachineQuery,
        reply=Done,
        errors=(errors.NodeBanned, errors.NotTheWriter),
    ),
    Route(
        operation="resume_node",
        method="POST",
        path="/nodes/{node_id}/resume",
        summary="Resume a drained node, so that it gets work again, or let a banned one rejoin.",
        query=MachineQuery,
        body=EmptyBody,
        reply=NodeStanding,
        errors=(*NODE_ERRORS, *WRITE_ERRORS),
    ),
)
