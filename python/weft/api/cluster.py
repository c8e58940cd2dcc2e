"""The cluster as a whole: found, show and destroy it; its metrics, pages and health. Unknown fields are ignored."""

from collections.abc import Mapping
from typing import Final, Literal, cast

import msgspec

from weft.api.errors import Family
from weft.api.fields import Name
from weft.api.heartbeat import PROTECTIONS, Lending, PeerReport
from weft.api.ledger import DaMetrics, StandingName
from weft.api.nodes import STATUS_OF_MEMBER, MemberStatus, NodeBody, node_to_command
from weft.api.route import WRITE_ERRORS, Route
from weft.model import errors
from weft.model.commands import FoundCluster
from weft.model.errors import BadAddress
from weft.model.ids import NodeId, format_incarnation, format_node_id
from weft.model.node import Machine, Node, NodeStatus
from weft.model.spilling import describe_obstacle


class ClusterBody(msgspec.Struct, frozen=True, kw_only=True):
    """A cluster to create, with its first nodes."""

    name: Name
    nodes: list[NodeBody] = []


class ClusterCreated(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster was created. `nodes` is a count."""

    status: Literal["created"] = "created"
    cluster_name: str
    nodes: int
    total_memory_mb: int
    total_vcpus: int


class PeerInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A node's connection to a peer, as last reported.

    `reasons` say why no better transport is used. `tls` means that TCP connections use TLS.
    """

    node_id: str | int
    transport: str
    tls: bool = False
    rtt_us: float
    tier: str
    moved_bytes: dict[str, int] = {}
    reasons: list[str] = []


class MemberBody(msgspec.Struct, frozen=True, kw_only=True):
    """One node of the cluster, with its lent memory, its last heartbeat and its connections to peers.

    `trouble` says why other nodes cannot reach it, and what to do; it is empty if they can.

    `lend_bytes` is less than `lend_bytes_max` while programs of the node's machine need the memory, and has been the
    same since `lends_since_ms`. The node has given back `given_back_bytes` of its extents since it started, and
    `spilled_bytes` of them are on its disk now. All are 0 for nodes that do not report them. `spill_trouble` says why
    it cannot move lent memory to its disk, and what to do; it is empty if it can.

    `protection` is that of its TCP connections: "tls", "checksums" or "none"; it is empty for nodes that do not report
    them. `has_reported` is false, and these fields are unknown, until this coordinator has a heartbeat of the node.
    """

    node_id: str | int
    hostname: str
    ip_address: str
    cpu_count: int
    memory_mb: int
    status: MemberStatus
    lend_bytes: int
    free_bytes: int
    incarnation: str | None
    last_beat_ms_ago: int | None
    peers: list[PeerInfo] = []
    trouble: str = ""
    lend_bytes_max: int = 0
    given_back_bytes: int = 0
    lends_since_ms: int = 0
    spilled_bytes: int = 0
    on_battery: bool = False
    spill_trouble: str = ""
    protection: str = ""
    has_reported: bool = True


class ClusterInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster. `nodes` is a count, as in the cluster API; the nodes themselves are in `members`."""

    name: str
    nodes: int
    active_nodes: int
    total_memory_mb: int
    total_vcpus: int
    vm_running: bool
    created_at: str
    cluster_id: str
    position: int
    members: list[MemberBody]


class ClusterQuery(msgspec.Struct, frozen=True, kw_only=True):
    """Whether to list the members. `members=0` keeps the answer short in a large cluster."""

    members: bool = True


class ClusterDestroyedBody(msgspec.Struct, frozen=True, kw_only=True):
    """The cluster was destroyed."""

    status: Literal["destroyed"] = "destroyed"
    cluster_name: str


class HotPageInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A page of a range, in units of 4 KiB, with the sums of its members' reports. `heat` is in faults per second."""

    range_id: str
    page: int
    owner_node: int | None
    heat: float
    remote_faults: int
    owner_changes: int


class MetricsBody(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The cluster's resources and page faults. The fault statistics are 0.0 if no faults were reported.

    `hot_pages` are the 16 pages of each range with the most remote faults. The field is omitted if there are none.
    """

    cluster_name: str
    total_nodes: int
    active_nodes: int
    total_memory_mb: int
    total_vcpus: int
    remote_fault_rate: float
    remote_miss_ratio: float
    avg_fault_latency_us: float
    hot_pages: list[HotPageInfo] = []


class PageQuery(msgspec.Struct, frozen=True, kw_only=True):
    """The region of the address, or the name or id of its range. The default is the cluster's only range."""

    region: str | None = None
    range: str | None = None


class PageBody(msgspec.Struct, frozen=True, kw_only=True):
    """The node that holds a page. It is computed from the region's layout; there is no table of pages.

    The other fields are about the page's extent. `heat` is the number of reads over the network per second,
    `access_count` the number of such reads by programs that have the region attached, and `migration_count` how often
    the extent was copied to another node since the coordinator started.

    The owner of a page in a range is known only while a pager reports it among its hottest pages. There, `heat` is the
    number of remote faults per second, `access_count` equals `remote_faults`, and `migration_count` `owner_changes`.
    """

    gpa: str
    region: str | None
    owner_node: str | int | None
    heat: float = 0.0
    access_count: int = 0
    migration_count: int = 0
    range_id: str | None = None
    remote_faults: int = 0
    owner_changes: int = 0


RoleInCluster = Literal["writer", "follower", "stopping"]
"""The role of a coordinator: it writes the log, follows the writer, or is stopping."""


class HealthBody(msgspec.Struct, frozen=True, kw_only=True):
    """The health of the coordinator, with the fields of all APIs. `status` uses the storage API's words.

    Without a data availability layer, `da_available` is false, `da_health` and `da_state` are None, and the counts are
    zero. The same holds for a follower, which does not check the layers: ask the `writer`, the address of the last
    writer that this coordinator knows. A follower that sees no sign of a living writer reports `degraded
    (following)`. `trouble` is present while this coordinator is the writer and cannot write.
    """

    status: str
    cluster_active: bool
    version: str
    position: int
    role: RoleInCluster = "writer"
    writer: str = ""
    da_available: bool = False
    da_health: str | None = None
    da_state: StandingName | None = None
    metrics: DaMetrics = DaMetrics()
    trouble: str | msgspec.UnsetType = msgspec.UNSET


_SPELLING_OF: Final[dict[NodeStatus, MemberStatus]] = {
    status: spelling for spelling, status in STATUS_OF_MEMBER.items()
}
_NO_PEERS: Final = msgspec.Raw(b"[]")
_UNDESCRIBED: Final = Machine(hostname="", ip_address="", cpu_count=0, memory_mb=0)


def cluster_to_command(body: ClusterBody) -> FoundCluster:
    """Convert a request to found a cluster to its command."""
    return FoundCluster(name=body.name, nodes=tuple(node_to_command(node) for node in body.nodes))


def member_to_body(
    node: Node,
    status: NodeStatus,
    last_beat_ms_ago: int | None,
    peers: msgspec.Raw = _NO_PEERS,
    trouble: str = "",
    counters: Mapping[str, int] | None = None,
) -> MemberBody:
    """Convert a node with its current status to JSON. Missing fields are taken from the other APIs.

    `peers` is the JSON of a list of `PeerInfo`, which is sent unchanged. `counters` are those of the node's last
    heartbeat, if there is one.
    """
    has_reported, counters = counters is not None, counters or {}
    lending = Lending.of_counters(counters)
    machine = node.machine or _UNDESCRIBED
    return MemberBody(
        node_id=format_node_id(node.node_id),
        hostname=machine.hostname or (node.engines.machine_id if node.engines is not None else ""),
        ip_address=machine.ip_address,
        cpu_count=node.cpu_count,
        memory_mb=node.memory_mb,
        status=_SPELLING_OF[status],
        lend_bytes=node.lend_bytes,
        free_bytes=node.free_bytes,
        incarnation=format_incarnation(node.incarnation) if node.incarnation is not None else None,
        last_beat_ms_ago=last_beat_ms_ago,
        peers=cast("list[PeerInfo]", peers),
        trouble=trouble,
        lend_bytes_max=lending.lend_bytes_max,
        given_back_bytes=lending.given_back_bytes,
        lends_since_ms=lending.lends_since_ms,
        spilled_bytes=lending.spilled_bytes,
        on_battery=lending.on_battery,
        spill_trouble=describe_obstacle(lending.spill_obstacle),
        protection=dict(enumerate(PROTECTIONS)).get(counters.get("protection", 0), ""),
        has_reported=has_reported,
    )


def peer_to_body(peer: PeerReport) -> PeerInfo:
    """Convert a peer report to the cluster API's JSON."""
    # Field by field, because this runs 16 times for each heartbeat.
    return PeerInfo(
        node_id=format_node_id(NodeId(peer.node_id)),
        transport=peer.transport,
        tls=peer.tls,
        rtt_us=peer.rtt_us,
        tier=peer.tier,
        moved_bytes=peer.moved_bytes,
        reasons=peer.reasons,
    )


def parse_address(text: str) -> int:
    """Parse a guest physical address, decimal or hexadecimal with 0x. Raises `BadAddress`."""
    try:
        address = int(text, 16) if text[:2] in ("0x", "0X") else int(text, 10)
    except ValueError as error:
        raise BadAddress(f"an address must be decimal, or hexadecimal with 0x, not {text!r}", field="gpa") from error
    if not 0 <= address < 2**64:
        raise BadAddress("an address must fit in 64 bits", field="gpa")
    return address


CLUSTER: Final[tuple[Route, ...]] = (
    Route(
        operation="found_cluster",
        method="POST",
        path="/cluster",
        summary="Create the cluster with its first nodes.",
        family=Family.CLUSTER,
        status=201,
        body=ClusterBody,
        reply=ClusterCreated,
        errors=(errors.ClusterExists, errors.NodeExists, *WRITE_ERRORS),
    ),
    Route(
        operation="show_cluster",
        method="GET",
        path="/cluster",
        summary="The cluster, its totals and its members.",
        family=Family.CLUSTER,
        query=ClusterQuery,
        reply=ClusterInfo,
        errors=(errors.ClusterNotFound,),
    ),
    Route(
        operation="destroy_cluster",
        method="DELETE",
        path="/cluster",
        summary="Remove the cluster and everything in it.",
        family=Family.CLUSTER,
        reply=ClusterDestroyedBody,
        errors=(errors.ClusterNotFound, *WRITE_ERRORS),
    ),
    Route(
        operation="show_metrics",
        method="GET",
        path="/metrics",
        summary="The cluster's metrics as JSON; the coordinator's, as Prometheus text, if Accept names text/plain.",
        family=Family.CLUSTER,
        reply=MetricsBody,
        media="text/plain",
        errors=(errors.ClusterNotFound,),
    ),
    Route(
        operation="show_page",
        method="GET",
        path="/pages/{gpa}",
        summary="The node that holds a page of a region, or owns a page of a range.",
        family=Family.CLUSTER,
        query=PageQuery,
        reply=PageBody,
        errors=(errors.ClusterNotFound, errors.RegionNotFound, errors.BadAddress),
    ),
    Route(
        operation="show_health",
        method="GET",
        path="/health",
        summary="The health of the coordinator.",
        family=Family.CLUSTER,
        reply=HealthBody,
        open_to_all=True,
    ),
)
