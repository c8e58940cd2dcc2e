"""Events: the changes that the log records, and the only input of `apply`.

An event contains everything needed to apply it, and limits were checked when it was decided. It contains no secret. A
field may be added with a default, but never renamed, and an event class never changes its meaning, because new code
replays old logs.

Events and the records made from them are immutable trees, so they cannot be part of a reference cycle. `gc=False` tells
the garbage collector so, which saves it from scanning them again and again while a long log is replayed.
"""

import msgspec

from weft.model.access import KnownKey, Rotation
from weft.model.array import ArrayDescription
from weft.model.array_attributes import AttributeTexts
from weft.model.array_rows import RowRanges
from weft.model.attachment import Closing, Mode
from weft.model.cache import CacheId, CacheName, LenderList
from weft.model.constants import LedgerPolicy
from weft.model.digest_encoding import Digest
from weft.model.endpoint import EndpointHalf
from weft.model.ids import AttachmentId, ClusterId, Generation, Incarnation, NodeId, RegionId, RegionName, Term
from weft.model.node import EngineHost, Machine, NodeDescription, StorageHost
from weft.model.object import ObjectHash
from weft.model.object_name import FileAttributes, ObjectName
from weft.model.range import RangeId, RangeKey, RangeMember
from weft.model.receipt import Claim, Committee, SignedRun
from weft.model.region import Band, Extent, Layout, Replica
from weft.model.scheduling import Weights


