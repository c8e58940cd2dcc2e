"""Commands: requested changes, as data. They are checked against the state and become events, or are refused.

A command has only what its caller sent, never a time or a new id. Those come from the `DecisionContext`, so that the
same request sent twice gives the same command.
"""

import msgspec

from weft.model.access import Rotation
from weft.model.array import ArrayDescription
from weft.model.array_attributes import AttributeTexts
from weft.model.attachment import Closing, Mode
from weft.model.cache import CacheName
from weft.model.constants import LedgerPolicy
from weft.model.digest_encoding import Digest
from weft.model.endpoint import EndpointHalf
from weft.model.ids import AttachmentId, Incarnation, NodeId, RegionId, RegionName
from weft.model.node import EngineHost, NodeDescription, StorageHost
from weft.model.object import ObjectHash
from weft.model.object_name import FileAttributes, ObjectName
from weft.model.range import RangeId, RangeKey
from weft.model.receipt import Committee, SignedRun
from weft.model.region import Replica
from weft.model.scheduling import Weights


class OpenLedger(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Write the first event of the log."""

    policy: LedgerPolicy


class OpenTerm(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Begin a term as the writer. Batches of earlier writers are refused from then on.

    `abandoned` names branches of the log that an operator gives up, by their first batches. `above` is a generation
    that a node has seen and this log does not know. `key` is the public key of the writer's machine.
    """

    writer: str
    address: str = ""
    abandoned: tuple[Digest, ...] = ()
    above: int = 0
    key: str | None = None


class FoundCluster(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Found the cluster with its first nodes."""

    name: str
    nodes: tuple["RegisterNode", ...]


class DestroyCluster(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Remove the cluster and everything in it."""


class RegisterNode(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Add a node, and its endpoint if it has one."""

    node: NodeDescription
    endpoint: EndpointHalf | None = None


class DescribeNode(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Replace the fields of a node that one API owns, or register the node.

    These APIs have no clusters: the first node founds one with the name `cluster_name`.
    """

    node_id: NodeId
    cluster_name: str
    engines: EngineHost | None = None
    storage: StorageHost | None = None


class DrainNode(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Give a node nothing new from now on."""

    node_id: NodeId


class ResumeNode(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Give a drained node work again, or let a removed machine join again: the one with `key`, or all of this name."""

    node_id: NodeId
    key: str | msgspec.UnsetType = msgspec.UNSET


class PurgeNode(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Remove a node that has been offline for so long that it is not expected back."""

    node_id: NodeId


class RemoveNode(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Remove a node, its endpoint and what it held."""

    node_id: NodeId


class RegisterEndpoint(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Replace one half of a node's endpoint and prefer it."""

    node_id: NodeId
    half: EndpointHalf


class AdmitBeat(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Record what a heartbeat changes: a restart, a return from offline, or another amount lent.

    `lend_bytes` is None if the node did not report it. `incarnation` is None for heartbeats of the node API, which have
    none. `draining` means that the node is about to leave and wants no new work.
    """

    node_id: NodeId
    incarnation: Incarnation | None
    lend_bytes: int | None = None
    draining: bool = False


class GiveUpNode(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Mark a silent node offline, if it still runs this incarnation (None if it has none)."""

    node_id: NodeId
    incarnation: Incarnation | None


class PlanRegion(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Plan a region over the lent memory, but not on the nodes in `cut_off`, which others cannot reach.

    `lenders_max` None means the default limit. `borrower` is the host name of the machine that the region is to
    relieve: its own lenders take only what does not fit elsewhere. Before them come the `avoided` nodes, which may
    soon need their memory back. `replicas` None means the default.
    """

    name: RegionName
    size_bytes: int
    lenders_max: int | None = None
    replicas: int | None = 1
    temporary: bool = False
    cut_off: frozenset[NodeId] = frozenset()
    borrower: str | None = None
    avoided: frozenset[NodeId] = frozenset()
    array: ArrayDescription | None = None


class AddReplicas(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Have a region keep at least this number of replicas."""

    name: RegionName
    replicas: int


class AdjustReplicas(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Have a region with the default number of replicas follow the number of machines."""

    region_id: RegionId


class ConfirmRegion(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Mark a planned region as ready: every extent is reserved."""

    region_id: RegionId


class FailRegion(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Mark a planned region as failed."""

    region_id: RegionId
    error: str


class LoseExtents(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Mark extents as lost that this incarnation of a lender held."""

    region_id: RegionId
    node_id: NodeId
    incarnation: Incarnation
    indices: tuple[int, ...]
    error: str


class PlanExtentCopy(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Have a node make another replica of an extent."""

    region_id: RegionId
    index: int
    replica: Replica


class BeginExtentCopy(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Have a node fetch the content of its copy."""

    region_id: RegionId
    index: int
    node_id: NodeId


class FinishExtentCopy(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Make a complete copy a replica."""

    region_id: RegionId
    index: int
    node_id: NodeId


class DropReplica(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Give up a node's replica or copy of an extent, if another replica has the content."""

    region_id: RegionId
    index: int
    node_id: NodeId
    reason: str


class ResizeArray(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Set an array's length, or with `appends` add so many rows. No attempt was made before `seen_position`."""

    name: RegionName
    region_id: RegionId
    row_bytes: int
    rows: int
    appends: bool = False
    seen_position: int = 0


class ClearRows(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Note that the rows that were removed up to this cut are zero."""

    name: RegionName
    region_id: RegionId
    cut_count: int


class RewriteRows(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Note that these ranges of rows were written after this cut."""

    name: RegionName
    region_id: RegionId
    cut_count: int
    rows: tuple[tuple[int, int], ...]


class ReserveRows(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Give an array the memory to grow to this size. The nodes are as for `PlanRegion`."""

    name: RegionName
    region_id: RegionId
    size_bytes: int
    cut_off: frozenset[NodeId] = frozenset()
    avoided: frozenset[NodeId] = frozenset()


class RepairArray(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Replace an array's lost extents. The nodes are as for `PlanRegion`."""

    name: RegionName
    region_id: RegionId
    row_bytes: int
    cut_off: frozenset[NodeId] = frozenset()
    avoided: frozenset[NodeId] = frozenset()


class SettleExtents(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Confirm the pending extents of this layout, or with an `error` give them up."""

    region_id: RegionId
    layout_generation: int
    error: str | None = None


class SealRegion(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """End writing to a region."""

    name: RegionName


class UnsealRegion(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Allow writing to a sealed region again."""

    name: RegionName


class PublishRegion(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Give a sealed region an alias, which it takes from an earlier one unless it `keeps_existing`."""

    name: RegionName
    alias: RegionName
    keeps_existing: bool = False


class ChangeAttributes(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Remove attributes of an array, or all if it `clears`, and then set `values`. The name must still have this id."""

    name: RegionName
    region_id: RegionId
    values: AttributeTexts = ()
    removed: tuple[str, ...] = ()
    clears: bool = False


class DeleteRegion(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Delete a region. `force` closes its attachments first."""

    name: RegionName
    force: bool = False
    if_temporary: bool = False
    """Whether to do nothing if the region has been published meanwhile."""


class FinishRegion(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Remove a region that is being deleted. `released` names the lenders that have released it: every live one."""

    region_id: RegionId
    released: tuple[NodeId, ...]


class OpenAttachment(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Open an attachment. `takeover` closes an exclusive one that is in the way."""

    region: RegionName
    mode: Mode
    holder: str
    takeover: bool = False


class CloseAttachment(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Close an attachment."""

    region: RegionName
    attachment_id: AttachmentId
    reason: Closing


class ConfigureScheduler(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Set the scheduler's weights."""

    weights: Weights


class RegisterObject(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Register an object."""

    object_hash: ObjectHash
    size_bytes: int
    replicas_wanted: int


class DeleteObject(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Delete an object, and have its holders delete their copies."""

    object_hash: ObjectHash


class MarkMissing(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Report that a node does not hold a copy that it should."""

    object_hash: ObjectHash
    node_id: NodeId


class MarkHealed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Report that a node holds a copy."""

    object_hash: ObjectHash
    node_id: NodeId


class ReportReplicas(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Record which copies an incarnation of a node holds, and which it no longer holds, with the reasons."""

    node_id: NodeId
    incarnation: Incarnation
    held: tuple[ObjectHash, ...] = ()
    gone: tuple[tuple[ObjectHash, str], ...] = ()


class RequestReceipt(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Have the committee certify that a workload was placed on these nodes."""

    workload_id: bytes
    blob_hash: bytes
    nodes: tuple[str, ...]


class RecordReceipts(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Record the committee's signature over the next receipts."""

    run: SignedRun


class FormCommittee(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Begin an epoch with a committee that has made its key."""

    committee: Committee


class NameObject(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Give an object a name, in place of the object that had it.

    Without `attributes`, a name that already leads to the object keeps those it has. `with_replaced` also deletes the
    object that had the name before, unless it has another name. With `only_attributes`, the name must lead to the
    object already. With `expected`, the name must lead to that object, or to none if it is None.
    """

    name: ObjectName
    object_hash: ObjectHash
    attributes: FileAttributes | None = None
    with_replaced: bool = False
    only_attributes: bool = False
    expected: ObjectHash | msgspec.UnsetType | None = msgspec.UNSET


class UnnameObject(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Remove a name. `with_object` also deletes the object, unless it has another name.

    With `expected`, the name must lead to that object.
    """

    name: ObjectName
    with_object: bool = False
    expected: ObjectHash | msgspec.UnsetType = msgspec.UNSET


class DefineCache(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Create a cache, or change its size. Without a size, an existing cache stays as it is."""

    name: CacheName
    size_bytes: int | None = None


class SetCacheLenders(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Record the weights of the lenders that hold a cache from now on."""

    name: CacheName
    weights: dict[NodeId, int]


class ClearCache(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Give a cache a new id, under which lenders have no blocks."""

    name: CacheName


class DeleteCache(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Delete a cache."""

    name: CacheName


class SetQuota(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Set the quota of a user, or with `EVERY_USER` the default."""

    user: str
    size_bytes: int


class RemoveQuota(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Remove the quota of a user, or with `EVERY_USER` the default."""

    user: str


class JoinRange(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Append a pager to a range."""

    key: RangeKey
    node_id: NodeId
    incarnation: Incarnation
    host: str
    port: int


class LeaveRange(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Remove a member from a range."""

    range_id: RangeId
    serial: int


class BanMachine(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Remove a node. If it is a `weft node`, keep it out, even if it has left already.

    `spared_key` is not removed with it, because the cluster cannot do without that machine.
    `shares_host` says that the members with its key run on its own host.
    """

    node_id: NodeId
    spared_key: str | msgspec.UnsetType = msgspec.UNSET
    shares_host: bool | msgspec.UnsetType = msgspec.UNSET


class Signed(msgspec.Struct, frozen=True, kw_only=True):
    """The bytes that a machine has signed with its key, and the signature."""

    message: bytes
    signature: bytes


class PresentKey(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Record the public key of a node's machine, which has `signed` a report under this name."""

    node_id: NodeId
    key: str
    signed: Signed


class AdvanceRotation(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Begin or continue a rotation of the secret, as the holder of this machine key has ordered."""

    rotation: Rotation
    key: str
    signed: Signed


Command = (
    OpenLedger
    | OpenTerm
    | FoundCluster
    | DestroyCluster
    | RegisterNode
    | DescribeNode
    | DrainNode
    | ResumeNode
    | PurgeNode
    | RemoveNode
    | RegisterEndpoint
    | AdmitBeat
    | GiveUpNode
    | PlanRegion
    | ConfirmRegion
    | FailRegion
    | LoseExtents
    | PlanExtentCopy
    | BeginExtentCopy
    | FinishExtentCopy
    | DropReplica
    | ResizeArray
    | ClearRows
    | RewriteRows
    | ReserveRows
    | RepairArray
    | SettleExtents
    | SealRegion
    | UnsealRegion
    | AddReplicas
    | AdjustReplicas
    | PublishRegion
    | ChangeAttributes
    | DeleteRegion
    | FinishRegion
    | OpenAttachment
    | CloseAttachment
    | ConfigureScheduler
    | RegisterObject
    | DeleteObject
    | MarkMissing
    | MarkHealed
    | ReportReplicas
    | RequestReceipt
    | RecordReceipts
    | FormCommittee
    | NameObject
    | UnnameObject
    | DefineCache
    | SetCacheLenders
    | ClearCache
    | DeleteCache
    | SetQuota
    | RemoveQuota
    | JoinRange
    | LeaveRange
    | BanMachine
    | PresentKey
    | AdvanceRotation
)
