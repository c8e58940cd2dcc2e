"""Regions and their attachments. Commands refuse unknown fields, and reports ignore them."""

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import Annotated, Final, Literal

import msgspec
from msgspec import Meta

from weft.api.endpoints import EndpointInfo
from weft.api.fields import (
    Count,
    Name,
    NodeIdText,
    PositiveCount,
    RegionNameText,
    WaitMs,
    copy_fields,
    iso_time,
)
from weft.api.route import REGION_ERRORS, WRITE_ERRORS, Route
from weft.model import errors
from weft.model.array import PRINTABLE, ArrayDescription
from weft.model.attachment import Attachment
from weft.model.health import Condition
from weft.model.ids import AttachmentId, NodeId, format_incarnation
from weft.model.patterns import described
from weft.model.region import REGION_REPLICAS_MAX, Extent, ExtentHeat, Region, Replica
from weft.model.stripes import REGION_LENDERS_MAX, STRIPE_BYTES

EXTENT_READS_MAX: Final = 64
"""Extents whose reads a program reports: those it reads most. The others are not worth moving."""
JOB_COMMAND_LENGTH_MAX: Final = 200
"""Enough to recognize a command line. Every report repeats it."""
ATTACH_MS_MAX: Final = 5_000
"""How long opening an attachment waits for the lenders. A live lender always has a heartbeat waiting, so it learns of
the attachment at once."""

described(PRINTABLE, "printable ASCII text")


class RegionBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A region to plan.

    `lenders` is the largest number of machines to spread it over, and `replicas` on how many of them each part is.
    "default" is two, or one while the pool has one machine. A `temporary` region is deleted when its last attachment
    closes, and has one replica unless that is given. `borrower` is the host name of a machine that the
    region is to relieve: its own lenders take only what does not fit elsewhere. With `array`, it holds an array or a
    shared value.
    """

    name: RegionNameText
    size_bytes: PositiveCount
    lenders: Annotated[int, Meta(ge=1, le=REGION_LENDERS_MAX)] | None = None
    replicas: Annotated[int, Meta(ge=1, le=REGION_REPLICAS_MAX)] | Literal["default"] | None = None
    temporary: bool = False
    borrower: Name | None = None
    array: ArrayDescription | None = None


class ReplicasBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The least number of replicas that a region is to keep."""

    replicas: Annotated[int, Meta(ge=1, le=REGION_REPLICAS_MAX)]


class AttachmentBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to attach a region. `holder` is a readable name for the process."""

    mode: Literal["read", "exclusive", "private", "shared"]
    holder: Name
    takeover: bool = False


class EmptyBody(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An empty body: `{}`, or no body at all."""


class FaultCounts(msgspec.Struct, frozen=True):
    """The page faults of an attachment since it was opened, and the total time of the remote ones."""

    local_faults: Count = 0
    remote_faults: Count = 0
    remote_fault_us_sum: Count = 0


class ExtentReads(msgspec.Struct, frozen=True):
    """How often a program read an extent over the network since its last report, and how long a read took.

    `read_us` is 0 if that is unknown.
    """

    index: Count
    reads: Count
    read_us: Annotated[float, Meta(ge=0)] = 0.0


class CompressedUse(msgspec.Struct, frozen=True, kw_only=True):
    """Where a program's pages are, other than its uncompressed ones.

    `size_bytes` are in its own memory, compressed into `memory_bytes` of what is resident. `away_bytes` are remote.
    `faults` found their page compressed, and did not wait for a lender.
    """

    size_bytes: Count = 0
    memory_bytes: Count = 0
    away_bytes: Count = 0
    faults: Count = 0


class JobUse(msgspec.Struct, frozen=True, kw_only=True):
    """The memory of all processes of one `weft run`. The names of its regions begin with `name` and a slash.

    `local_bytes` count against `budget_bytes`, and include the memory that holds `compressed_bytes`. `stalled` is the
    fraction of the last seconds in which its most affected process waited for memory. `remote_bytes` include the pages
    on its local disk, which take `disk_bytes`.
    """

    name: RegionNameText
    command: Annotated[str, Meta(max_length=JOB_COMMAND_LENGTH_MAX)]
    budget_bytes: Count = 0
    local_bytes: Count = 0
    compressed_bytes: Count = 0
    remote_bytes: Count = 0
    disk_bytes: Count = 0
    fetches_per_page: Annotated[float, Meta(ge=0, le=1e12)] = 0.0
    stalled: Annotated[float, Meta(ge=0, le=1)] = 0.0


