"""An attachment's lease, kept by the coordinator."""

import contextlib
from collections.abc import Callable

from weft.api.client.coordinator_api import ATTACH_TIMEOUT_S, endpoint_records
from weft.api.regions import AttachmentOpenedBody, FaultCounts, FaultsBody
from weft.client.connection.local_nodes import prefer_loopback
from weft.client.connection.session import Session
from weft.client.regions.leased_memory import FollowedMemory
from weft.client.regions.region_layout import LayoutFollower, lenders_of
from weft.client.regions.region_transports import Lender, LenderTransports
from weft.model.errors import AttachmentNotFound, RegionNotFound, WeftError


class CoordinatorLease:
    """The right to use a region, renewed and released over HTTP."""

    def __init__(self, session: Session, opened: AttachmentOpenedBody, only: str | None) -> None:
        self._session = session
        self._name = opened.region.name
        self._attachment_id = opened.attachment_id
        self.faults: Callable[[], FaultsBody] = FaultsBody
        """What the attachment reports; set once the memory is mapped."""
        self.lenders = set(lenders_of(opened.region.layout))
        self._addresses = {
            name: (one.host, one.port)
            for name, one in prefer_loopback(endpoint_records(opened.endpoints)).items()
            if name in self.lenders
        }
        self._address_generation = 0
        self._registered: frozenset[str] | None = None
        self.transports = LenderTransports(self._name, session.holder, only=only)
        self._layout = LayoutFollower(session, self._attachment_id, opened.region, self.transports)

    def renew(self) -> bytes:
        """Return a new grant."""
        return self._session.ask(self._session.coordinator.renew(self._name, self._attachment_id)).grant

    def peers(self) -> list[Lender]:
        """The current addresses of the nodes, with their RDMA records where RDMA is used."""
        records = self._session.endpoint_records()
        self._registered = frozenset(records)
        self.transports.log_changes(records, self.lenders)
        addresses = {name: (one.host, one.port) for name, one in records.items() if name in self.lenders}
        if addresses != self._addresses:
            self._addresses, self._address_generation = addresses, self._address_generation + 1
        return self.transports.lenders(records)

    def address_generation(self) -> int:
        """A number that grows whenever `peers` finds that a lender has another address."""
        return self._address_generation

    def release(self, timeout_s: float | None = None) -> None:
        """Release the lease, with the last counts of faults."""
        # If the lease is gone already, it was taken over or the region was deleted, and nothing is left to release.
        with contextlib.suppress(AttachmentNotFound, RegionNotFound):
            last = self.faults()
            counts = FaultCounts(last.local_faults, last.remote_faults, last.remote_fault_us_sum)
            flow = self._session.coordinator.detach(self._name, self._attachment_id, timeout_s, counts)
            self._session.ask(flow)

    def follow_layout(self, memory: FollowedMemory) -> bool:
        """Take the region's newest layout, and report the one in use. Returns whether to do so again soon."""
        moving = self._layout.drop_refusing_lenders(memory)
        moving = self._layout.report(memory, self.faults()) or moving
        if self._session.outage_timeout_s and self._registered is not None:
            self._layout.forget_removed_lenders(memory, self._registered)
        return moving

    def drop_refusing_lenders(self, memory: FollowedMemory) -> bool:
        """Stop using lenders that refused pages, if others have their extents; returns whether there were any."""
        return self._layout.drop_refusing_lenders(memory)

    def layout_generation(self) -> int:
        """The generation of the layout that the memory uses now."""
        return self._layout.generation

    def lenders_waited_for(self) -> tuple[frozenset[str], frozenset[str]]:
        """The region's lenders, and those of them that took no pages when that was last asked."""
        return self._layout.lenders, self._layout.refusing

    @property
    def coordinator_url(self) -> str:
        """The URL of the coordinator that keeps the lease."""
        return self._session.url


def release_quietly(lease: CoordinatorLease) -> None:
    """Release a lease after a failed attach, without hiding that failure."""
    with contextlib.suppress(WeftError):
        lease.release(ATTACH_TIMEOUT_S)
