"""The heartbeat of nodes and its reply. Unknown fields are ignored, so that a later version can add some."""

from collections.abc import Mapping
from typing import Annotated, Final, Literal, Self

import msgspec
from msgspec import Meta

from weft.api.endpoints import EndpointInfo
from weft.api.engine_nodes import PoolBody, PoolIdText
from weft.api.fields import (
    Count,
    IncarnationText,
    NodeIdNumber,
    NodeIdText,
    ObjectHashText,
    RegionIdText,
    Sentence,
    Text,
    WaitMs,
)
from weft.api.nodes import Done, StatsBody
from weft.api.route import NODE_ERRORS, WRITE_ERRORS, Route
from weft.model import errors
from weft.model.cache import CacheCounts
from weft.model.engine_pool import POOLS_MAX
from weft.model.followers import Followers
from weft.model.object import REPLICA_COUNT_MAX

BEAT_WAIT_MS: Final = 3_000
"""How long a heartbeat waits at the coordinator for news. The next one follows at once, so an idle node sends one every
three seconds. In a large cluster the coordinator asks for longer waits."""
PEERS_REPORTED_MAX: Final = 16
"""Peers in one heartbeat. With all of them, reports would grow with the square of the nodes."""
ALL_ENDPOINTS_MAX: Final = 64
"""Up to this many endpoints, every node follows all of them. The cost of that grows with the square of the nodes."""
PEERS_VERSION: Final = "peers_version"
"""The counter with the version of a node's `PeerChanges`, or 0. Pagers omit it, and get none."""
CONSTANT_COUNTERS: Final = {"holds_arrays": 1}
"""A coordinator of 0.5.0 places arrays only on nodes that send this."""
TRANSPORTS_MAX: Final = 8
"""Transports in one report: twice the number that exist, to accept nodes of later versions."""
REPORT_COUNT_MAX: Final = 16_384
"""Peers or counters in one heartbeat."""
EXTENTS_REPORTED_MAX: Final = 131_072
"""The 65,536 extents that a lender can hold, and as many that it has refused."""
HEARTBEAT_BYTES_MAX: Final = 16 << 20
"""So many extents need about 10 MiB."""
REGION_BYTES: Final = "region_bytes:"
"""With a region's id, the counter of the bytes that peers have asked to read or write in it."""
PROTECTIONS: Final = ("", "none", "checksums", "tls")
"""How a node protects its TCP connections, by the value of its counter `protection`. Programs do not say."""
OBJECT_REPORTS_MAX: Final = 1_024
"""Objects that one heartbeat reports on, about 120 KB. The others follow in the next."""
HOT_PAGES_MAX: Final = 16
"""Pages in one heartbeat, and pages of each range in the metrics."""
HOT_PAGE_BYTES: Final = 4_096
"""The unit of their page numbers, whatever the page size of the machine or the range."""


class BeatMark(msgspec.Struct, frozen=True, kw_only=True):
    """Names a reply, and the heartbeat that it has answered. Only the coordinator interprets it."""

    term: Count
    report: Count
    target: Count


class ExtentReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One extent that a node holds, or failed to reserve. A copy is `reserved` until it has the content.

    `torn` is not 0 if the last flush was interrupted. Replicas with the same number have the same content. A copy is
    `provisional` if a program wrote to it while it was made: its content is useless if that program ends without a
    flush. The first replica of a sealed or mapped array is `unsettled` while the others may still differ from it.
    `used_at_ms` repeats that of the target.
    """

    region_id: RegionIdText
    index: Count
    state: Literal["ready", "reserved", "failed"]
    error: Sentence | None = None
    torn: Count = 0
    provisional: bool = False
    unsettled: bool = False
    used_at_ms: Count = 0


class PeerReport(msgspec.Struct, frozen=True, kw_only=True):
    """A node's connection to a peer: transport, round-trip time, bytes moved, and why no better transport is used.

    `tls` means that TCP connections use TLS.
    """

    node_id: NodeIdText
    transport: Text
    tls: bool = False
    rtt_us: float
    tier: Text
    moved_bytes: Annotated[dict[Text, Count], Meta(max_length=TRANSPORTS_MAX)] = {}
    reasons: Annotated[list[Sentence], Meta(max_length=TRANSPORTS_MAX)] = []


HANDSHAKE_FAILED: Final = "the handshake failed: "
"""Begins the error of a peer whose port is open, but which refused the connection or was refused."""


class UnreachablePeer(msgspec.Struct, frozen=True, kw_only=True):
    """A peer whose data port did not respond: the address that was tried, as host:port, and why."""

    node_id: NodeIdText
    address: Text
    error: Sentence


class FindingReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The new state of one object on a node. `doubted` are nodes whose copies were found to be wrong."""

    hash: ObjectHashText
    state: Literal["held", "missing", "corrupt", "dropped", "failed"]
    error: Sentence | None = None
    doubted: Annotated[list[NodeIdText], Meta(max_length=REPLICA_COUNT_MAX)] = []