class FaultsBody(FaultCounts, frozen=True):
    """The fault counts as a request body.

    The body also says how much of the region is in the program's own memory, which generation of the layout it uses,
    and which extents it reads most.
    """

    budget_bytes: Count = 0
    resident_bytes: Count = 0
    evicted_pages: Count = 0
    layout_generation: Count = 0
    extents: Annotated[list[ExtentReads], Meta(max_length=EXTENT_READS_MAX)] = []
    compressed: CompressedUse | msgspec.UnsetType = msgspec.UNSET
    job: JobUse | msgspec.UnsetType = msgspec.UNSET


class FaultsTaken(msgspec.Struct, frozen=True, kw_only=True):
    """The report was stored. `layout_generation` is that of the region's current layout.

    A program of 0.5.0 reports `compressed` and `job` only after it has seen the last two fields.
    """

    ok: Literal[True] = True
    layout_generation: int = 0
    takes_compressed: Literal[True] = True
    takes_job: Literal[True] = True


class RefusalsBody(msgspec.Struct, frozen=True, kw_only=True):
    """Nodes that did not accept pages of an exclusive attachment."""

    node_ids: Annotated[list[NodeIdText], Meta(min_length=1, max_length=REGION_LENDERS_MAX)]


class WaitQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How long to wait while the region is only planned."""

    wait_ms: WaitMs = 0


class DeletionQuery(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Whether to close open attachments first, and how long to wait until the lenders have released the region.

    With `if_temporary`, a region that is not temporary stays.
    """

    force: bool = False
    if_temporary: bool = False
    wait_ms: WaitMs = 0


class ReplicaInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A copy of an extent, with the incarnation of the node that holds it."""

    node_id: str
    incarnation: str


class HeatInfo(msgspec.Struct, frozen=True, kw_only=True):
    """How often per second programs read an extent over the network, and how long a read takes; 0 if unknown."""

    reads_per_s: float
    read_us: float


class ExtentInfo(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One lender's part of a band. `copies` are replicas in the making; writers write to them too.

    `heat` is set while programs read it over the network. With `small_bytes`, only so much of its stripe is reserved.
    """

    index: int
    stripes: int
    replicas: list[ReplicaInfo]
    copies: list[ReplicaInfo] = []
    heat: HeatInfo | None = None
    small_bytes: int = 0

    @property
    def size_bytes(self) -> int:
        """The memory that each replica reserves."""
        return self.small_bytes or self.stripes * STRIPE_BYTES


class BandInfo(msgspec.Struct, frozen=True, kw_only=True):
    """A run of stripes, distributed over extents in turn."""

    first_stripe: int
    stripes: int
    extents: list[ExtentInfo]


class LayoutInfo(msgspec.Struct, frozen=True, kw_only=True):
    """Where each byte of a region is."""

    generation: int
    stripe_bytes: int
    bands: list[BandInfo]


