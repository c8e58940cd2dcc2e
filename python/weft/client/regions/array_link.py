"""Reads and writes the bytes of an array's region without mapping it, and recovers from failures.

The coordinator is asked once for a grant, and again only when a lender refuses it or fails. Then the whole operation is
repeated, which is harmless. `docs/internals/decisions/0025-fencing-for-array-writers.md` has the protocol.
"""

import copy
import errno
import math
import secrets
import threading
import time
from array import array
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec import structs

from weft.api.arrays import ArrayGrant, ArrayGrantBody
from weft.api.client.coordinator_api import endpoint_records
from weft.api.regions import ExtentInfo, LayoutInfo, RegionInfo
from weft.client.connection.endpoint import transport_settings
from weft.client.connection.local_nodes import prefer_loopback
from weft.client.connection.session import Session
from weft.client.regions.idle_channels import idle_channels
from weft.client.regions.region_layout import bands_of, copies_of, replicas_of
from weft.client.regions.region_transports import LenderTransports
from weft.dataplane import ArrayAccess, ArrayChannel
from weft.dataplane.outage import wait_out
from weft.model.errors import (
    Disconnected,
    ExtentLost,
    FlushInterrupted,
    GrantExpired,
    GrantForged,
    NotSupported,
    PageUnavailable,
    RegionNotFound,
    RegionNotSealed,
    RegionSealed,
    StaleGeneration,
    TimedOut,
    Unavailable,
    Unreachable,
    UnsupportedVersion,
    WeftError,
)
from weft.model.version import VERSION
from weft.runtime import forked_children

Ranges = tuple[int, list[object], int]
"""A base offset, axes, and the bytes of each run: `Selection` in `rust/transport/src/array/selection.rs`."""

Check = Callable[[ArrayGrant], None]
"""Raises if an operation must not be attempted under a grant."""

LINKS_MAX: Final = 32
"""Arrays whose grants and connections are kept after their last handle is gone, so that opening one again is cheap."""
_FAILING_S: Final = 10.0
"""How long a lender may keep failing while the layout stays the same."""
_RECOVERING_S: Final = 120.0
"""How long an operation may take to recover, while the layout keeps changing."""
_PAUSE_S: Final = 0.1
_LOCAL_ERRORS: Final = (errno.EADDRNOTAVAIL, errno.EFAULT, errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)
"""Errors of this process or machine. They are raised at once, and never reported as a lender's failure."""
_COORDINATOR_DOWN: Final = (Disconnected, TimedOut, Unavailable, Unreachable)
_STAGED_BYTES: Final = 64 << 20
"""Memory that system calls cannot use is copied through a buffer of this size."""
_MEASURED_BYTES_MIN: Final = 4 << 20
_MEASURED_RUN_BYTES_MIN: Final = 4096
"""Smaller transfers, and those of smaller runs, show the latency or the CPU's speed rather than the bandwidth."""
_WARM_S: Final = 1.0
_IDLE_CHANNELS_MAX: Final = 64
"""Channels that are kept for later operations. Each has a connection to every lender that it has used."""


class RegionKey(NamedTuple):
    """Tells a region from a later one of the same name."""

    name: str
    region_id: str
    created_at: str

    @classmethod
    def of(cls, info: RegionInfo) -> "RegionKey":
        """The key of a region. A loaded array goes by its alias; a shared value may lose that while it is read."""
        is_array = info.array is not None and info.array.descr is not None
        return cls(info.alias if is_array and info.alias else info.name, info.region_id, info.created_at)


class _Access(NamedTuple):
    """A grant, in both forms."""

    granted: ArrayGrant
    native: ArrayAccess