class StoreReport(msgspec.Struct, frozen=True, kw_only=True):
    """A node's report about its objects: findings since the last answered heartbeat, and the free space.

    `plan` is the generation of the newest plan that the node has. `inventory` is the number under which it was last
    asked for a list of all objects, and `complete` means that the list ends with this heartbeat.
    """

    plan: Count = 0
    used_bytes: Count
    free_bytes: Count
    inventory: Count = 0
    complete: bool = False
    findings: Annotated[list[FindingReport], Meta(max_length=OBJECT_REPORTS_MAX)] = []


class UploadsBody(msgspec.Struct, frozen=True, kw_only=True):
    """A node's report about its objects, sent while its heartbeat waits."""

    incarnation: IncarnationText
    store: StoreReport


class ReplicaKeyBody(msgspec.Struct, frozen=True, kw_only=True):
    """A replica of an engine pool, by name."""

    pool_id: PoolIdText
    replica_id: PoolIdText


class Lending(msgspec.Struct, frozen=True, kw_only=True):
    """What a node says about its offer. It travels among the `counters`: 0.5.0 refuses other fields.

    It has offered what it does now since `lends_since_ms`, by its own clock. `given_back_bytes` sums up what its
    extents lost to its machine's programs, and `spilled_bytes` of them are on its disk now.
    A node that is `avoided` gets only what does not fit on others. `spill_obstacle` is from `weft.model.spilling`.
    """

    lend_bytes_max: int = 0
    lends_since_ms: int = 0
    given_back_bytes: int = 0
    spilled_bytes: int = 0
    spill_obstacle: int = 0
    on_battery: bool = False
    avoided: bool = False

    @classmethod
    def of_counters(cls, counters: Mapping[str, int]) -> Self:
        """The offer among a heartbeat's counters."""
        return cls(
            lend_bytes_max=counters.get("lend_bytes_max", 0),
            lends_since_ms=counters.get("lends_since_ms", 0),
            given_back_bytes=counters.get("given_back_bytes", 0),
            spilled_bytes=counters.get("spilled_bytes", 0),
            spill_obstacle=counters.get("spill_obstacle", 0),
            on_battery=bool(counters.get("on_battery")),
            avoided=bool(counters.get("avoided")),
        )

    def as_counters(self) -> dict[str, int]:
        """The inverse of `of_counters`."""
        return {name: int(value) for name, value in msgspec.structs.asdict(self).items()}


class HotPage(msgspec.Struct, frozen=True, kw_only=True):
    """A pager's own counts for a page of its range since it started, and the owner that it last saw.

    `page` is the offset in the range, in units of 4 KiB.
    """

    range_id: Text
    page: Count
    remote_faults: Count
    owner_changes: Count
    owner: NodeIdNumber | None = None


