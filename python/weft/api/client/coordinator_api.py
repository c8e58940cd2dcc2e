"""Every request that clients send to the coordinator, as flows. `weft.api.client.flow` runs them; this module
does no I/O. `weft.api.client.retry` sends each request and retries it.

`timeout_s` is how long a request may take, with all its retries. If the coordinator is asked to wait before it
answers, that time is added.
"""

from collections.abc import Callable, Sequence
from types import NoneType
from typing import TYPE_CHECKING, Any

from msgspec import UNSET, UnsetType, structs
from msgspec.structs import asdict

from weft.api.array_rows import MEMORY_WAIT_MS, ClearedBody, RepairBody, ResizeBody, Resized, RewrittenBody
from weft.api.arrays import ArrayGrant, ArrayGrantBody, PublishBody
from weft.api.attributes import AttributesBody, AttributesInfo, AttributesStored
from weft.api.caches import CacheBody, CacheDeletedBody, CacheInfo, CacheList
from weft.api.chain import ChainStatus
from weft.api.client.call import ApiCall, path_names
from weft.api.client.flow import Flow, Pause, now
from weft.api.client.retry import Attempts, perform
from weft.api.cluster import ClusterBody, ClusterCreated, ClusterInfo, HealthBody
from weft.api.endpoints import EndpointBody, EndpointInfo, EndpointList, EndpointRegisteredBody
from weft.api.engine_nodes import RegistrationBody, RegistrationReply
from weft.api.heartbeat import BeatBody, BeatReply, UploadsBody
from weft.api.items import ITEMS_PAGE_MAX, Item, ItemDetail, ItemPage, RiskList
from weft.api.names import NameBody, NameInfo, NameList, NameLocation, NameRemoved
from weft.api.nodes import Done, NodeBody, NodeJoined, NodeRemovedBody, NodeStanding
from weft.api.objects import OBJECT_LIST_MAX, ObjectInfo, ObjectList, ObjectTargets, ReplicaBody, Upload, UploadBody
from weft.api.overview import DiskJobBody, OverviewPart
from weft.api.quotas import QuotaList
from weft.api.ranges import JoinRangeBody, RangeInfo
from weft.api.regions import (
    ATTACH_MS_MAX,
    AttachmentBody,
    AttachmentDetached,
    AttachmentOpenedBody,
    EmptyBody,
    FaultCounts,
    FaultsTaken,
    GrantRenewed,
    RefusalsBody,
    RegionBody,
    RegionDeleting,
    RegionInfo,
    RegionList,
    ReplicasBody,
)
from weft.api.secret import KeyringReport, KeyringTarget
from weft.model.array import ArrayDescription
from weft.model.constants import REQUEST_MS_MAX
from weft.model.errors import (
    AnswerForgotten,
    BadArgument,
    InvalidField,
    NotSupported,
    OutcomeUnknown,
    RegionExists,
    RegionNotFound,
    RegionNotReady,
    RegionSealed,
    TimedOut,
    Unavailable,
)
from weft.model.object_name import FileAttributes
from weft.model.region import Replicas, reserve_ms_max
from weft.model.sizes import format_sizes
from weft.model.version import VERSION

if TYPE_CHECKING:
    # The HTTP client works without the Rust core, which the data plane imports.
    from weft.dataplane.rdma import RdmaRecord
    from weft.dataplane.transport_selection import RegisteredEndpoint


# Default deadline of a request. A restarting coordinator is back within this time.
TIMEOUT_S = 2 * REQUEST_MS_MAX / 1000
# Attaching waits until every lender knows the new generation, and is retried when one was silent.
ATTACH_TIMEOUT_S = 3 * ATTACH_MS_MAX / 1000
# The longest single wait; shorter than the idle timeout of proxies.
_WAIT_MS = 5_000
# How long a deletion waits at the coordinator. The caller fences lenders that take longer.
_RELEASE_MS = 250
# How often to check whether a deleted region is gone. Lenders release the memory with their next heartbeat, which comes
# at once.
_DELETION_PAUSE_S = 0.05
# How many log positions a resize tries. A fresh one is too old only if thousands of changes overtake the request.
_POSITIONS_MAX = 8


