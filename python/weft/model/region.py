"""A region: a named range of bytes in the cluster's memory, and the layout that says where each byte is.

A layout is a list of bands, and each band stripes its part of the region over its extents. The location of a page is
computed by division, so the control plane needs no table of pages:

    band 0: stripes 0..5 over a and b        a holds 0 2 4, b holds 1 3 5
    band 1: stripes 6..7 over a alone        a holds 6 7 in an extent of their own

Stripe s of a band that begins at f is in extent (s - f) mod n, at ((s - f) div n) x 2 MiB. Bands exist because lenders
have unequal space. The first band goes over all of them up to the smallest space, the next over those with space left,
and so on, so that all lent memory can be used.
"""

from bisect import bisect_right
from collections.abc import Collection
from enum import StrEnum
from typing import Final, Literal

import msgspec

from weft.model.array import ArrayDescription
from weft.model.array_attributes import AttributeTexts
from weft.model.array_rows import RowHistory
from weft.model.ids import AttachmentId, Generation, Incarnation, NodeId, RegionId, RegionName
from weft.model.stripes import STRIPE_BYTES

REGION_REPLICAS_MAX: Final = 8
"""Replicas of a region. Every write goes to each of them, so more would cost more than they protect."""
DEFAULT_REPLICAS: Final = 2
"""Named data survives the loss of any one machine."""
Replicas = int | Literal["default"]
"""The replicas of a new region. The default is two, on different machines, or one while the pool has one machine."""
GUEST_PREFIX: Final = "guest/"
"""Regions whose names begin so have the memory of virtual machines."""
SALVAGE_TORN: Final = "Delete it, or attach it with salvage=True: flush() then declares its content to be right"
"""The remedy for an interrupted flush."""
RESERVE_MS_BASE: Final = 60_000
"""The time for lenders to receive a plan and begin."""
RESERVE_BYTES_PER_S_MIN: Final = 500_000_000
"""The rate at which the slowest machine still allocates memory."""


def reserve_ms_max(size_bytes: int) -> int:
    """How long lenders may take to back a region of this size before it fails."""
    return RESERVE_MS_BASE + size_bytes * 1_000 // RESERVE_BYTES_PER_S_MIN


class RegionState(StrEnum):
    """planned → ready → (damaged) → deleting; a planned region that lenders could not back is failed."""

    PLANNED = "planned"
    READY = "ready"
    DAMAGED = "damaged"
    FAILED = "failed"
    DELETING = "deleting"