class _Failures:
    """The failures of one operation."""

    def __init__(self) -> None:
        self._first_s = self._since_s = time.monotonic()
        self._generation: int | None = None
        self._nodes: set[str] = set()
        self.is_coordinator_down = False

    def is_repeated(self, generation: int, node: str) -> bool:
        """Record a failure, and return whether the lender has failed before under the same grant."""
        if generation != self._generation:
            self._generation, self._since_s, self._nodes = generation, time.monotonic(), set()
        is_known = node in self._nodes
        self._nodes.add(node)
        return is_known

    @property
    def is_overdue(self) -> bool:
        return time.monotonic() > min(self._since_s + _FAILING_S, self._first_s + _RECOVERING_S)


class WriteTrace:
    """Tells the caller of writes that failed whether the array may have changed."""

    may_have_stored = False


def _any_grant(_: ArrayGrant) -> None:
    """Accept it."""


class ArrayLink:
    """One process's access to an array. Threads may share it.

    One that `repairs` may write to a sealed array, and raises RegionNotSealed once that has been unsealed. One that
    `borrows` uses the session's connections, so a failed write may arrive late: it must not change a byte twice. One
    that is `brief` is for a few small operations: it borrows, and writes to every replica itself, in no order.
    """

    def __init__(
        self, session: Session, key: RegionKey, *, repairs: bool = False, borrows: bool = False, brief: bool = False
    ) -> None:
        self._session = session
        self.key = key
        self._repairs = repairs
        self._borrows = borrows or brief
        self._is_brief = brief
        self.bytes_per_s = 0.0
        """The bandwidth of the last large transfer; 0 before the first."""
        self.inherit()
        forked_children.remember(self)

    @property
    def session(self) -> Session:
        """The connection to the coordinator. An array outlives the cluster that opened it, by connecting again."""
        if self._session.is_closed:
            self._session = copy.copy(self._session)
        return self._session

    def inherit(self) -> None:
        """Start without a grant or connections, as a forked child must."""
        self._lock = threading.Lock()
        self._access: _Access | None = None
        self._wrote_at_s = -math.inf
        self._idle: deque[ArrayChannel] = deque(maxlen=_IDLE_CHANNELS_MAX)

    @property
    def granted(self) -> ArrayGrant | None:
        """The last grant."""
        return None if (access := self._access) is None else access.granted

    @property
    def is_warm(self) -> bool:
        """Whether it has just written. A write into a connection that was closed meanwhile has no known outcome."""
        return time.perf_counter() < self._wrote_at_s + _WARM_S

    def read(self, ranges: Ranges, start: int, into: memoryview, check: Check = _any_grant) -> None:
        """Fill a buffer with the bytes of `ranges`, from their byte `start` on."""

        def read_part(first: int, part: memoryview) -> None:
            def read(channel: ArrayChannel, access: _Access) -> None:
                began_s = time.perf_counter()
                if unconfirmed := channel.read(access.native, ranges, first, part):
                    self._confirm(channel, access, unconfirmed)
                else:
                    self._measure(ranges, len(part), began_s)

            self._run(read, check)

        try:
            read_part(start, into)
        except WeftError as failure:
            if _errno_of(failure) != errno.EFAULT:
                raise
            staged = memoryview(bytearray(min(len(into), _STAGED_BYTES)))
            for done in range(0, len(into), _STAGED_BYTES):
                read_part(start + done, part := staged[: len(into) - done])
                into[done : done + len(part)] = part

    def write(
        self, ranges: Ranges, start: int, data: memoryview, check: Check = _any_grant, trace: WriteTrace | None = None
    ) -> None:
        """Write bytes of `ranges`, from their byte `start` on. Returns when every replica has them."""

        def write_part(first: int, part: memoryview | bytes) -> None:
            def write(channel: ArrayChannel, access: _Access) -> None:
                began_s = time.perf_counter()
                channel.write(access.native, ranges, first, part)
                self._measure(ranges, len(part), began_s)

            self._store(write, check, trace)

        try:
            write_part(start, data)
        except WeftError as failure:
            # The bytes are in a mapping whose missing pages the kernel may not wait for. This process may.
            if _errno_of(failure) != errno.EFAULT:
                raise
            for done in range(0, len(data), _STAGED_BYTES):
                write_part(start + done, bytes(data[done : done + _STAGED_BYTES]))

    def fill(
        self,
        ranges: Ranges,
        start: int,
        length: int,
        pattern: bytes,
        check: Check = _any_grant,
        trace: WriteTrace | None = None,
    ) -> None:
        """As `write`, for `length` bytes that are not sent: the region's byte `o` becomes `pattern[o % 8]`."""
        self._store(lambda channel, access: channel.fill(access.native, ranges, start, length, pattern), check, trace)

    def fence(self, check: Check = _any_grant) -> None:
        """Show the grant to a lender of every extent. One that has lost the coordinator would accept older ones."""

        def read_from_all(channel: ArrayChannel, access: _Access) -> None:
            firsts = array("q", (offset for offset, _ in _living_extents(access.granted.region)))
            into = memoryview(bytearray(len(firsts)))
            if firsts and (unconfirmed := channel.read(access.native, (0, [firsts], 1), 0, into)):
                self._confirm(channel, access, unconfirmed)

        self._run(read_from_all, check)

    def announce_length(self, length: int, check: Check) -> None:
        """Tell the lenders that `ask_length` asks. The grant must not be older than that length."""
        # A seal raises the generation, so every later grant has the length.
        with suppress(RegionSealed):
            self._run(lambda channel, access: _exchange_length(channel, access, length), check, writes=True)

    def ask_length(self, *, waits_out: bool = True) -> tuple[ArrayGrant, int]:
        """A current grant, and the greatest length that was announced under it."""
        if (access := self._access) is not None:
            self._session.follow_secret()
            idle, channel = self._take_channel(borrows=not self._idle)
            try:
                with suppress(WeftError):
                    if (length := _exchange_length(channel, access, None)) is not None:
                        return access.granted, length
            finally:
                idle.append(channel)
        if waits_out:
            return wait_out(self._session.outage_timeout_s, self.refresh, _lacks_coordinator), 0
        return self.refresh(), 0

    def refresh(self) -> ArrayGrant:
        """Ask the coordinator for the array's current state. Raises RegionNotFound if it was deleted."""
        with self._lock:
            return self._ask().granted

    def _store(self, store: Callable[[ArrayChannel, _Access], None], check: Check, trace: WriteTrace | None) -> None:
        def traced(channel: ArrayChannel, access: _Access) -> None:
            try:
                store(channel, access)
            finally:
                if trace is not None and channel.may_have_stored:
                    trace.may_have_stored = True

        self._run(traced, check, writes=True)
        self._wrote_at_s = time.perf_counter()

    def _run[T](self, operation: Callable[[ArrayChannel, _Access], T], check: Check, *, writes: bool = False) -> T:
        timeout_s = self._session.outage_timeout_s
        return wait_out(timeout_s, lambda: self._attempt(operation, check, writes), _lacks_coordinator)

    def _attempt[T](self, operation: Callable[[ArrayChannel, _Access], T], check: Check, writes: bool) -> T:
        self._session.follow_secret()
        # Many arrays are read only once. Writes stay on this link's channels, which fence their failed predecessors.
        idle, channel = self._take_channel(borrows=self._borrows or (self._access is None and not writes))
        try:
            access, failures = self._access or self._replace(None), None
            while True:
                if writes and not self._repairs and access.granted.region.sealed:
                    access = self._unsealed()
                check(access.granted)
                try:
                    return operation(channel, access)
                except WeftError as failure:
                    failures = failures or _Failures()
                    access = self._recover(access, failure, failures, check)
        finally:
            idle.append(channel)

    def _take_channel(self, *, borrows: bool) -> tuple[deque[ArrayChannel], ArrayChannel]:
        """A channel, and where to put it back."""
        idle = idle_channels(self._session) if borrows else self._idle
        try:
            return idle, idle.pop()
        except IndexError:
            return idle, ArrayChannel()

    def _measure(self, ranges: Ranges, size_bytes: int, began_s: float) -> None:
        if size_bytes >= _MEASURED_BYTES_MIN and ranges[2] >= _MEASURED_RUN_BYTES_MIN:
            self.bytes_per_s = size_bytes / (time.perf_counter() - began_s)

    def _unsealed(self) -> _Access:
        with self._lock:
            access = self._ask()
        if access.granted.region.sealed:
            message = f"array {self.key.name!r} is sealed, and so read-only; call unseal() to write to it again"
            raise RegionSealed(message, region=self.key.name)
        return access

    def _recover(self, used: _Access, failure: WeftError, failures: _Failures, check: Check) -> _Access:
        """The access with which to repeat an operation. Raises if that cannot succeed."""
        if (node := failure.facts.get("node")) is None or _errno_of(failure) in _LOCAL_ERRORS:
            raise failure
        # A lender that is left out of a rotation refuses the signature instead, and is replaced like one that is down.
        if isinstance(failure, GrantForged) and "malformed" in failure.message:
            message = f"{node} runs an older version of Weft than this program's {VERSION}; upgrade it there"
            raise NotSupported(message, node=node) from failure
        if isinstance(failure, UnsupportedVersion) and "lacks a feature" in failure.message:
            message = (
                f"{node} runs Weft 0.5.0, without strided writes and resizing, and this program {VERSION}; upgrade it"
            )
            raise NotSupported(message, node=node) from failure
        if isinstance(failure, FlushInterrupted):
            # A connection remembers the refusal, and a repair changes the grant.
            if (access := self._replace(used)).granted.generation == used.granted.generation:
                raise failure
            return access
        is_outdated = isinstance(failure, StaleGeneration | GrantExpired)
        if not (is_outdated or failure.temporary or isinstance(failure, ExtentLost | GrantForged)):
            raise failure
        index, region = int(failure.facts["extent"]), used.granted.region
        is_reading_sealed = region.sealed and not self._repairs
        # A connection may have been closed while it was idle, so one failure says little, unless it took long.
        is_repeated = failures.is_repeated(used.granted.generation, node)
        if failures.is_overdue:
            raise _unavailable(region, index, node, failure.message, failures.is_coordinator_down) from None
        is_reported = (is_repeated or isinstance(failure, TimedOut)) and not is_outdated and not is_reading_sealed
        try:
            access, failures.is_coordinator_down = self._replace(used, [node] if is_reported else []), False
        except _COORDINATOR_DOWN:
            # The lender may answer again while the coordinator does not.
            access, failures.is_coordinator_down = used, True
        check(access.granted)
        if index in (region := access.granted.region).lost_extents:
            raise _unavailable(region, index, node, region.error or failure.message) from None
        if is_repeated and access.granted.generation == used.granted.generation:
            time.sleep(_PAUSE_S)
        return access

    def _replace(self, used: _Access | None, failed: Sequence[str] = ()) -> _Access:
        """A newer access than `used`. Of several threads that meet the same change, only the first asks for it."""
        with self._lock:
            known = self._access
            if known is not None and (used is None or known.granted.generation > used.granted.generation):
                return known
            return self._ask() if used is None else self._ask(failed, used.granted.generation)

    def _confirm(self, channel: ArrayChannel, used: _Access, unconfirmed: list[tuple[int, str, int]]) -> None:
        """Have the coordinator confirm the grant of a read in place of unresponsive lenders, or else wait for those."""
        with suppress(*_COORDINATOR_DOWN):
            granted = self._grant()
            if granted.generation != used.granted.generation:
                _, node, extent = unconfirmed[0]
                raise StaleGeneration(f"the layout changed while {node} was unresponsive", node=node, extent=extent)
            if granted.is_current:
                return
        channel.confirm(used.native, [home for home, _, _ in unconfirmed])

    def _ask(self, failed: Sequence[str] = (), generation: int = 0) -> _Access:
        access = self._access = self._native(self._grant(failed, generation))
        return access

    def _grant(self, failed: Sequence[str] = (), generation: int = 0) -> ArrayGrant:
        session, name = self.session, self.key.name
        body = ArrayGrantBody(
            holder=session.holder,
            failed=list(failed),
            generation=generation,
            repair=self._repairs,
            forwards=not self._is_brief,
        )
        granted = session.ask(session.coordinator.grant_array(name, body))
        if RegionKey.of(granted.region) != self.key:
            raise RegionNotFound(f"array {name!r} was deleted, and its name was reused; open it again", region=name)
        if self._repairs:
            first = granted if self._access is None else self._access.granted
            if not granted.region.sealed or granted.generation != first.generation:
                raise RegionNotSealed(f"array {name!r} was unsealed meanwhile", region=name)
        return granted

    def _native(self, granted: ArrayGrant) -> _Access:
        layout = granted.region.layout
        _, only = transport_settings()
        records = prefer_loopback(endpoint_records(granted.endpoints))
        lenders = LenderTransports(self.key.name, self.session.holder, only=only).lenders(records)
        native = ArrayAccess(
            bands=bands_of(layout),
            replicas=replicas_of(layout),
            copies=copies_of(layout),
            peers=[
                (name, host, port, None if rdma is None else structs.astuple(rdma))
                for name, host, port, rdma in lenders
            ],
            avoided=granted.region.silent,
            near=only in (None, "ipc"),
            grant=granted.grant,
            is_sealed=granted.region.sealed,
            cluster_id=bytes.fromhex(granted.cluster_id),
            secret=self.session.secret,
            name=self.session.holder,
            incarnation=secrets.randbits(63) + 1,
        )
        return _Access(granted, native)