class CoordinatorApi:
    """The coordinator's operations, with an optional bearer token and a default deadline of `timeout_s`."""

    def __init__(self, token: str | Callable[[], str | None] | None = None, timeout_s: float = TIMEOUT_S) -> None:
        self._token = token
        self._timeout_s = timeout_s
        self.seen_position = 0
        """The log position of the last response; 0 before the first."""

    def health(self, timeout_s: float | None = None) -> Flow[HealthBody]:
        """The coordinator's health."""
        return self._ask("show_health", HealthBody, timeout_s)

    def cluster(self, timeout_s: float | None = None, *, members: bool = True) -> Flow[ClusterInfo]:
        """The cluster, with its members or without. Raises ClusterNotFound before it is founded."""
        return self._ask("show_cluster", ClusterInfo, timeout_s, query={} if members else {"members": 0})

    def cluster_id(self) -> Flow[bytes]:
        """The id that grants and connections name. Raises ClusterNotFound before the cluster is founded."""
        return bytes.fromhex((yield from self.cluster(members=False)).cluster_id)

    def found(self, name: str, timeout_s: float | None = None) -> Flow[ClusterCreated]:
        """Found the cluster without nodes. Raises ClusterExists when another client was first."""
        return self._ask("found_cluster", ClusterCreated, timeout_s, body=ClusterBody(name=name))

    def join(self, node: NodeBody, timeout_s: float | None = None) -> Flow[NodeJoined]:
        """Add a node to the cluster. Raises NodeExists when it is registered from an earlier run."""
        return self._ask("register_node", NodeJoined, timeout_s, body=node)

    def leave(self, node_id: str, timeout_s: float | None = None) -> Flow[NodeRemovedBody]:
        """Remove a node from the cluster."""
        return self._ask("remove_node", NodeRemovedBody, timeout_s, node_id)

    def register_pools(self, node: RegistrationBody, timeout_s: float | None = None) -> Flow[RegistrationReply]:
        """Add or update a node that runs engines. Raises CloudProfileOff."""
        return self._ask("register_pool_node", RegistrationReply, timeout_s, body=node)

    def deregister_pools(self, node_id: str, timeout_s: float | None = None) -> Flow[None]:
        """Remove a node that runs engines."""
        return self._ask("deregister_pool_node", NoneType, timeout_s, node_id)

    def use_token(self, token: str | None) -> None:
        """Use another token from the next request on."""
        self._token = token

    def register_endpoint(
        self, node_id: str, host: str, port: int, timeout_s: float | None = None
    ) -> Flow[EndpointRegisteredBody]:
        """Register the address at which a node listens."""
        body = EndpointBody(transport_type="tcp", tcp_addr=host, tcp_port=port)
        return self._ask("register_endpoint", EndpointRegisteredBody, timeout_s, node_id, body=body)

    def register_rdma(
        self, node_id: str, queue_pair: int, lid: int, gid: str, packet_sequence: int, timeout_s: float | None = None
    ) -> Flow[EndpointRegisteredBody]:
        """Register a node's RDMA device as its preferred transport. Peers still negotiate over its TCP address."""
        body = EndpointBody(
            transport_type="rdma", rdma_qpn=queue_pair, rdma_lid=lid, rdma_gid=gid, rdma_psn=packet_sequence
        )
        return self._ask("register_endpoint", EndpointRegisteredBody, timeout_s, node_id, body=body)

    def publish_endpoint(self, node_id: str, host: str, port: int, rdma: "RdmaRecord | None") -> Flow[None]:
        """Register a node's address, then its RDMA device if it has one. The last one registered is preferred."""
        yield from self.register_endpoint(node_id, host, port)
        if rdma is not None:
            yield from self.register_rdma(node_id, rdma.queue_pair, rdma.lid, rdma.gid, rdma.packet_sequence)

    def endpoints(self, timeout_s: float | None = None, *, since: EndpointList | None = None) -> Flow[EndpointList]:
        """The endpoint records of all nodes. With `since`, only later changes, if the coordinator still knows them."""
        query: dict[str, str | int] = {} if since is None else {"since": since.version, "source": since.source}
        return self._ask("list_endpoints", EndpointList, timeout_s, query=query)

    def endpoint(self, node_id: str) -> Flow[EndpointInfo]:
        """The endpoint record of one node. Raises NodeNotFound or EndpointNotFound."""
        return self._ask("show_endpoint", EndpointInfo, None, node_id)

    def join_range(self, body: JoinRangeBody, timeout_s: float | None = None) -> Flow[RangeInfo]:
        """Append a pager to its range. Raises RouteNotFound if the coordinator's version has no ranges."""
        return self._ask("join_range", RangeInfo, timeout_s, body=body)

    def get_range(self, range_id: str, timeout_s: float | None = None) -> Flow[RangeInfo]:
        """The members of a range. A follower may answer, whose `newest` shows how recent its list is."""
        return self._ask("get_range", RangeInfo, timeout_s, range_id)

    def leave_range(self, range_id: str, serial: int, timeout_s: float | None = None) -> Flow[RangeInfo]:
        """Remove a member from a range, if it is still there."""
        return self._ask("leave_range", RangeInfo, timeout_s, range_id, str(serial))

    def beat(self, node_id: str, body: BeatBody, timeout_s: float | None = None) -> Flow[BeatReply]:
        """Send a heartbeat and wait for news about what the node should hold."""
        return self._ask("beat", BeatReply, timeout_s, node_id, body=body, wait_ms=body.wait_ms)

    def report_uploads(self, node_id: str, body: UploadsBody, timeout_s: float | None = None) -> Flow[Done]:
        """Report new objects between two heartbeats."""
        return self._ask("report_uploads", Done, timeout_s, node_id, body=body)

    def admission(self, node_id: str, key: str = "") -> Flow[Done]:
        """Raises NodeBanned if an operator has removed this machine."""
        return self._ask("check_admission", Done, None, node_id, query=_given(key=key))

    def resume(self, node_id: str, key: str = "") -> Flow[NodeStanding]:
        """Lift a node's ban, or end its drain. With `key`, other machines of that name stay out."""
        return self._ask("resume_node", NodeStanding, None, node_id, body={}, query=_given(key=key))

    def report_keyring(self, report: KeyringReport) -> Flow[KeyringTarget]:
        """Present a node's machine key, and learn its next step in a rotation of the secret."""
        return self._ask("report_keyring", KeyringTarget, None, body=report)

    def regions(self, timeout_s: float | None = None) -> Flow[RegionList]:
        """Every region, with the total lent and free memory."""
        return self._ask("list_regions", RegionList, timeout_s)

    def region(self, name: str, wait_ms: int = 0, timeout_s: float | None = None) -> Flow[RegionInfo]:
        """A region. With `wait_ms`, waits until it is no longer planned."""
        return self._ask("show_region", RegionInfo, timeout_s, name, query=_given(wait_ms=wait_ms), wait_ms=wait_ms)

    def plan_region(
        self,
        name: str,
        size_bytes: int,
        lenders_max: int | None = None,
        timeout_s: float | None = None,
        *,
        replicas: Replicas = 1,
        temporary: bool = False,
        borrower: str | None = None,
    ) -> Flow[RegionInfo]:
        """Create a region. Raises RegionExists, or CapacityExceeded with the sizes.

        `borrower` is the host name of the machine that the region is to relieve, whose own lenders come last.
        """
        if size_bytes <= 0:
            raise BadArgument(f"region {name!r} cannot have {size_bytes} bytes; give it a size such as 64GiB")
        body = RegionBody(
            name=name,
            size_bytes=size_bytes,
            lenders=lenders_max,
            replicas=replicas,
            temporary=temporary,
            borrower=borrower,
        )
        return (yield from self._plan(body, timeout_s))

    def plan_array(
        self, name: str, size_bytes: int, array: ArrayDescription, replicas: Replicas, *, temporary: bool
    ) -> Flow[RegionInfo]:
        """Create the region of an array or a shared value. Raises as `plan_region` does, and NotSupported."""
        body = RegionBody(name=name, size_bytes=size_bytes, replicas=replicas, temporary=temporary, array=array)
        return self._plan(body, None)

    def _plan(self, body: RegionBody, timeout_s: float | None) -> Flow[RegionInfo]:
        planning = self._ask("plan_region", RegionInfo, timeout_s, body=body)
        if body.replicas != "default":
            return planning
        return self._needing(planning, "replicas", "default replicas", ", or set WEFT_REPLICAS")

    def _needing[T](self, request: Flow[T], field: str, feature: str, alternative: str = "") -> Flow[T]:
        """Send a request with a `field` that older coordinators refuse. Raises NotSupported with both versions then."""
        try:
            return (yield from request)
        except InvalidField as error:
            if error.facts.get("field") != field:
                raise
            health = yield from self.health()
            raise NotSupported(
                f"the coordinator runs Weft {health.version}, without {feature}, and this program {VERSION}; upgrade "
                f"the coordinator{alternative}"
            ) from None

    def add_replicas(self, name: str, replicas: int) -> Flow[RegionInfo]:
        """Raise a region's number of replicas. Raises CapacityExceeded."""
        return self._ask("add_replicas", RegionInfo, None, name, body=ReplicasBody(replicas=replicas))

    def resize_array(self, name: str, body: ResizeBody, attempts: Attempts) -> Flow[Resized]:
        """Set an array's length, or take rows at its end, at most once for `attempts`. Raises OutcomeUnknown."""
        for _ in range(_POSITIONS_MAX):
            if not attempts.may_have_happened:
                attempts.seen_position = self.seen_position
            body = structs.replace(body, seen_position=attempts.seen_position)
            try:
                return (
                    yield from self._ask(
                        "resize_array", Resized, None, name, attempts=attempts, body=body, wait_ms=MEMORY_WAIT_MS
                    )
                )
            except AnswerForgotten as error:
                if attempts.may_have_happened:
                    raise _outcome_unknown(name, appends=body.appends) from None
                self._note_position(int(error.facts["position"]))
        raise Unavailable(
            f"the coordinator is too busy to resize {name!r}, which is unchanged; try again", reason="busy"
        )

    def report_cleared_rows(self, name: str, body: ClearedBody) -> Flow[Done]:
        """Let an array grow again after its removed rows were zeroed."""
        return self._ask("report_cleared_rows", Done, None, name, body=body)

    def repair_array(self, name: str, body: RepairBody) -> Flow[Done]:
        """Replace an array's lost extents."""
        return self._ask("repair_array", Done, None, name, body=body, wait_ms=MEMORY_WAIT_MS)

    def report_rewritten_rows(self, name: str, body: RewrittenBody) -> Flow[Done]:
        """Let lost rows be read again."""
        return self._ask("report_rewritten_rows", Done, None, name, body=body)

    def grant_array(self, name: str, body: ArrayGrantBody) -> Flow[ArrayGrant]:
        """A grant for the elements of an array. Giving up a failed lender waits for the heartbeats of the others."""
        return self._ask("grant_array", ArrayGrant, None, name, body=body, wait_ms=_WAIT_MS if body.failed else 0)

    def publish(self, name: str, alias: str, *, keeps_existing: bool = False) -> Flow[RegionInfo]:
        """Seal a temporary array, and give it an alias, which it takes from an earlier one. Raises RegionExists."""
        body = PublishBody(alias=alias, keeps_existing=keeps_existing, seals=True)
        publishing = self._ask("publish_region", RegionInfo, None, name, body=body)
        return self._needing(publishing, "seals", "publishing in one request")

    def attributes(self, name: str, region_id: str, created_at: str) -> Flow[AttributesInfo]:
        """The attributes of an array. Raises RegionNotFound if the name has become another's."""
        query = {"region_id": region_id, "created_at": created_at}
        return self._ask("show_attributes", AttributesInfo, None, name, query=query)

    def change_attributes(self, name: str, body: AttributesBody) -> Flow[AttributesStored]:
        """Atomically set and remove attributes of an array."""
        return self._ask("change_attributes", AttributesStored, None, name, body=body)

    def find_or_plan_region(
        self,
        name: str,
        size_bytes: int | None,
        lenders_max: int | None = None,
        replicas: Replicas = 1,
        *,
        temporary: bool = False,
        borrower: str | None = None,
    ) -> Flow[RegionInfo]:
        """Return the region of that name, and create it if it does not exist and a size is given.

        If the region is being deleted and a size is given, waits until it is gone; raises TimedOut if that takes too
        long. Raises RegionNotFound without a size, and BadArgument when the region exists with another size.
        """
        try:
            found = yield from (self.region(name) if size_bytes is None else self.region_after_deletion(name))
        except RegionNotFound:
            if size_bytes is None:
                raise RegionNotFound(
                    f"there is no region {name!r}; pass a size to create it, as in region({name!r}, size='64GiB')",
                    region=name,
                ) from None
            try:
                return (
                    yield from self.plan_region(
                        name, size_bytes, lenders_max, replicas=replicas, temporary=temporary, borrower=borrower
                    )
                )
            except RegionExists:
                # Another program created it in the meantime.
                found = yield from self.region(name)
        _check_size(found, size_bytes)
        return found

    def region_after_deletion(self, name: str) -> Flow[RegionInfo]:
        """The region of that name, once it is not being deleted. Raises RegionNotFound if it is gone, and TimedOut."""
        deadline_s = (yield from now()) + self._timeout_s
        while (found := (yield from self.region(name))).state == "deleting":
            if (yield from now()) >= deadline_s:
                raise _still_exists(name, self._timeout_s)
            yield Pause(_DELETION_PAUSE_S)
        return found

    def ready_region(self, name: str, timeout_s: float | None = None) -> Flow[RegionInfo]:
        """Return the region once its lenders have reserved the memory. The timeout grows with its size.

        Raises RegionNotReady with the lenders' reason when they could not, and TimedOut.
        """
        found = yield from self.region(name)
        return (yield from self.await_ready(name, found, timeout_s))

    def await_ready(self, name: str, found: RegionInfo, timeout_s: float | None = None) -> Flow[RegionInfo]:
        """As `ready_region`, for a region that was just planned or `found`."""
        limit_s = reserve_ms_max(found.size_bytes) / 1000 if timeout_s is None else timeout_s
        deadline_s = (yield from now()) + limit_s
        while found.state == "planned":
            left_s = deadline_s - (yield from now())
            if left_s <= 0:
                raise TimedOut(
                    f"region {name!r} was not ready within {limit_s:.0f} s: its lenders are still reserving memory",
                    region=name,
                )
            found = yield from self.region(name, wait_ms=max(1, min(_WAIT_MS, int(left_s * 1000))))
        if found.state in ("failed", "deleting"):
            reason = found.error or "it is being deleted"
            raise RegionNotReady(f"region {name!r} cannot be used: {reason}", region=name, state=found.state)
        return found

    def attach(
        self, name: str, mode: str, holder: str, *, takeover: bool = False, timeout_s: float | None = None
    ) -> Flow[AttachmentOpenedBody]:
        """Open an attachment once the region is ready. Retries when a lender was silent for a moment."""
        yield from self.ready_region(name, timeout_s)
        body = AttachmentBody(mode=mode, holder=holder, takeover=takeover)  # type: ignore[arg-type]
        limit_s = ATTACH_TIMEOUT_S if timeout_s is None else timeout_s
        opening = self._ask("open_attachment", AttachmentOpenedBody, limit_s, name, body=body, wait_ms=ATTACH_MS_MAX)
        try:
            return (yield from opening)
        except RegionSealed as error:
            raise RegionSealed(
                f"{error.message}; `region.unseal()` or `weft region unseal {name}` allows writing again", region=name
            ) from None

    def renew(self, name: str, attachment_id: str, timeout_s: float | None = None) -> Flow[GrantRenewed]:
        """Renew the lease of an attachment."""
        return self._ask("renew_attachment", GrantRenewed, timeout_s, name, attachment_id, body=EmptyBody())

    def tell_faults(
        self, name: str, attachment_id: str, faults: FaultCounts, timeout_s: float | None = None
    ) -> Flow[FaultsTaken]:
        """Report the fault counts of an attachment."""
        return self._ask("tell_faults", FaultsTaken, timeout_s, name, attachment_id, body=faults)

    def tell_refusals(
        self, name: str, attachment_id: str, node_ids: Sequence[str], timeout_s: float | None = None
    ) -> Flow[RegionInfo]:
        """Report lenders that do not take an attachment's pages.

        Returns the region without their replicas, where others have the same extents.
        """
        return self._ask(
            "tell_refusals", RegionInfo, timeout_s, name, attachment_id, body=RefusalsBody(node_ids=list(node_ids))
        )

    def detach(
        self,
        name: str,
        attachment_id: str,
        timeout_s: float | None = None,
        faults: FaultCounts = FaultCounts(),  # noqa: B008 - frozen, so sharing it is harmless.
    ) -> Flow[AttachmentDetached]:
        """Close an attachment and report its final fault counts."""
        query = _given(**asdict(faults))
        return self._ask("close_attachment", AttachmentDetached, timeout_s, name, attachment_id, query=query)

    def seal(self, name: str, timeout_s: float | None = None) -> Flow[RegionInfo]:
        """End writing to a region."""
        return self._ask("seal_region", RegionInfo, timeout_s, name, body=EmptyBody(), wait_ms=ATTACH_MS_MAX)

    def unseal(self, name: str, timeout_s: float | None = None) -> Flow[RegionInfo]:
        """Allow writing to a sealed region again. Raises RegionInUse while it is attached."""
        return self._ask("unseal_region", RegionInfo, timeout_s, name, body=EmptyBody())

    def delete_region(self, name: str, *, force: bool = False, timeout_s: float | None = None) -> Flow[RegionDeleting]:
        """Delete a region; with `force`, closes its attachments first."""
        return self._ask("delete_region", RegionDeleting, timeout_s, name, query=_given(force=force))

    def delete_staged(self, name: str, timeout_s: float | None = None) -> Flow[RegionDeleting]:
        """Delete an array or a value unless it is published now. Raises RegionInUse if it has readers."""
        deleting = self._ask("delete_region", RegionDeleting, timeout_s, name, query=_given(if_temporary=True))
        return self._needing(deleting, "if_temporary", "conditional deletions")

    def release_region(self, name: str, *, force: bool) -> Flow[RegionDeleting]:
        """As `delete_region`, and wait a moment for the lenders to release it."""
        query = _given(force=force, wait_ms=_RELEASE_MS)
        deleting = self._ask("delete_region", RegionDeleting, None, name, query=query, wait_ms=_RELEASE_MS)
        return self._needing(deleting, "wait_ms", "waiting for deletions")

    def define_cache(self, name: str, size_bytes: int | None, timeout_s: float | None = None) -> Flow[CacheInfo]:
        """Create a cache if there is none of that name, and give it the size."""
        return self._ask("define_cache", CacheInfo, timeout_s, body=CacheBody(name=name, size_bytes=size_bytes))

    def cache(self, name: str, timeout_s: float | None = None) -> Flow[CacheInfo]:
        """A cache and its lenders. Raises CacheNotFound."""
        return self._ask("show_cache", CacheInfo, timeout_s, name)

    def overview(self) -> Flow[OverviewPart]:
        """The summary that the dashboard shows."""
        return self._ask("show_overview", OverviewPart, None)

    def items(self, *, user: str = "", unused_ms: int = 0) -> Flow[list[Item]]:
        """All matching items, by name."""
        query = _given(user=user, unused_ms=unused_ms, order="name", limit=ITEMS_PAGE_MAX)
        return (yield from self._ask("list_items", ItemPage, None, query=query)).items

    def item(self, name: str) -> Flow[ItemDetail]:
        """An item. Raises RegionNotFound."""
        return self._ask("show_item", ItemDetail, None, query={"name": name})

    def risks(self) -> Flow[RiskList]:
        """The machines whose failure may lose data."""
        return self._ask("list_risks", RiskList, None)

    def report_disk_job(self, body: DiskJobBody, timeout_s: float | None = None) -> Flow[Done]:
        """Have the overview show a job that has no region."""
        return self._ask("report_disk_job", Done, timeout_s, body=body)

    def chain(self) -> Flow[ChainStatus]:
        """The members of the chain. Raises `ChainNotFound`."""
        return self._ask("show_chain", ChainStatus, None)

    def caches(self) -> Flow[CacheList]:
        """Every cache."""
        return self._ask("list_caches", CacheList, None)

    def clear_cache(self, name: str) -> Flow[CacheInfo]:
        """Give a cache a new id, under which it has no blocks. Raises CacheNotFound."""
        return self._ask("clear_cache", CacheInfo, None, name)

    def delete_cache(self, name: str) -> Flow[CacheDeletedBody]:
        """Delete a cache. Raises CacheNotFound."""
        return self._ask("delete_cache", CacheDeletedBody, None, name)

    def quotas(self) -> Flow[QuotaList]:
        """The limit and the use of each user."""
        return self._ask("list_quotas", QuotaList, None)

    def begin_upload(self, object_hash: str, size_bytes: int, replicas: int) -> Flow[Upload]:
        """Register an object, and get its targets. An existing registration can only get more replicas."""
        return self._ask("begin_upload", Upload, None, body=UploadBody(hash=object_hash, size=size_bytes, rf=replicas))

    def await_holders(self, object_hash: str, nodes: Sequence[str]) -> Flow[ObjectInfo]:
        """An object, once these nodes have reported their copies, or after a few seconds. Raises ObjectNotFound."""
        query = {"nodes": ",".join(nodes), "wait_ms": _WAIT_MS}
        return self._ask("show_object_holders", ObjectInfo, None, object_hash, query=query, wait_ms=_WAIT_MS)

    def object(self, object_hash: str, timeout_s: float | None = None) -> Flow[ObjectInfo]:
        """An object and its holders. Raises ObjectNotFound."""
        return self._ask("show_object", ObjectInfo, timeout_s, object_hash)

    def delete_object(self, object_hash: str, timeout_s: float | None = None) -> Flow[Done]:
        """Delete an object. Raises ObjectNotFound."""
        return self._ask("delete_object", Done, timeout_s, object_hash)

    def object_targets(
        self, object_hash: str, without: Sequence[str] = (), timeout_s: float | None = None
    ) -> Flow[ObjectTargets]:
        """The nodes on which to put an object, without those that were already tried."""
        query = _given(without=",".join(without))
        return self._ask("show_object_targets", ObjectTargets, timeout_s, object_hash, query=query)

    def objects(
        self,
        *,
        under_replicated: bool = False,
        absent: bool = False,
        after: str = "",
        limit: int = OBJECT_LIST_MAX,
        timeout_s: float | None = None,
    ) -> Flow[ObjectList]:
        """One page of the objects."""
        query = {"after": after, "limit": limit} | _given(under_replicated=under_replicated, absent=absent)
        return self._ask("list_objects", ObjectList, timeout_s, query=query)

    def name_object(
        self,
        name: str,
        object_hash: str,
        timeout_s: float | None = None,
        *,
        attributes: FileAttributes | None = None,
        with_replaced: bool = False,
        only_attributes: bool = False,
        expected: str | UnsetType | None = UNSET,
    ) -> Flow[NameInfo]:
        """Name an object; `with_replaced`, delete the one that had the name, unless it has another.

        With `only_attributes`, the name must lead to the object already. With `expected`, it must lead to that object,
        or to none. Raises ObjectNotFound or ObjectReplaced.
        """
        body = NameBody(
            name=name,
            hash=object_hash,
            attributes=attributes,
            with_replaced=with_replaced,
            only_attributes=only_attributes,
            expected=expected,
        )
        return self._ask("name_object", NameInfo, timeout_s, body=body)

    def unname_object(
        self, name: str, *, with_object: bool = False, expected: str | None = None, timeout_s: float | None = None
    ) -> Flow[NameRemoved]:
        """Remove a name; `with_object`, its object too, unless that has another name.

        With `expected`, the name must lead to that object. Raises ObjectNotFound or ObjectReplaced.
        """
        query = {"with_object": int(with_object)} | ({} if expected is None else {"expected": expected})
        return self._ask("unname_object", NameRemoved, timeout_s, name, query=query)

    def named(self, name: str, timeout_s: float | None = None) -> Flow[NameInfo]:
        """The object that a name leads to. Raises ObjectNotFound."""
        return self._ask("show_name", NameInfo, timeout_s, name)

    def locate_name(self, name: str) -> Flow[NameLocation]:
        """The same, with the object's holders. Raises ObjectNotFound."""
        return self._ask("locate_name", NameLocation, None, query={"name": name})

    def names(
        self,
        under: str = "",
        *,
        after: str = "",
        limit: int = OBJECT_LIST_MAX,
        itself: bool = False,
        shallow: bool = False,
        timeout_s: float | None = None,
    ) -> Flow[NameList]:
        """One page of the names in a folder and below it; with `itself`, first the name of the folder.

        With `shallow`, a subfolder is listed only up to its first file.
        """
        query = {"under": under, "after": after, "limit": limit} | _given(itself=itself, shallow=shallow)
        return self._ask("list_names", NameList, timeout_s, query=query)

    def mark_missing(self, object_hash: str, node_id: str, timeout_s: float | None = None) -> Flow[Done]:
        """Report that a node lacks a copy it should hold; the node then checks."""
        body = ReplicaBody(hash=object_hash, node_id=node_id)
        return self._ask("mark_replica_missing", Done, timeout_s, body=body)

    def await_deletion(self, name: str, timeout_s: float | None = None, *, region_id: str | None = None) -> Flow[None]:
        """Return once the lenders have released a deleted region and its name is free. Raises TimedOut.

        Another program may reuse the name at once. The `region_id` of the deleted region tells the two apart.
        """
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        deadline_s = (yield from now()) + limit_s
        while (yield from now()) < deadline_s:
            try:
                found = yield from self.region(name)
            except RegionNotFound:
                return
            if region_id not in (None, found.region_id) and found.state != "deleting":
                return
            yield Pause(_DELETION_PAUSE_S)
        raise _still_exists(name, limit_s)

    def _ask[T](
        self,
        operation: str,
        reply: type[T],
        timeout_s: float | None,
        *in_path: str,
        attempts: Attempts | None = None,
        **rest: Any,
    ) -> Flow[T]:
        path = dict(zip(path_names(operation), in_path, strict=True))
        token = self._token() if callable(self._token) else self._token
        call = ApiCall(operation=operation, reply=reply, path=path, token=token, **rest)
        limit_s = (self._timeout_s if timeout_s is None else timeout_s) + call.wait_ms / 1000
        return (yield from perform(call, (yield from now()) + limit_s, attempts, self._note_position))

    def _note_position(self, position: int) -> None:
        self.seen_position = position