class Replica(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One copy of an extent, held by one incarnation of a node. A restart of the node loses it."""

    node_id: NodeId
    incarnation: Incarnation


class ExtentCopy(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A replica in the making. Writers write to it as to the others; readers do not use it yet.

    A node first reserves the memory. Once every writer knows of the copy, `is_filling` is set, and the node fetches the
    content from another replica.
    """

    index: int
    replica: Replica
    is_filling: bool = False


class Extent(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """One lender's part of a band, and the nodes that hold it. `index` is unique over the whole region.

    With `small_bytes`, only so much of its one stripe is reserved. `placed` is set if it came after the region's plan,
    and tells it from earlier extents of its index.
    """

    index: int
    stripes: int
    replicas: tuple[Replica, ...]
    small_bytes: int = 0
    placed: Generation = Generation(0)

    @property
    def primary(self) -> Replica:
        """The replica that readers ask first."""
        return self.replicas[0]

    @property
    def size_bytes(self) -> int:
        """The memory that a holder of this extent reserves."""
        return self.small_bytes or self.stripes * STRIPE_BYTES


class ExtentHeat(msgspec.Struct, frozen=True, gc=False):
    """How often programs read an extent over the network, and how long a read takes; 0 if that is unknown."""

    reads_per_s: float = 0.0
    read_us: float = 0.0


class Band(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A run of stripes spread over extents in turn."""

    first_stripe: int
    stripes: int
    extents: tuple[Extent, ...]


class Layout(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """Where each byte of a region is."""

    generation: Generation
    bands: tuple[Band, ...]

    @property
    def small_bytes(self) -> int:
        """Those of the first extent, which is the only one that can be small."""
        return self.bands[0].extents[0].small_bytes

    @property
    def size_bytes(self) -> int:
        """The memory of one replica."""
        return self.small_bytes or (self.bands[-1].first_stripe + self.bands[-1].stripes) * STRIPE_BYTES

    def extents(self) -> list[Extent]:
        """Every extent, in order of index."""
        return [extent for band in self.bands for extent in band.extents]

    def lenders(self) -> list[Replica]:
        """Every (node, incarnation) that holds a part, once, in order of first appearance."""
        return list(dict.fromkeys(replica for extent in self.extents() for replica in extent.replicas))

    def extents_of(self, node_id: NodeId) -> list[Extent]:
        """The extents a node holds a replica of."""
        return [extent for extent in self.extents() if any(replica.node_id == node_id for replica in extent.replicas)]


class Region(msgspec.Struct, frozen=True, kw_only=True, gc=False, omit_defaults=True):
    """A region in the state.

    `generation` is that of the newest attachment ever opened, 0 before the first. `floor` is the lowest generation that
    lenders accept: that of the oldest open attachment, or `generation` + 1 if none is open. A `temporary` region is
    deleted when its last attachment ends. An `array` has other rules for its floor: see
    `ledger.core.array_generations`. `alias` is the name under which a shared value is published. With
    `has_default_replicas`, `replicas_wanted` follows the number of machines: see `ledger.core.replica_count`.
    `pending_extents` of an array wait for their lenders, and `rows` is set once it was resized or repaired.
    """

    region_id: RegionId
    name: RegionName
    size_bytes: int
    reserved_bytes: int
    state: RegionState
    generation: Generation
    floor: Generation
    sealed: bool
    layout: Layout
    attachment_ids: tuple[AttachmentId, ...]
    lost_extents: tuple[int, ...]
    error: str | None
    created_at_ms: int
    # Left out of the bytes of a region that does not have them, so that earlier state digests stay as they are.
    replicas_wanted: int = 1
    copies: tuple[ExtentCopy, ...] = ()
    temporary: bool = False
    array: ArrayDescription | None = None
    alias: RegionName | None = None
    attributes: AttributeTexts = ()
    created_by: str | None = None
    has_default_replicas: bool = False
    pending_extents: tuple[int, ...] = ()
    rows: RowHistory | None = None

    def first_byte_in(self, indices: Collection[int]) -> int:
        """The lowest offset in these extents; without any, the end of the reserved memory."""
        for band in self.layout.bands if indices else ():
            for lane, extent in enumerate(band.extents):
                if extent.index in indices:
                    return (band.first_stripe + lane) * STRIPE_BYTES
        return self.reserved_bytes

    def holders(self) -> list[Replica]:
        """Every (node, incarnation) that holds a part or is making a copy of one, once."""
        return list(dict.fromkeys([*self.layout.lenders(), *(copy.replica for copy in self.copies)]))

    def held_by(self, node_id: NodeId) -> list[Extent]:
        """The extents a node holds or is making a copy of."""
        copied = {copy.index for copy in self.copies if copy.replica.node_id == node_id}
        return [
            extent
            for extent in self.layout.extents()
            if extent.index in copied or any(replica.node_id == node_id for replica in extent.replicas)
        ]


def locate(layout: Layout, offset: int) -> tuple[Extent, int]:
    """The extent of a byte in the region, and the byte's offset in that extent.

    Raises `IndexError` for an offset outside the region, which is a bug in the caller.
    """
    stripe, rest = divmod(offset, STRIPE_BYTES)
    which = bisect_right(layout.bands, stripe, key=_first_stripe) - 1
    if which < 0 or stripe >= layout.bands[which].first_stripe + layout.bands[which].stripes:
        raise IndexError(f"offset {offset} is outside the region")
    band = layout.bands[which]
    turn, lane = divmod(stripe - band.first_stripe, len(band.extents))
    return band.extents[lane], turn * STRIPE_BYTES + rest


def _first_stripe(band: Band) -> int:
    return band.first_stripe