class LedgerOpened(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The first event of every log."""

    cluster_id: ClusterId
    policy: LedgerPolicy


class TermOpened(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A writer began a term. This ends every earlier term, even if its writer does not know that yet.

    `address` is the writer's URL, which followers give to their callers; empty if the journal is not shared.
    `abandoned` is set when an operator chose this branch of a log: the digests of the first batches of the others.
    `at_ms` is the time from which the term's generations are derived; it is ahead of the clock if that was set back.
    It is left out of terms that earlier versions began, and so is `key`, the public key of the writer's machine.
    """

    term: Term
    writer: str
    address: str = ""
    abandoned: tuple[Digest, ...] | msgspec.UnsetType = msgspec.UNSET
    at_ms: int | msgspec.UnsetType = msgspec.UNSET
    key: str | msgspec.UnsetType = msgspec.UNSET


class ClusterFounded(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The cluster was created. Its first nodes follow as separate events."""

    name: str
    at_ms: int


class ClusterDestroyed(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The cluster was removed with everything in it."""

    name: str


class NodeRegistered(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A node joined."""

    node: NodeDescription
    at_ms: int


class NodeDescribed(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """An API replaced its group of fields of a node. A group that is None has not changed.

    `key` is a machine key that is new for this name. It is no event of its own, so earlier versions still read the log.
    """

    node_id: NodeId
    machine: Machine | None = None
    engines: EngineHost | None = None
    storage: StorageHost | None = None
    key: KnownKey | msgspec.UnsetType = msgspec.UNSET


class NodeAppeared(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A node sent its first heartbeat through the node API. More heartbeats are expected from then on."""

    node_id: NodeId


class NodeDrained(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A node gets no new work from now on."""

    node_id: NodeId


class NodeResumed(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A drained node may be given work again."""

    node_id: NodeId


class NodeRemoved(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A node was removed with its endpoint. What it held is lost."""

    node_id: NodeId


class NodeIncarnated(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A new incarnation of a node has started. What the earlier one held is lost."""

    node_id: NodeId
    incarnation: Incarnation


class NodeLost(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A node has been unresponsive for too long and is offline. It may still hold its extents."""

    node_id: NodeId


class NodeReturned(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """An offline node sent a heartbeat again, with the same incarnation."""

    node_id: NodeId


class LendingChanged(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A node changed how much memory it lends. Regions on it stay, even if they need more than that."""

    node_id: NodeId
    lend_bytes: int


class EndpointRegistered(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A node registered one half of its endpoint, which is now the preferred one."""

    node_id: NodeId
    half: EndpointHalf


class RegionPlanned(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False, omit_defaults=True):
    """A region was planned: it has a name and a layout, and its lenders are asked for the memory."""

    region_id: RegionId
    name: RegionName
    size_bytes: int
    reserved_bytes: int
    layout: Layout
    at_ms: int
    replicas_wanted: int = 1
    temporary: bool = False
    array: ArrayDescription | None = None
    created_by: str | None = None
    has_default_replicas: bool = False


class ReplicasChanged(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The region is to have this number of replicas. With `is_default`, it continues to follow the pool."""

    region_id: RegionId
    replicas_wanted: int
    is_default: bool


class RegionReady(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """Every extent is reserved on its lender."""

    region_id: RegionId


class RegionFailed(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A planned region has failed. Its name stays taken until it is deleted."""

    region_id: RegionId
    error: str


class ExtentsLost(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """Some extents of a region are lost for good."""

    region_id: RegionId
    indices: tuple[int, ...]
    error: str


class ExtentCopyPlanned(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A node is asked for the memory of another replica of an extent."""

    region_id: RegionId
    index: int
    replica: Replica


class ExtentCopyBegun(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """Every writer writes to the copy too, so its node may fetch the content."""

    region_id: RegionId
    index: int
    node_id: NodeId


class ExtentCopied(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The copy has the whole content and is a replica from now on."""

    region_id: RegionId
    index: int
    node_id: NodeId


class ExtentReplicaDropped(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A replica or a copy in the making is given up. Another replica has the content."""

    region_id: RegionId
    index: int
    node_id: NodeId
    reason: str


class ArrayCut(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False, omit_defaults=True):
    """An array's clients were fenced at this length. Up to `uncleared_rows`, its memory may have removed rows."""

    region_id: RegionId
    rows: int
    size_bytes: int
    uncleared_rows: int = 0


class ArrayGrown(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """An array has got the rows from `first_row` up to `rows`, after its cut `cut_count`."""

    region_id: RegionId
    first_row: int
    rows: int
    size_bytes: int
    cut_count: int


class ExtentsPlaced(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False, omit_defaults=True):
    """An array keeps its first bands, with some extents replaced, and gets new ones. Their lenders are asked.

    `small_bytes` are those of its first extent from now on.
    """

    region_id: RegionId
    kept_bands: int
    replaced: tuple[Extent, ...] = ()
    added: tuple[Band, ...] = ()
    small_bytes: int = 0


class ExtentsBacked(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The lenders have reserved an array's pending extents."""

    region_id: RegionId


class RowsLost(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """An array is being repaired. The rows in its lost extents stay lost until they are rewritten."""

    region_id: RegionId
    row_bytes: int


class RowsRewritten(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """Lost rows of an array have content again."""

    region_id: RegionId
    rows: RowRanges


class RegionSealed(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The region can no longer be written."""

    region_id: RegionId


class RegionUnsealed(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The region can be written again."""

    region_id: RegionId


class RegionPublished(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The region has this alias, and is not temporary any more. The region that had the alias is."""

    region_id: RegionId
    alias: RegionName


class AttributesChanged(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The array has lost the attributes in `removed`, and then got `values`: names with JSON texts."""

    region_id: RegionId
    values: AttributeTexts
    removed: tuple[str, ...]


class RegionDeletionBegun(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The region's lenders have been asked to release it."""

    region_id: RegionId


class RegionRemoved(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """Every live lender has released the region, and its name is free again."""

    region_id: RegionId


class AttachmentOpened(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A process may use the region, at this generation."""

    attachment_id: AttachmentId
    region_id: RegionId
    mode: Mode
    holder: str
    generation: Generation
    at_ms: int


class AttachmentClosed(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """A process may no longer use the region."""

    attachment_id: AttachmentId
    reason: Closing


class SchedulerConfigured(msgspec.Struct, frozen=True, kw_only=True, tag=True, gc=False):
    """The scheduler's weights were set."""

    weights: Weights


class ObjectRegistered(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An object was registered. No node has reported a copy yet."""

    object_hash: ObjectHash
    size_bytes: int
    replicas_wanted: int
    at_ms: int


class ObjectDeleted(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An object was deleted. Its holders still have to delete their copies."""

    object_hash: ObjectHash


class ReplicaAdded(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A node has a copy of an object."""

    object_hash: ObjectHash
    node_id: NodeId


class ReplicaRemoved(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A node's copy is gone: missing, corrupt, dropped because it was one too many, or reported missing by a client."""

    object_hash: ObjectHash
    node_id: NodeId
    reason: str


class CommitteeFormed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A committee signs receipts from now on, and the one before it no longer does."""

    committee: Committee
    at_ms: int


class ReceiptRequested(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A workload has the next receipt number. The committee has not signed it yet."""

    claim: Claim


class ReceiptsSigned(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The committee has signed the next receipts, all with one signature."""

    run: SignedRun


class ObjectNamed(msgspec.Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """A name refers to this object from now on, in place of the one that had it."""

    name: ObjectName
    object_hash: ObjectHash
    at_ms: int
    attributes: FileAttributes | None = None


class ObjectUnnamed(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A name was removed."""

    name: ObjectName


class CacheDefined(msgspec.Struct, frozen=True, kw_only=True, tag=True, omit_defaults=True):
    """A cache was created, or got another size, another id because it was cleared, or other `lenders`."""

    name: CacheName
    cache_id: CacheId
    size_bytes: int | None
    lenders: LenderList | None = None
    created_by: str | None = None


class CacheDeleted(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A cache was deleted."""

    name: CacheName


class QuotaSet(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A user got a quota. The user `*` stands for all who have no own one."""

    user: str
    size_bytes: int


class QuotaRemoved(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A user's quota, or the default, was removed."""

    user: str


class RangeJoined(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A pager joined a range."""

    key: RangeKey
    member: RangeMember


class RangeLeft(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A member left its range, was replaced by a later incarnation, or made room for another range."""

    range_id: RangeId
    serial: int


class MachineBanned(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """An operator removed a machine. Its node does not rejoin by itself, and neither do `keys` under another name.

    `shares_key` says that it has a further key, which stays in use, and `shares_host` that only its own host uses it.
    """

    node_id: NodeId
    keys: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    shares_key: bool | msgspec.UnsetType = msgspec.UNSET
    shares_host: bool | msgspec.UnsetType = msgspec.UNSET


class MachineReadmitted(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A removed machine may join again: under this name, and with these keys."""

    node_id: NodeId
    keys: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET


class RotationAdvanced(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A rotation of the secret began, entered its next phase, lost recipients, or was completed."""

    rotation: Rotation


Event = (
    LedgerOpened
    | TermOpened
    | ClusterFounded
    | ClusterDestroyed
    | NodeRegistered
    | NodeDescribed
    | NodeAppeared
    | NodeDrained
    | NodeResumed
    | NodeRemoved
    | NodeIncarnated
    | NodeLost
    | NodeReturned
    | LendingChanged
    | EndpointRegistered
    | RegionPlanned
    | RegionReady
    | RegionFailed
    | ExtentsLost
    | ExtentCopyPlanned
    | ExtentCopyBegun
    | ExtentCopied
    | ExtentReplicaDropped
    | ArrayCut
    | ArrayGrown
    | ExtentsPlaced
    | ExtentsBacked
    | RowsLost
    | RowsRewritten
    | RegionSealed
    | RegionUnsealed
    | ReplicasChanged
    | RegionPublished
    | AttributesChanged
    | RegionDeletionBegun
    | RegionRemoved
    | AttachmentOpened
    | AttachmentClosed
    | SchedulerConfigured
    | ObjectRegistered
    | ObjectDeleted
    | ReplicaAdded
    | ReplicaRemoved
    | CommitteeFormed
    | ReceiptRequested
    | ReceiptsSigned
    | ObjectNamed
    | ObjectUnnamed
    | CacheDefined
    | CacheDeleted
    | QuotaSet
    | QuotaRemoved
    | RangeJoined
    | RangeLeft
    | MachineBanned
    | MachineReadmitted
    | RotationAdvanced
)
