"""Keeps an attachment's view of where its region is up to date, while the coordinator moves extents.

The attachment reports which layout it uses. The coordinator removes a replica only after that report. If a lender does
not take pages and others have its extents, the region goes on without it.
"""

import heapq
import threading
from collections.abc import Sequence

import msgspec

from weft.api.regions import (
    EXTENT_READS_MAX,
    ExtentInfo,
    ExtentReads,
    FaultsBody,
    LayoutInfo,
    RegionInfo,
    ReplicaInfo,
)
from weft.client.connection.session import Session
from weft.client.regions.leased_memory import Bands, Extents, FollowedMemory
from weft.client.regions.region_transports import LenderTransports
from weft.runtime import forked_children


def bands_of(layout: LayoutInfo) -> Bands:
    """The layout in the native core's format: for each extent its index, first lender and incarnation."""
    return [
        (band.first_stripe, band.stripes, [_lender(extent, extent.replicas[0]) for extent in band.extents])
        for band in layout.bands
    ]


def replicas_of(layout: LayoutInfo) -> Extents:
    """The further lenders of extents."""
    return [_lender(extent, other) for extent in _extents(layout) for other in extent.replicas[1:]]


def copies_of(layout: LayoutInfo) -> Extents:
    """The lenders that are making copies of extents."""
    return [_lender(extent, copy) for extent in _extents(layout) for copy in extent.copies]


def lenders_of(layout: LayoutInfo) -> dict[str, int]:
    """Every lender of a region, and the incarnation of each that holds its extents."""
    return {
        replica.node_id: int(replica.incarnation, 16)
        for extent in _extents(layout)
        for replica in (*extent.replicas, *extent.copies)
    }


def first_settled_generation(layout: LayoutInfo) -> int:
    """What a new attachment reports. A layout with copies counts only once they all take its writes."""
    return layout.generation - 1 if copies_of(layout) else layout.generation


class LayoutFollower:
    """The layout that one attachment uses. The program's threads and the one that renews its lease share it."""

    def __init__(self, session: Session, attachment_id: str, region: RegionInfo, transports: LenderTransports) -> None:
        self._session = session
        self._name = region.name
        self._attachment_id = attachment_id
        self._replicas = region.replicas
        self._layout = region.layout
        self._transports = transports
        self._settled_generation = first_settled_generation(region.layout)
        self._removed: set[str] = set()
        self._reported: Sequence[tuple[int, int, int]] = []
        """Which fields the coordinator accepts."""
        self._lock = threading.Lock()
        self.refusing: frozenset[str] = frozenset()
        """The lenders that refused pages, or did not answer, when that was last asked."""
        forked_children.remember(self)

    def inherit(self) -> None:
        """Replace the lock in a forked child: a thread that exists only in the parent may hold it."""
        self._lock = threading.Lock()

    def report(self, memory: FollowedMemory, faults: FaultsBody) -> bool:
        """Report the layout in use and the fault counts, and take a newer layout. Returns whether to report soon."""
        with self._lock:
            return self._report(memory, faults)

    @property
    def generation(self) -> int:
        """The generation of the layout that the memory uses now."""
        with self._lock:
            return self._layout.generation

    @property
    def lenders(self) -> frozenset[str]:
        """The lenders of the layout that the memory uses now."""
        with self._lock:
            return frozenset(lenders_of(self._layout))

    def drop_refusing_lenders(self, memory: FollowedMemory) -> bool:
        """Stop using lenders that refused pages, if others have their extents; returns whether there were any."""
        with self._lock:
            return self._drop_refusing_lenders(memory)

    def forget_removed_lenders(self, memory: FollowedMemory, registered: frozenset[str]) -> None:
        """Drop the addresses of lenders that have left the cluster. Their memory is lost, so no fault may wait."""
        with self._lock:
            if not (removed := lenders_of(self._layout).keys() - registered) <= self._removed:
                self._use(memory, self._layout)
            self._removed = removed

    def _report(self, memory: FollowedMemory, faults: FaultsBody) -> bool:
        if memory.is_settled:
            self._settled_generation = self._layout.generation
        extents = self._most_read(memory.reads())
        body = msgspec.structs.replace(faults, layout_generation=self._settled_generation, extents=extents)
        answer = self._session.ask(self._session.coordinator.tell_faults(self._name, self._attachment_id, body))
        if answer.layout_generation > self._layout.generation:
            self._use(memory, self._session.ask(self._session.coordinator.region(self._name)).layout)
            return True
        return self._settled_generation < self._layout.generation or self._is_moving()

    def _is_moving(self) -> bool:
        return is_moving(self._layout, self._replicas)

    def _drop_refusing_lenders(self, memory: FollowedMemory) -> bool:
        refusing = memory.take_refusing()
        self.refusing = frozenset(refusing)
        if not refusing:
            return False
        layout = self._session.ask(self._session.coordinator.region(self._name)).layout
        # A node that has given up an extent refuses its pages until this program uses a layout without it. That says
        # nothing about the node's other extents.
        gave_up = {node_id for node_id, _, _ in _holdings(self._layout) - _holdings(layout)}
        refusing = [node_id for node_id in refusing if node_id not in gave_up]
        if refusing:
            flow = self._session.coordinator.tell_refusals(self._name, self._attachment_id, refusing)
            layout = self._session.ask(flow).layout
        if layout.generation <= self._layout.generation:
            return False
        self._use(memory, layout)
        return True

    def _most_read(self, counts: Sequence[tuple[int, int, int]]) -> list[ExtentReads]:
        """The extents that were read most since the last call, with the mean time of those reads.

        The coordinator moves those nearer.
        `counts` has for each extent how often it was read, how many of these reads were timed, and their microseconds.
        """
        before, self._reported = self._reported, counts
        grown = []
        for index, (reads, timed, timed_us) in enumerate(counts):
            earlier = before[index] if index < len(before) else (0, 0, 0)
            if reads > earlier[0]:
                timed_now = timed - earlier[1]
                read_us = (timed_us - earlier[2]) / timed_now if timed_now else 0.0
                grown.append(ExtentReads(index, reads - earlier[0], round(read_us, 1)))
        return heapq.nlargest(EXTENT_READS_MAX, grown, key=lambda report: report.reads)

    def _use(self, memory: FollowedMemory, layout: LayoutInfo) -> None:
        lenders = self._transports.lenders(self._session.endpoint_records())
        memory.set_layout(bands_of(layout), replicas_of(layout), copies_of(layout), lenders)
        self._layout = layout
        # What lenders refused in the earlier layout says nothing about this one.
        memory.take_refusing()


def is_moving(layout: LayoutInfo, replicas: int) -> bool:
    """Whether extents are being copied, or have a replica that will be given up once the copy is in use."""
    surplus = any(len(extent.replicas) > replicas for extent in _extents(layout))
    return surplus or bool(copies_of(layout))


def _extents(layout: LayoutInfo) -> list[ExtentInfo]:
    return [extent for band in layout.bands for extent in band.extents]


def _holdings(layout: LayoutInfo) -> set[tuple[str, str, int]]:
    """Each node that holds or copies an extent, with its incarnation and the extent's index."""
    return {
        (replica.node_id, replica.incarnation, extent.index)
        for extent in _extents(layout)
        for replica in (*extent.replicas, *extent.copies)
    }


def _lender(extent: ExtentInfo, replica: ReplicaInfo) -> tuple[int, str, int]:
    return extent.index, replica.node_id, int(replica.incarnation, 16)
