"""A region as programs use it: its name and last known state, and methods to attach, seal and delete it."""

import contextlib
import itertools
import logging
import secrets
import socket
import weakref
from collections.abc import Callable
from typing import Final, Literal, Self, get_args

from msgspec import Struct

from weft.api.client.coordinator_api import endpoint_records
from weft.api.client.flow import Flow
from weft.api.regions import CompressedUse, FaultsBody, LayoutInfo, RegionInfo
from weft.client.connection.endpoint import transport_settings
from weft.client.connection.local_nodes import prefer_loopback
from weft.client.connection.session import Session
from weft.client.fixed_attributes import FixedAttributes
from weft.client.regions import notebook_cells
from weft.client.regions.array_sealing import complete_seal
from weft.client.regions.attachment import Attachment, kept_by_arrays
from weft.client.regions.coordinator_lease import CoordinatorLease, release_quietly
from weft.client.regions.deletion import fence_deleted
from weft.client.regions.holder_lock import forget, is_abandoned
from weft.client.regions.inherited_leases import is_left_to_descendants
from weft.client.regions.private_page_storage import serve_temporary_regions
from weft.client.regions.region_layout import bands_of, copies_of, lenders_of, replicas_of
from weft.client.regions.temporary_regions import end_abandoned_regions
from weft.dataplane import RegionMemory
from weft.dataplane.region_errors import name_region
from weft.model.attachment import LOCAL_BYTES_MIN
from weft.model.durations import milliseconds_of, seconds_of
from weft.model.errors import (
    AttachmentConflict,
    AttachmentNotFound,
    BadArgument,
    RegionInUse,
    RegionNotReady,
)
from weft.model.region import SALVAGE_TORN
from weft.model.sizes import format_size, parse_size

Mode = Literal["read", "exclusive", "private"]

_log: Final = logging.getLogger(__name__)


class _Mapping(Struct, frozen=True, kw_only=True):
    """How a region is mapped. `Region.attach` explains each field."""

    local_bytes: int | None
    touch_order: bytes | None
    inline_faults: bool
    fault_timeout_ms: int | None
    congestion: str | None