class Observations(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What a node reports. `extents` is the complete list, unless `since` is the mark of the last reply.

    Then it has only those that have changed since the heartbeat that got that reply. `released` are gone since then.

    `lend_bytes` is how much the node lends now. `pools` is the complete list of its engine pools; None means that it
    reports none. `draining` means that it is about to leave.

    `peers` are a few of its peers, those with the most bytes moved first. `unreachable` are those of them that it could
    not reach; None means that it did not try. `stats` is the machine's load. `counters`
    only grow during one incarnation. `caches` has the counts of each cache that the node holds, by its id. `hot_pages`
    are a pager's pages with the most remote faults.

    `seats` is set if `pools` is not the complete list, because that would not fit into one heartbeat. It names all
    pools; for those without a description, the one from an earlier heartbeat is still valid.
    """

    lend_bytes: Count | None = None
    draining: bool = False
    pools: Annotated[list[PoolBody], Meta(max_length=POOLS_MAX)] | None = None
    seats: Annotated[list[ReplicaKeyBody], Meta(max_length=POOLS_MAX)] | None = None
    reserved_bytes: Count = 0
    extents: Annotated[list[ExtentReport], Meta(max_length=EXTENTS_REPORTED_MAX)] = []
    since: BeatMark | None = None
    released: Annotated[list[tuple[RegionIdText, Count]], Meta(max_length=EXTENTS_REPORTED_MAX)] = []
    peers: Annotated[list[PeerReport], Meta(max_length=REPORT_COUNT_MAX)] = []
    unreachable: Annotated[list[UnreachablePeer], Meta(max_length=REPORT_COUNT_MAX)] | None = None
    counters: Annotated[dict[Text, Count], Meta(max_length=256)] = {}
    stats: StatsBody | None = None
    store: StoreReport | None = None
    caches: Annotated[dict[Count, CacheCounts], Meta(max_length=REPORT_COUNT_MAX)] | None = None
    hot_pages: Annotated[list[HotPage], Meta(max_length=HOT_PAGES_MAX)] = []


class BeatBody(msgspec.Struct, frozen=True, kw_only=True):
    """A heartbeat: the generation of the target that the node holds, and how long to wait for a newer one."""

    incarnation: IncarnationText
    generation: Count
    wait_ms: WaitMs = 0
    observations: Observations = msgspec.field(default_factory=Observations)


class HeardObservations(Observations, frozen=True, kw_only=True):
    """`Observations` as the coordinator decodes them. Peers stay JSON, because only the first few are decoded later."""

    peers: msgspec.Raw = msgspec.Raw(b"[]")  # type: ignore[assignment]


class HeardBeat(BeatBody, frozen=True, kw_only=True):
    """`BeatBody` as the coordinator decodes it."""

    observations: HeardObservations = msgspec.field(default_factory=HeardObservations)


class ExtentSource(msgspec.Struct, frozen=True, kw_only=True):
    """The nodes that have the content of an extent, each with its incarnation. `fill` says that it may be fetched.

    `torn` is what these nodes report for the extent.
    """

    fill: bool
    torn: int = 0
    replicas: list[tuple[str, str]]


class TargetExtent(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An extent the node should hold. `generation` is the lowest attachment generation to accept for its region.

    `copy_from` is set if the node has to make a copy of it. `is_alone` says that no other node has its content.
    `is_backed` says that the node has reported it as ready: if the node does not hold it any more, its content is lost.
    `followers` is set for the first replica of an array's extent. With `small_bytes`, only so much needs memory. If
    `placed` changes, it is another extent. The node keeps `used_at_ms`, the region's last use, for the next writer.
    """

    region_id: str
    name: str
    index: int
    size_bytes: int
    generation: int
    copy_from: ExtentSource | None = None
    is_alone: bool = True
    is_backed: bool = False
    followers: Followers | None = None
    small_bytes: int = 0
    placed: int = 0
    used_at_ms: int = 0


class CopyOrder(msgspec.Struct, frozen=True, kw_only=True):
    """An object that the node should copy from the first of these nodes that has it."""

    hash: str
    size_bytes: int
    sources: list[str]


class StoreTarget(msgspec.Struct, frozen=True, kw_only=True):
    """All current tasks of the node for objects. The node ignores a plan with an older generation than its own.

    `checks` are copies to verify, because a reader reported them as damaged. A new `inventory` number asks the node for
    a list of all its objects.
    """

    plan: int
    inventory: int
    copies: list[CopyOrder] = []
    drops: list[str] = []
    checks: list[str] = []


class PeerChanges(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The endpoints that a node needs: all of them if `is_complete`, or else the changes since its own version."""

    version: int
    is_complete: bool = False
    endpoints: dict[str, EndpointInfo] = {}
    removed: list[str] = []


class BeatReply(msgspec.Struct, frozen=True, kw_only=True):
    """The target of the node: it releases every extent that is not listed.

    If the heartbeat had a mark, `extents` may cover only the `regions` that have changed since. With `lacks_extents`,
    the coordinator has ignored the heartbeat, the reply says nothing else, and the node must report all extents again.

    `generation` grows with every change, by any amount. `lacks_pools` means that the coordinator has no description of
    some pools that the heartbeat names. `next_wait_ms` is how long the next heartbeat should ask to wait. It is longer
    in a large cluster, to limit the number of heartbeats per second. `moving` is how many of a leaving node's extents
    are still being moved to others. `drop_caches` are the ids of reported caches that the node is to remove.
    `shrink_caches` has the most bytes that the node may keep of each cache whose size was lowered. When
    `keyring_version` changes, the node reports its keyring again. In a large cluster, `peers` replaces the list of all
    endpoints.
    """

    generation: int
    cluster_id: str
    cluster_name: str
    position: int
    endpoints_version: int
    extents: list[TargetExtent]
    regions: list[str] | None = None
    mark: BeatMark | None = None
    lacks_extents: bool = False
    store: StoreTarget | None = None
    lacks_pools: bool = False
    next_wait_ms: int = 0
    moving: int = 0
    drop_caches: list[int] = []
    shrink_caches: dict[int, int] = {}
    keyring_version: str = ""
    peers: PeerChanges | None = None


HEARTBEAT: Final[tuple[Route, ...]] = (
    Route(
        operation="beat",
        method="POST",
        path="/nodes/{node_id}/beat",
        summary="A node's heartbeat. Returns immediately if the node's target has changed, otherwise after wait_ms.",
        body=BeatBody,
        reads=HeardBeat,
        always_has_space=True,
        body_bytes_max=HEARTBEAT_BYTES_MAX,
        reply=BeatReply,
        errors=(*NODE_ERRORS, errors.IncarnationRetired, errors.NodeBanned, *WRITE_ERRORS),
    ),
    Route(
        operation="report_uploads",
        method="POST",
        path="/nodes/{node_id}/uploads",
        summary="A node's report of the objects that clients have stored on it. Its heartbeat keeps waiting.",
        body=UploadsBody,
        always_has_space=True,
        body_bytes_max=HEARTBEAT_BYTES_MAX,
        reply=Done,
        errors=(*NODE_ERRORS, errors.IncarnationRetired, errors.NodeBanned, *WRITE_ERRORS),
    ),
)
