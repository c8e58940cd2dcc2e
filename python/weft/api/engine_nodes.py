"""The node API: nodes that run engines register, send heartbeats and are listed. Unknown fields are ignored.

Registering ↔ joining · Online ↔ online, suspect · Draining ↔ draining · Offline ↔ offline
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final, Literal
from urllib.parse import urlsplit

import msgspec
from msgspec import Meta

from weft.api.errors import Family
from weft.api.fields import Count, Name, NodeIdText, PositiveCount, Text, copy_fields
from weft.api.route import NODE_ERRORS, WRITE_ERRORS, Route
from weft.model import errors
from weft.model.commands import DescribeNode
from weft.model.engine_pool import DEFAULT_REPLICA_ID, GPUS_MAX, MODELS_MAX, POOLS_MAX, PoolSnapshot, ReplicaKey
from weft.model.errors import InvalidField
from weft.model.ids import parse_node_id
from weft.model.node import Capabilities, EngineHost, Gpu, Node, NodeStatus
from weft.model.patterns import exact

PoolIdText = Annotated[
    str, Meta(pattern=exact("[A-Za-z0-9_.-]{1,256}", "1 to 256 letters, digits, dots, dashes or underscores"))
]
UrlText = Annotated[
    str, Meta(pattern=exact("https?://[^/\\s]+.*", "an http or https URL with a host"), max_length=2_048)
]
AddressText = Annotated[
    str, Meta(pattern=exact("[!-~]{1,2048}", "an http or https URL, or host:port, of up to 2048 characters"))
]
PoolsStatus = Literal["Registering", "Online", "Draining", "Offline", "Failed"]


class GpuBody(msgspec.Struct, frozen=True, kw_only=True):
    """One device."""

    device_id: Count
    name: Text
    vram_total_bytes: PositiveCount
    compute_capability: Text | None = None


class CapabilitiesBody(msgspec.Struct, frozen=True, kw_only=True):
    """A machine's hardware."""

    gpus: Annotated[list[GpuBody], Meta(max_length=GPUS_MAX)] = []
    cpu_cores: Count | None = None
    ram_total_bytes: Count | None = None


class RegistrationBody(msgspec.Struct, frozen=True, kw_only=True):
    """A node that registers. `address` is a URL, or host:port for one that speaks plain HTTP."""

    node_id: NodeIdText
    machine_id: Name
    address: AddressText
    pools: Annotated[list[PoolIdText], Meta(max_length=POOLS_MAX)] = []
    capabilities: CapabilitiesBody = msgspec.field(default_factory=CapabilitiesBody)
    version: Text | None = None


class RegistrationReply(msgspec.Struct, frozen=True, kw_only=True):
    """The node was registered."""

    success: Literal[True] = True
    message: str
    node_id: str


class PoolBody(msgspec.Struct, frozen=True, kw_only=True):
    """A node's report about one replica of a pool. Without a `replica_id`, the pool has only one replica.

    `url` is where the replica's engine listens. `devices` None means unknown.
    """

    pool_id: PoolIdText
    ready: bool
    draining: bool = False
    slots_free: Count = 0
    slots_total: Count = 0
    vram_free_bytes: Count = 0
    engine: Text | None = None
    models_available: Annotated[list[Text], Meta(max_length=MODELS_MAX)] = []
    devices: Annotated[list[Text], Meta(max_length=GPUS_MAX)] | None = None
    replica_id: PoolIdText | None = None
    url: UrlText | None = None


class HeartbeatBody(msgspec.Struct, frozen=True, kw_only=True):
    """A heartbeat with the current pools. `timestamp` is the node's clock; only the replay guard uses it."""

    timestamp: Text | None = None
    pools: Annotated[list[PoolBody], Meta(max_length=POOLS_MAX)] = []


class HeartbeatReply(msgspec.Struct, frozen=True, kw_only=True):
    """When to send the next heartbeat. Two may be lost before the node is offline."""

    success: Literal[True] = True
    next_heartbeat_ms: int


class BindingInfo(msgspec.Struct, frozen=True, kw_only=True):
    """An adapter that is bound to a ready engine."""

    pool: str
    replica: str
    url: str
    bound_at: str


class PoolNodeInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A node as the registry shows it. `last_heartbeat_age_ms` None: it sends no heartbeats."""

    node_id: str
    machine_id: str
    address: str
    pools: list[str]
    capabilities: CapabilitiesBody
    status: PoolsStatus
    registered_at_ms: int
    last_heartbeat_ms: int | None
    version: str | None
    last_heartbeat_age_ms: int | None
    pool_status: list[PoolBody]
    bindings: list[BindingInfo]


class PoolNodeList(msgspec.Struct, frozen=True, kw_only=True):
    """Every node, whatever its status, in order of id."""

    nodes: list[PoolNodeInfo]
    count: int


class StatusQuery(msgspec.Struct, frozen=True, kw_only=True):
    """List only nodes with this status."""

    status: PoolsStatus | Literal["registering", "online", "draining", "offline", "failed"] | None = None


class EngineInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A bound engine and its node. `node_id` is None for an engine on the coordinator's own machine."""

    node_id: str | None
    pool: str
    replica: str
    url: str
    bound_at: str


class EngineList(msgspec.Struct, frozen=True, kw_only=True):
    """Every bound engine."""

    engines: list[EngineInfo]


_SPELLING_OF: Final[dict[NodeStatus, PoolsStatus]] = {
    NodeStatus.JOINING: "Registering",
    NodeStatus.ONLINE: "Online",
    NodeStatus.DRAINING: "Draining",
    NodeStatus.OFFLINE: "Offline",
}