class AttachmentInfo(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An open attachment, with its program's last report, and without its grant, which only its holder may have."""

    attachment_id: str
    mode: str
    holder: str
    generation: int
    reported: FaultsBody | None = None
    compressed: CompressedUse | None = None


class RegionInfo(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A region. `size_bytes` is the requested size, `reserved_bytes` the memory that lenders reserve.

    `silent` are lenders that are unresponsive. Their part of the region cannot be read until they do. `alias` is the
    name of a shared value, by which its region is found too. `created_by` is `USER@HOST`, as the client reported it.
    With `interrupted_flush`, it is damaged because it mixes old and new pages. An array is `resizable` from its
    first resize or repair on. `condition` is its health, and `reason` explains any but `healthy`. It is left out if it
    is `unknown`, as in the answers to some commands.
    """

    name: str
    region_id: str
    size_bytes: int
    reserved_bytes: int
    state: Literal["planned", "ready", "damaged", "deleting", "failed"]
    generation: int
    sealed: bool
    layout: LayoutInfo
    attachments: list[AttachmentInfo]
    lost_extents: list[int]
    error: str | None
    created_at: str
    replicas: int = 1
    temporary: bool = False
    silent: list[str] = []
    array: ArrayDescription | None = None
    alias: str | None = None
    created_by: str | None = None
    has_default_replicas: bool = False
    interrupted_flush: bool = False
    resizable: bool = False
    condition: Condition = "unknown"
    reason: str = ""

    @property
    def is_unreachable(self) -> bool:
        """Whether a part is only on lenders that do not answer."""
        return self.condition == "unreachable"

    @property
    def has_lost_bytes(self) -> bool:
        """Whether a lost extent had content. The others were spare memory of an array."""
        return any(
            (band.first_stripe + lane) * self.layout.stripe_bytes < self.size_bytes
            for band in (self.layout.bands if self.lost_extents else ())
            for lane, extent in enumerate(band.extents)
            if extent.index in self.lost_extents
        )


class RegionList(msgspec.Struct, frozen=True, kw_only=True):
    """All regions, and the lent and the free memory of all available nodes."""

    regions: list[RegionInfo]
    lent_bytes: int
    free_bytes: int


class RegionDeleting(msgspec.Struct, frozen=True, kw_only=True):
    """The region is being deleted. After a wait, `is_released` tells whether all its lenders have confirmed its end."""

    status: Literal["deleting"] = "deleting"
    name: str
    is_released: bool | msgspec.UnsetType = msgspec.UNSET


class AttachmentOpenedBody(msgspec.Struct, frozen=True, kw_only=True):
    """A new attachment, with everything needed to use it: the grant, the layout, and the lenders' endpoints."""

    attachment_id: str
    mode: str
    holder: str
    generation: int
    grant: bytes
    expires_at_ms: int
    region: RegionInfo
    endpoints: dict[str, EndpointInfo]


class GrantRenewed(msgspec.Struct, frozen=True, kw_only=True):
    """A grant that expires later and is otherwise the same."""

    grant: bytes
    expires_at_ms: int


class AttachmentDetached(msgspec.Struct, frozen=True, kw_only=True):
    """The attachment is closed."""

    status: Literal["detached"] = "detached"
    attachment_id: str


def region_info(
    region: Region,
    attachments: list[Attachment],
    reports: Mapping[AttachmentId, FaultsBody] = MappingProxyType({}),
    heat: Mapping[int, ExtentHeat] = MappingProxyType({}),
    silent: Sequence[NodeId] = (),
) -> RegionInfo:
    """Convert a region to its JSON body."""
    return copy_fields(
        region,
        RegionInfo,
        state=region.state.value,
        layout=_layout_info(region, heat),
        attachments=[attachment_info(attachment, reports.get(attachment.attachment_id)) for attachment in attachments],
        lost_extents=list(region.lost_extents),
        created_at=iso_time(region.created_at_ms),
        replicas=region.replicas_wanted,
        silent=list(silent),
        interrupted_flush=False,
        resizable=region.rows is not None,
        condition="unknown",
        reason="",
    )


def _layout_info(region: Region, heat: Mapping[int, ExtentHeat]) -> LayoutInfo:
    layout = region.layout
    bands = [
        BandInfo(
            first_stripe=band.first_stripe,
            stripes=band.stripes,
            extents=[_extent_info(region, extent, heat.get(extent.index)) for extent in band.extents],
        )
        for band in layout.bands
    ]
    return LayoutInfo(generation=layout.generation, stripe_bytes=STRIPE_BYTES, bands=bands)


def _extent_info(region: Region, extent: Extent, heat: ExtentHeat | None) -> ExtentInfo:
    copies = [copy.replica for copy in region.copies if copy.index == extent.index]
    return ExtentInfo(
        index=extent.index,
        stripes=extent.stripes,
        small_bytes=extent.small_bytes,
        replicas=[_replica_info(replica) for replica in extent.replicas],
        copies=[_replica_info(replica) for replica in copies],
        heat=None if heat is None else HeatInfo(reads_per_s=round(heat.reads_per_s, 1), read_us=round(heat.read_us, 1)),
    )


def _replica_info(replica: Replica) -> ReplicaInfo:
    return ReplicaInfo(node_id=replica.node_id, incarnation=format_incarnation(replica.incarnation))


def attachment_info(attachment: Attachment, reported: FaultsBody | None) -> AttachmentInfo:
    """Convert an attachment to its JSON body."""
    return AttachmentInfo(
        attachment_id=attachment.attachment_id,
        mode=attachment.mode.value,
        holder=attachment.holder,
        generation=attachment.generation,
        # `compressed` has a field of its own, and the overview shows the job.
        reported=reported and msgspec.structs.replace(reported, compressed=msgspec.UNSET, job=msgspec.UNSET),
        compressed=(reported and reported.compressed) or None,
    )


REGIONS: Final[tuple[Route, ...]] = (
    Route(
        operation="plan_region",
        method="POST",
        path="/regions",
        summary="Plan a region over the lent memory.",
        status=201,
        body=RegionBody,
        reply=RegionInfo,
        errors=(
            errors.ClusterNotFound,
            errors.RegionExists,
            errors.CapacityExceeded,
            errors.QuotaExceeded,
            *WRITE_ERRORS,
        ),
    ),
    Route(
        operation="list_regions",
        method="GET",
        path="/regions",
        summary="All regions, and how much memory is lent and free.",
        reply=RegionList,
        errors=(errors.ClusterNotFound,),
    ),
    Route(
        operation="show_region",
        method="GET",
        path="/regions/{name}",
        summary="A region. With wait_ms, waits while it is only planned.",
        query=WaitQuery,
        reply=RegionInfo,
        errors=REGION_ERRORS,
    ),
    Route(
        operation="delete_region",
        method="DELETE",
        path="/regions/{name}",
        summary="Delete a region. It is removed once every live lender has released it.",
        query=DeletionQuery,
        reply=RegionDeleting,
        errors=(*REGION_ERRORS, errors.RegionInUse, *WRITE_ERRORS),
    ),
    Route(
        operation="seal_region",
        method="POST",
        path="/regions/{name}/seal",
        summary="Make a region read-only, so that any number of programs can read it.",
        body=EmptyBody,
        reply=RegionInfo,
        errors=(*REGION_ERRORS, errors.RegionNotReady, errors.RegionInUse, errors.LenderSilent, *WRITE_ERRORS),
    ),
    Route(
        operation="unseal_region",
        method="POST",
        path="/regions/{name}/unseal",
        summary="Make a sealed region writable again. It must have no attachments.",
        body=EmptyBody,
        reply=RegionInfo,
        errors=(*REGION_ERRORS, errors.RegionNotReady, errors.RegionInUse, *WRITE_ERRORS),
    ),
    Route(
        operation="add_replicas",
        method="POST",
        path="/regions/{name}/replicas",
        summary="Raise a region's number of replicas. The copies are made in the background.",
        body=ReplicasBody,
        reply=RegionInfo,
        errors=(*REGION_ERRORS, errors.RegionNotReady, errors.CapacityExceeded, errors.QuotaExceeded, *WRITE_ERRORS),
    ),
    Route(
        operation="open_attachment",
        method="POST",
        path="/regions/{name}/attachments",
        summary="Attach a region. Returns a grant once every lender knows the new generation.",
        status=201,
        body=AttachmentBody,
        reply=AttachmentOpenedBody,
        errors=(
            *REGION_ERRORS,
            errors.RegionNotReady,
            errors.RegionSealed,
            errors.RegionNotSealed,
            errors.AttachmentConflict,
            errors.NotYet,
            errors.LenderSilent,
            *WRITE_ERRORS,
        ),
    ),
    Route(
        operation="renew_attachment",
        method="POST",
        path="/regions/{name}/attachments/{attachment_id}/renew",
        summary="Renew an attachment's lease.",
        body=EmptyBody,
        reply=GrantRenewed,
        errors=(*REGION_ERRORS, errors.AttachmentNotFound, errors.NotTheWriter),
    ),
    Route(
        operation="tell_faults",
        method="POST",
        path="/regions/{name}/attachments/{attachment_id}/faults",
        summary="Report the page faults of an attachment.",
        body=FaultsBody,
        reply=FaultsTaken,
        errors=(*REGION_ERRORS, errors.AttachmentNotFound, errors.NotTheWriter),
    ),
    Route(
        operation="tell_refusals",
        method="POST",
        path="/regions/{name}/attachments/{attachment_id}/refusals",
        summary="Report lenders that do not accept an attachment's pages; returns the region without their replicas.",
        body=RefusalsBody,
        reply=RegionInfo,
        errors=(*REGION_ERRORS, errors.AttachmentNotFound, *WRITE_ERRORS),
    ),
    Route(
        operation="close_attachment",
        method="DELETE",
        path="/regions/{name}/attachments/{attachment_id}",
        summary="Close an attachment, and report its total page faults.",
        query=FaultCounts,
        reply=AttachmentDetached,
        errors=(*REGION_ERRORS, errors.AttachmentNotFound, *WRITE_ERRORS),
    ),
)