class Region(FixedAttributes):
    """A named range of bytes stored in the lenders' memory, returned by `Cluster.region`.

    Properties are cached; `refresh` reloads them.
    """

    def __init__(self, session: Session, info: RegionInfo) -> None:
        self._session = session
        self._info = info

    @property
    def name(self) -> str:
        """The region's name."""
        return self._info.name

    @property
    def size_bytes(self) -> int:
        """Size in bytes."""
        return self._info.size_bytes

    @property
    def state(self) -> str:
        """`planned`, `ready`, `unreachable`, `damaged`, `deleting` or `failed`, as of the last refresh.

        An `unreachable` region has a part only on lenders that do not respond, and is `ready` again when they do.
        """
        return "unreachable" if self._info.state == "ready" and self._info.is_unreachable else self._info.state

    @property
    def sealed(self) -> bool:
        """Whether the region is sealed, as of the last refresh. A sealed region cannot be written."""
        return self._info.sealed

    @property
    def layout(self) -> LayoutInfo:
        """The mapping of extents to lenders."""
        return self._info.layout

    @property
    def info(self) -> RegionInfo:
        """The region's metadata, as last fetched from the coordinator."""
        return self._info

    def refresh(self) -> Self:
        """Reload the region's metadata and return `self`.

        Raises:
            RegionNotFound: The region was deleted.

        >>> region = cluster.region("scratch", size="2MiB")
        >>> other = cluster.region("scratch").seal()
        >>> region.sealed, region.refresh().sealed
        (False, True)
        """
        self._info = self._session.ask(self._session.coordinator.region(self.name))
        return self

    def wait_ready(self, *, timeout: float | None = None) -> Self:
        """Wait until the lenders have reserved the region's memory. The default `timeout` grows with the region's size.

        Raises RegionNotReady with the reason when they could not, and TimedOut.
        """
        timeout_s = seconds_of(timeout, None, "timeout")
        self._info = self._session.ask(self._session.coordinator.ready_region(self.name, timeout_s))
        return self

    def attach(
        self,
        mode: Mode = "read",
        *,
        takeover: bool = False,
        salvage: bool = False,
        local: int | str | None = None,
        touch_order: bytes | None = None,
        inline_faults: bool = False,
        fault_timeout: float | None = None,
        congestion: str | None = None,
    ) -> Attachment:
        """Map the region into this process, waiting until it is ready. It may be larger than local memory.

        This connects to the lenders, so their errors surface here and not at a later page fault. A re-run notebook cell
        gets the exclusive attachment that an earlier cell left open.

        Args:
            mode: `exclusive` is read-write and allows no other attachment. `read` and `private` need a sealed region
                and allow any number. `private` is copy-on-write, and evicts modified pages to temporary regions.
            takeover: Fence another exclusive holder. One that died on this machine is detached in any case.
            salvage: Attach a damaged region. Accessing a lost page raises SIGBUS, or an exception from `read`. If a
                writer ended during a flush, it mixes old and new pages, and is healthy again after `flush()`.
            local: The resident memory limit, such as "2GiB". Default: half of the free memory. More is evicted under
                memory pressure on the program, its cgroup or the machine. `Attachment.set_local` changes the limit.
            touch_order: Prefetch in the `touch_order()` of an earlier attachment.
            inline_faults: With `read`, fetch each page on the faulting thread. System calls such as `write(2)` then
                fail with EFAULT on remote pages, or return a short count.
            fault_timeout: How many seconds a fault may wait for a lender. Default: 5.
            congestion: The TCP congestion control algorithm.

        Raises:
            AttachmentConflict: Another attachment excludes this one. The error names its holder.
            RegionSealed: The mode is `exclusive`, and the region is sealed.
            RegionNotSealed: The mode is `read` or `private`, and the region is not sealed.
            RegionNotReady: The region is damaged.
            NoPrivilege: This process may not handle its page faults.

        >>> region = cluster.region("scratch", size="16MiB")
        >>> with region.attach("exclusive", local="8MiB") as memory:
        ...     memory.numpy("u1")[:] = ord("x")
        >>> with region.seal().attach("read") as memory:
        ...     memory.read(0, 3)
        b'xxx'
        """
        if mode not in get_args(Mode):
            raise BadArgument(f"mode must be read, exclusive or private, not {mode!r}")
        if inline_faults and mode != "read":
            raise BadArgument(f"inline_faults is only for attachments in mode 'read', not {mode!r}")
        mapping = _Mapping(
            local_bytes=None if local is None else parse_size(local),
            touch_order=touch_order,
            inline_faults=inline_faults,
            fault_timeout_ms=milliseconds_of(fault_timeout, None, "fault_timeout"),
            congestion=congestion,
        )
        attachment = self._attach(mode, mapping, takeover=takeover, salvage=salvage)
        notebook_cells.remember(attachment.attachment_id, attachment)
        return attachment

    def _attach(self, mode: Mode, mapping: _Mapping, *, takeover: bool, salvage: bool) -> Attachment:
        session = self._session
        secret = session.secret
        coordinator = session.coordinator
        cluster_id = session.ask(coordinator.cluster_id())
        _, only = transport_settings()
        try:
            opened = self._ask_without_dead_holders(
                lambda: coordinator.attach(self.name, mode, session.holder, takeover=takeover)
            )
        except AttachmentConflict:
            if mode != "exclusive" or (kept := self._left_by_earlier_cell()) is None:
                raise
            kept.set_local(mapping.local_bytes)
            session.attachments.add(kept)
            return kept
        self._info = opened.region
        lease = CoordinatorLease(session, opened, only)
        records = prefer_loopback(endpoint_records(opened.endpoints))
        lenders = lease.transports.lenders(records)
        try:
            if not salvage:
                refuse_damaged(self._info)
            memory = RegionMemory.map(
                region=opened.region.name,
                size_bytes=opened.region.size_bytes,
                mode=mode,
                bands=bands_of(opened.region.layout),
                replicas=replicas_of(opened.region.layout),
                copies=copies_of(opened.region.layout),
                peers=[(name, host, port) for name, host, port, _ in lenders],
                rdma={name: record for name, _, _, record in lenders if record is not None},
                grant=opened.grant,
                cluster_id=cluster_id,
                secret=secret,
                holder=session.holder,
                incarnation=secrets.randbits(63) + 1,
                congestion=mapping.congestion,
                fault_timeout_ms=mapping.fault_timeout_ms,
                outage_timeout_s=session.outage_timeout_s,
                near=only in (None, "ipc"),
                # A greeting would fail at a lost extent, even at one that was only spare memory.
                greet=not salvage and not opened.region.lost_extents,
                local_bytes=mapping.local_bytes,
                touch_order=mapping.touch_order,
                inline_faults=mapping.inline_faults,
            )
            lease.faults = _faults_of(memory)
            lease.transports.is_mapped = _mapped_lenders(memory, opened.region.layout)
            lease.transports.log_changes(records, lease.lenders)
            attachment = Attachment(
                memory,
                lease,
                attachment_id=opened.attachment_id,
                generation=opened.generation,
                peers=lenders,
                is_torn=opened.region.interrupted_flush and not opened.region.has_lost_bytes,
            )
        except BaseException as error:
            release_quietly(lease)
            name_region(error, self.name)
            raise
        session.attachments.add(attachment)
        if mode == "exclusive" and self._info.resizable and self._info.array and self._info.state == "ready":
            # Appends leave the length in the header as it was.
            attachment.write(0, self._info.array.header())
            attachment.flush()
        if (pages := memory.private_pages()) is not None:
            serve_temporary_regions(self.name, pages, self._region_maker(opened.attachment_id))
        return attachment

    def seal(self) -> Self:
        """Make the region read-only, so that many programs can attach it, and return `self`.

        The writers of an array are fenced, and its replicas are made equal.

        Raises:
            RegionInUse: A program has the region attached for writing.
            RegionNotReady: Its last writer ended during a flush.
            RegionNotFound: The region was deleted.

        >>> cluster.region("scratch", size="2MiB").seal().sealed
        True
        """
        if self._info.state == "planned":
            self.wait_ready()
        self._info = self._ask_without_dead_holders(lambda: self._session.coordinator.seal(self.name))
        if self._info.array is not None:
            complete_seal(self._session, self._info)
        return self

    def unseal(self) -> Self:
        """Make the region writable again, and return `self`.

        Raises:
            RegionInUse: The region is sealed, and a program has it attached.
            RegionNotFound: The region was deleted.

        >>> cluster.region("scratch", size="2MiB").seal().unseal().sealed
        False
        """
        if self._info.state == "planned":
            self.wait_ready()
        self._info = self._ask_without_dead_holders(
            lambda: self._session.coordinator.unseal(self.name), ends_descendants=True
        )
        return self

    def delete(self, *, force: bool = False) -> None:
        """Free the memory, and wait until the name can be reused.

        Args:
            force: Delete it even if it is attached.

        Raises:
            RegionInUse: A program has it attached, and `force` is not set.
            RegionNotFound: The region was deleted already.
            TimedOut: A running lender does not release the memory.

        >>> cluster.region("scratch", size="2MiB").delete()
        >>> cluster.regions()
        []
        """
        self.refresh()
        self._delete(force=force)

    def _delete(self, *, force: bool) -> None:
        """As `delete`, for a region whose `info` is current."""
        deletion = self._ask_without_dead_holders(
            lambda: self._session.coordinator.release_region(self.name, force=force), ends_descendants=True
        )
        if deletion.is_released:
            return
        fence_deleted(self._session, self._info)
        self._session.ask(self._session.coordinator.await_deletion(self.name, region_id=self._info.region_id))

    def _region_maker(self, attachment_id: str) -> Callable[[int], Attachment]:
        """Return a function that attaches a new temporary region for changed pages of a private attachment."""
        session, numbers = self._session, itertools.count(1)
        replicas = 1 if self._info.has_default_replicas else self._info.replicas

        def make_region(size_bytes: int) -> Attachment:
            number = next(numbers)
            if number == 1:
                end_abandoned_regions(session)
            name = f"private/{attachment_id}/{number}"
            planned = session.coordinator.plan_region(
                name, size_bytes, replicas=replicas, temporary=True, borrower=socket.gethostname()
            )
            attachment = Region(session, session.ask(planned)).attach("exclusive", local=LOCAL_BYTES_MIN)
            attachment.memory.discard_at_end()
            return attachment

        return make_region

    def _left_by_earlier_cell(self) -> Attachment | None:
        """The attachment that an earlier cell of a notebook left open, or that arrays keep open after its block."""
        for held in self.refresh().info.attachments:
            for kept in (kept_by_arrays.get(held.attachment_id), notebook_cells.of_earlier_cell(held.attachment_id)):
                if kept is not None and not kept.detached:
                    return kept
        return None

    def _ask_without_dead_holders[Answer](
        self, flow: Callable[[], Flow[Answer]], *, ends_descendants: bool = False
    ) -> Answer:
        """Send the request. On a conflict, detach processes that died on this machine and send it again.

        With `ends_descendants`, also close what this process has detached and its children still have: idle workers
        have an attachment merely because they were forked.
        """
        try:
            return self._session.ask(flow())
        except AttachmentConflict, RegionInUse:
            dead = [
                held
                for held in self.refresh().info.attachments
                if is_abandoned(held.attachment_id) or (ends_descendants and is_left_to_descendants(held.attachment_id))
            ]
            if not dead:
                raise
        for held in dead:
            if not is_abandoned(held.attachment_id) and is_left_to_descendants(held.attachment_id):
                _log.warning("region %r: processes that were forked while it was attached lose access", self.name)
            elif held.mode != "read":
                _log.warning(
                    "region %r: %s exited without detaching; its unflushed writes are lost", self.name, held.holder
                )
            with contextlib.suppress(AttachmentNotFound):
                self._session.ask(self._session.coordinator.detach(self.name, held.attachment_id))
            forget(held.attachment_id)
        return self._session.ask(flow())

    def __repr__(self) -> str:
        return (
            f"<Region {self.name!r}, {format_size(self.size_bytes)}, {self.state}{', sealed' if self.sealed else ''}>"
        )