def registration_to_command(body: RegistrationBody, cluster_name: str) -> DescribeNode:
    """Convert a registration to its command. Raises `InvalidField` for a bad address or a repeated pool."""
    if len(set(body.pools)) != len(body.pools):
        raise InvalidField("pools: duplicate pool name", field="pools", node_id=body.node_id)
    gpus = tuple(copy_fields(gpu, Gpu) for gpu in body.capabilities.gpus)
    return DescribeNode(
        node_id=parse_node_id(body.node_id),
        cluster_name=cluster_name,
        engines=EngineHost(
            machine_id=body.machine_id,
            address=_parse_address(body.address, body.node_id),
            pool_ids=tuple(body.pools),
            capabilities=copy_fields(body.capabilities, Capabilities, gpus=gpus),
            version=body.version,
        ),
    )


def pool_node_to_body(
    node: Node,
    status: NodeStatus,
    silence_ms: int | None,
    now_ms: int,
    pools: Mapping[ReplicaKey, PoolSnapshot],
    bindings: Sequence[BindingInfo],
) -> PoolNodeInfo:
    """Convert a node, with its last reported pools, to the node API's JSON."""
    engines = node.engines
    registered = engines.pool_ids if engines is not None else ()
    return PoolNodeInfo(
        node_id=node.node_id,
        machine_id=_machine_id(node),
        address=engines.address if engines is not None else "",
        pools=list(dict.fromkeys((*registered, *sorted(pool_id for pool_id, _ in pools)))),
        capabilities=_capabilities(node),
        status=_SPELLING_OF[status],
        registered_at_ms=node.joined_at_ms,
        last_heartbeat_ms=None if silence_ms is None else now_ms - silence_ms,
        version=engines.version if engines is not None else None,
        last_heartbeat_age_ms=silence_ms,
        pool_status=[pool_to_body(pools[replica_key]) for replica_key in sorted(pools)],
        bindings=list(bindings),
    )


def body_to_pool(body: PoolBody) -> PoolSnapshot:
    """Convert a reported pool. Free slots are limited to the total slots."""
    return copy_fields(
        body,
        PoolSnapshot,
        slots_free=min(body.slots_free, body.slots_total),
        models_available=tuple(body.models_available),
        devices=tuple(body.devices) if body.devices is not None else None,
        replica_id=body.replica_id or DEFAULT_REPLICA_ID,
    )


def pool_to_body(pool: PoolSnapshot) -> PoolBody:
    """Convert a pool to the node API's JSON."""
    devices = list(pool.devices) if pool.devices is not None else None
    return copy_fields(pool, PoolBody, models_available=list(pool.models_available), devices=devices)


def status_of(spelling: str | None) -> PoolsStatus | None:
    """Parse a status in the node API's spelling or in lower case."""
    return None if spelling is None else msgspec.convert(spelling.capitalize(), PoolsStatus)


def _parse_address(address: str, node_id: str) -> str:
    """Parse a node's address. The node API's specification says host:port, and its example has a URL; both work."""
    url = address if "://" in address else f"http://{address}"
    try:
        parts = urlsplit(url)
        complete = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError:
        complete = False
    if not complete:
        raise InvalidField("address: must be an http or https URL, or host:port", field="address", node_id=node_id)
    return url.rstrip("/")


def _machine_id(node: Node) -> str:
    if node.engines is not None:
        return node.engines.machine_id
    return node.machine.hostname if node.machine is not None else node.node_id


def _capabilities(node: Node) -> CapabilitiesBody:
    said = node.engines.capabilities if node.engines is not None else Capabilities()
    machine = node.machine
    return CapabilitiesBody(
        gpus=[copy_fields(gpu, GpuBody) for gpu in said.gpus],
        cpu_cores=said.cpu_cores if said.cpu_cores is not None or machine is None else machine.cpu_count,
        ram_total_bytes=(
            said.ram_total_bytes if said.ram_total_bytes is not None or machine is None else machine.memory_mb << 20
        ),
    )


ENGINE_NODES: Final[tuple[Route, ...]] = (
    Route(
        operation="register_pool_node",
        method="POST",
        path="/v2/nodes/register",
        summary="Register a node that runs engines, or update it. It must send heartbeats from then on.",
        family=Family.POOLS,
        body=RegistrationBody,
        reply=RegistrationReply,
        cloud_only=True,
        errors=(errors.CloudProfileOff, *WRITE_ERRORS),
    ),
    Route(
        operation="heartbeat",
        method="POST",
        path="/v2/nodes/{node_id}/heartbeat",
        summary="A node's heartbeat, with the current state of its pools.",
        family=Family.POOLS,
        body=HeartbeatBody,
        reply=HeartbeatReply,
        always_has_space=True,
        cloud_only=True,
        errors=(errors.CloudProfileOff, *NODE_ERRORS, errors.BeatReplayed, *WRITE_ERRORS),
    ),
    Route(
        operation="deregister_pool_node",
        method="DELETE",
        path="/v2/nodes/{node_id}",
        summary="Remove a node and everything that belongs to it.",
        family=Family.POOLS,
        status=204,
        cloud_only=True,
        errors=(errors.CloudProfileOff, *NODE_ERRORS, *WRITE_ERRORS),
    ),
    Route(
        operation="list_pool_nodes",
        method="GET",
        path="/v2/nodes",
        summary="All nodes, with status, age of the last heartbeat, pools and bound engines.",
        family=Family.POOLS,
        query=StatusQuery,
        reply=PoolNodeList,
        cloud_only=True,
        errors=(errors.CloudProfileOff,),
    ),
    Route(
        operation="list_engines",
        method="GET",
        path="/engines",
        summary="All ready engines that an adapter is bound to.",
        reply=EngineList,
        errors=(errors.NotTheWriter,),
    ),
)