def _living_extents(region: RegionInfo) -> Iterator[tuple[int, int]]:
    """The first offset and the index of each extent that is not lost."""
    return (
        ((band.first_stripe + turn) * region.layout.stripe_bytes, extent.index)
        for band in region.layout.bands
        for turn, extent in enumerate(band.extents)
        if extent.index not in region.lost_extents
    )


def _exchange_length(channel: ArrayChannel, access: _Access, announced: int | None) -> int | None:
    """The lenders of the first extent that is not lost keep the length."""
    first = next(_living_extents(access.granted.region), None)
    return None if first is None else channel.exchange_length(access.native, first[1], announced)


def _lacks_coordinator(failure: WeftError) -> bool:
    """Whether an operation has failed for want of a grant or a layout, which the coordinator could not give."""
    is_its_own = isinstance(failure, _COORDINATOR_DOWN) and "node" not in failure.facts
    return is_its_own or bool(failure.facts.get("is_coordinator_down"))


def _errno_of(failure: WeftError) -> int:
    return int(failure.facts.get("errno", 0))


def _extent(layout: LayoutInfo, index: int) -> tuple[int, ExtentInfo]:
    """An extent, and the offset of its first byte in the region."""
    return next(
        ((band.first_stripe + turn) * layout.stripe_bytes, extent)
        for band in layout.bands
        for turn, extent in enumerate(band.extents)
        if extent.index == index
    )


def _unavailable(
    region: RegionInfo, index: int, node: str, reason: str, is_coordinator_down: bool = False
) -> PageUnavailable:
    is_lost = index in region.lost_extents
    is_array = region.array is not None and region.array.descr is not None
    refill = "call repair(), and assign to the rows that it returns" if is_array else "share the value again"
    remedy = refill if is_lost else "check `weft status`"
    if is_coordinator_down and not is_lost:
        remedy = "the coordinator does not respond either; restart it"
        if not region.sealed and len(_extent(region.layout, index)[1].replicas) > 1:
            remedy += ", because an unsealed array needs it to fail over to another replica"
    return PageUnavailable(
        f"the part of {region.name!r} on {node} is {'lost' if is_lost else 'unavailable'}: {reason}; {remedy}",
        region=region.name,
        offset=_extent(region.layout, index)[0],
        node=node,
        reason=reason,
        is_coordinator_down=is_coordinator_down,
    )