def _given(**values: str | int) -> dict[str, str | int]:
    """A query of the values that are set."""
    return {name: int(value) if isinstance(value, bool) else value for name, value in values.items() if value}


def _outcome_unknown(name: str, *, appends: bool) -> OutcomeUnknown:
    remedy = (
        "no data was written, but the array may have got the rows as zeros; append again if that does no harm"
        if appends
        else "check its length, and resize it again if necessary"
    )
    return OutcomeUnknown(
        f"it is unknown whether the length of {name!r} was changed, because the coordinator's answer was lost, and is "
        f"no longer remembered; {remedy}",
        region=name,
    )


def _still_exists(name: str, limit_s: float) -> TimedOut:
    return TimedOut(
        f"region {name!r} still exists after {limit_s:.0f} s: a lender has not released its memory yet", region=name
    )


def _check_size(found: RegionInfo, size_bytes: int | None) -> None:
    if size_bytes is not None and found.size_bytes != size_bytes:
        exists, wanted = format_sizes(found.size_bytes, size_bytes)
        raise BadArgument(
            f"region {found.name!r} exists with {exists}, not {wanted}; "
            "omit the size to use it as it is, or choose another name",
            region=found.name,
            size_bytes=found.size_bytes,
            wanted_bytes=size_bytes,
        )