def refuse_damaged(info: RegionInfo) -> None:
    """Raise RegionNotReady if a part of the region is lost, or it mixes two states."""
    if info.state != "damaged":
        return
    remedy = "Attach it with salvage=True to save what is left, then delete it and fill it again"
    message = f"region {info.name!r} is damaged: {info.error or 'a lender is gone'}"
    raise RegionNotReady(
        f"{message}. {remedy if info.has_lost_bytes else SALVAGE_TORN}", region=info.name, state=info.state
    )


def _faults_of(memory: RegionMemory) -> Callable[[], FaultsBody]:
    """Return a function that reads a mapping's fault counts, also after its end. The weak reference lets the mapping
    be collected.
    """
    reached = weakref.ref(memory)

    def faults() -> FaultsBody:
        live = reached()
        if live is None or not live.here:
            return FaultsBody()
        stats = live.last_stats or live.stats()
        return FaultsBody(
            stats.local_faults,
            stats.remote_faults,
            stats.remote_fault_us_sum,
            stats.budget_bytes,
            stats.resident_bytes,
            stats.evicted_pages,
            compressed=CompressedUse(
                size_bytes=stats.compressed_bytes,
                memory_bytes=stats.compressed_memory_bytes,
                away_bytes=stats.away_bytes,
                faults=stats.compressed_faults,
            ),
        )

    return faults


def _mapped_lenders(memory: RegionMemory, layout: LayoutInfo) -> Callable[[str], bool]:
    """Return a function that says whether a lender's memory is mapped on this machine. The weak reference lets the
    mapping be collected.
    """
    reached, lives = weakref.ref(memory), lenders_of(layout)

    def is_mapped(lender: str) -> bool:
        live = reached()
        return live is not None and not live.closed and live.is_near(lender, lives[lender])

    return is_mapped
