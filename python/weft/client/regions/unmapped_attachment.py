"""An attachment that copies bytes from and to a region's lenders without mapping it, so it handles no page faults.

Leases, replicas, failover and the rollback of unflushed writes work as for a mapped attachment.
"""

import logging
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from msgspec import structs

from weft.api.client.coordinator_api import endpoint_records
from weft.api.regions import AttachmentOpenedBody
from weft.client.connection.endpoint import transport_settings
from weft.client.connection.local_nodes import prefer_loopback
from weft.client.connection.session import Session
from weft.client.regions.coordinator_lease import CoordinatorLease
from weft.client.regions.holder_lock import HolderLock
from weft.client.regions.lease_renewal import start_renewal, with_failover
from weft.client.regions.leased_memory import Bands, Extents
from weft.client.regions.region import refuse_damaged
from weft.client.regions.region_layout import bands_of, copies_of, replicas_of
from weft.client.regions.region_transports import Lender
from weft.client.regions.undetached_attachments import RELEASE_TIMEOUT_S, release_lease
from weft.dataplane import RegionPages
from weft.dataplane.rdma import RdmaRecord
from weft.dataplane.region_errors import name_region, naming_region
from weft.model.constants import PAGE_BYTES
from weft.model.errors import WeftError

_log: Final = logging.getLogger(__name__)


class UnmappedAttachment:
    """Reads and writes a region at offsets that are multiples of the page size. It is also a `FollowedMemory`."""

    def __init__(self, region: str, pages: RegionPages, lease: CoordinatorLease) -> None:
        self.region = region
        self.closed = False
        self._pages, self._lease = pages, lease

    @naming_region
    def read(self, offset: int, size_bytes: int) -> memoryview:
        """Read a range from any replica."""
        data = memoryview(bytearray(size_bytes + -size_bytes % PAGE_BYTES))
        with_failover(self, self._lease, lambda: self._pages.read(offset, data))
        return data[:size_bytes]

    @naming_region
    def write(self, offset: int, data: bytes | memoryview) -> None:
        """Write to every replica. The rest of a partial last page becomes zeros."""
        if padding := -len(data) % PAGE_BYTES:
            data = bytes(data) + bytes(padding)
        with_failover(self, self._lease, lambda: self._pages.write(offset, data))

    @naming_region
    def flush(self) -> None:
        """Make the writes outlive the attachment."""
        with_failover(self, self._lease, self._pages.commit)

    @property
    def is_settled(self) -> bool:
        """Whether nothing uses an earlier layout any more."""
        return self._pages.is_settled()

    def renew_grant(self, grant: bytes) -> None:
        """Use a new grant."""
        self._pages.renew_grant(grant)

    def set_peer(self, node_id: str, host: str, port: int, rdma: RdmaRecord | None = None) -> None:
        """Use a lender's new address."""
        self._pages.set_peer(_peer((node_id, host, port, rdma)))

    def set_layout(self, bands: Bands, replicas: Extents, copies: Extents, lenders: Sequence[Lender]) -> None:
        """Use another layout of the region from now on."""
        self._pages.set_layout((bands, replicas, copies), list(map(_peer, lenders)))

    def reads(self) -> list[tuple[int, int, int]]:
        """No reads are reported, because a single pass is no reason to migrate extents."""
        return []

    def take_failing(self) -> bool:
        """Whether all known lenders of a page have failed since the last call."""
        return self._pages.take_failing()

    def take_refusing(self) -> list[str]:
        """The lenders that refused pages since the last call."""
        return self._pages.take_refusing()


@contextmanager
def attach_unmapped(session: Session, name: str, *, writes: bool = False) -> Iterator[UnmappedAttachment]:
    """Attach a sealed region for reading or, with `writes`, an unsealed one exclusively.

    The writes are flushed at the end of the block, and discarded after an exception. Raises as `Region.attach` does.
    """
    _, only = transport_settings()
    mode = "exclusive" if writes else "read"
    opened = session.ask(session.coordinator.attach(name, mode, session.holder, takeover=False))
    lease, lock = CoordinatorLease(session, opened, only), HolderLock(opened.attachment_id)
    timeout_s: float | None = RELEASE_TIMEOUT_S
    try:
        lenders = lease.transports.lenders(prefer_loopback(endpoint_records(opened.endpoints)))
        attachment = UnmappedAttachment(name, _connect(session, opened, lenders, near=only in (None, "ipc")), lease)
        renewal = start_renewal(attachment, lease, lenders)
        try:
            yield attachment
            if writes:
                attachment.flush()
            timeout_s = None  # Sealing needs the release, so wait as long as for any other request.
        finally:
            attachment.closed = True
            renewal.stop()
    finally:
        try:
            release_lease(lease, lock, timeout_s)
        except WeftError as error:
            _log.warning("the lease of region %r could not be released and will expire: %s", name, error)


def _connect(session: Session, opened: AttachmentOpenedBody, lenders: Sequence[Lender], *, near: bool) -> RegionPages:
    region = opened.region
    refuse_damaged(region)
    cluster_id = session.ask(session.coordinator.cluster_id())
    try:
        return RegionPages(
            layout=(bands_of(region.layout), replicas_of(region.layout), copies_of(region.layout)),
            peers=list(map(_peer, lenders)),
            near=near,
            greet=not region.lost_extents,
            grant=opened.grant,
            cluster_id=cluster_id,
            secret=session.secret,
            name=session.holder,
            incarnation=secrets.randbits(63) + 1,
        )
    except WeftError as error:
        name_region(error, region.name)
        raise


def _peer(lender: Lender) -> tuple[str, str, int, tuple[Any, ...] | None]:
    name, host, port, rdma = lender
    return name, host, port, None if rdma is None else structs.astuple(rdma)