def addresses(endpoints: EndpointList, *, without: str | None = None) -> list[tuple[str, str, int]]:
    """The TCP addresses of nodes: (node id, host, port). Leaves out nodes without one."""
    records = endpoint_records(endpoints.endpoints)
    return [(node_id, one.host, one.port) for node_id, one in records.items() if node_id != without]


def endpoint_records(endpoints: dict[str, EndpointInfo]) -> "dict[str, RegisteredEndpoint]":
    """The records of nodes with a TCP address, in the form that choosing a transport needs."""
    from weft.dataplane.rdma import RdmaRecord
    from weft.dataplane.transport_selection import RegisteredEndpoint

    records: dict[str, RegisteredEndpoint] = {}
    for node_id, one in endpoints.items():
        if one.tcp_addr is None or one.tcp_port is None:
            continue
        rdma = None
        if one.rdma_qpn is not None and one.rdma_gid is not None:
            rdma = RdmaRecord(
                queue_pair=one.rdma_qpn, lid=one.rdma_lid or 0, gid=one.rdma_gid, packet_sequence=one.rdma_psn or 0
            )
        records[node_id] = RegisteredEndpoint(
            name=node_id,
            host=one.tcp_addr,
            port=one.tcp_port,
            rdma=rdma,
            prefers=one.transport_type,
            version=one.version,
        )
    return records
