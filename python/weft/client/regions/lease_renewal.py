"""Keeps an open attachment valid: a background thread renews its lease.

The thread passes each new grant to the fault threads, and tells them when a lender's address has changed.
"""

import logging
import time
import weakref
from collections.abc import Callable
from typing import Final, Protocol

from weft.client.regions.leased_memory import FollowedMemory
from weft.client.regions.region_transports import Lender
from weft.dataplane import RegionMemory
from weft.model.errors import AttachmentNotFound, WeftError
from weft.runtime.periodic import PeriodicTasks

LEASE_RENEW_MS: Final = 600_000
"""How often a program renews an attachment's lease. The lease lasts an hour, so five renewals may be lost."""

_log = logging.getLogger(__name__)

# How often the lenders' addresses and the region's layout are refreshed. A lender that moves keeps its pages, so faults
# may fail for this long at its old address. A node that leaves waits for this before its extents move.
_PEERS_REFRESH_S = 5.0
# The same while extents move.
_MOVING_S = 0.5
# How often to look whether the lease is due, so that a program that was stopped renews it as soon as it goes on.
_LOOK_S = 1.0
# How often to look whether all lenders of a page have failed. Others may have replaced them since the last refresh.
_FAILING_S = 0.25
# Pause after a failed renewal. Pages of an expired grant are waited for only a little longer.
_RENEW_AGAIN_S = 5.0


class Lease(Protocol):
    """The attachment's interface to the coordinator."""

    def renew(self) -> bytes:
        """Return a new grant."""

    def peers(self) -> list[Lender]:
        """The current addresses of the nodes, with their RDMA records where RDMA is used."""

    def address_generation(self) -> int:
        """A number that grows whenever `peers` finds that a lender of the region has another address."""

    def follow_layout(self, memory: FollowedMemory) -> bool:
        """Take the region's newest layout, and report the one in use. Returns whether to do so again soon."""

    def drop_refusing_lenders(self, memory: FollowedMemory) -> bool:
        """Stop using lenders that refused pages, if others have their extents; returns whether there were any."""

    def layout_generation(self) -> int:
        """The generation of the layout that the memory uses now."""

    def lenders_waited_for(self) -> tuple[frozenset[str], frozenset[str]]:
        """The region's lenders, and those of them that took no pages when `drop_refusing_lenders` was last called."""

    @property
    def coordinator_url(self) -> str:
        """The URL of the coordinator that keeps the lease."""

    def release(self, timeout_s: float | None = None) -> None:
        """Release the lease."""


def flush_with_failover(
    memory: RegionMemory, lease: Lease, timeout_ms: int | None = None, *, fails_over: bool = True
) -> int:
    """Flush. If a lender refuses its pages and others have its extents, flush again without that lender. If a lender
    has another address meanwhile, flush again there.

    Only the coordinator knows both. Without `fails_over` it is not asked.
    """
    if not fails_over:
        return memory.flush(timeout_ms=timeout_ms)
    return memory.wait_out(
        timeout_ms, lambda: with_failover(memory, lease, lambda: memory.flush(timeout_ms=timeout_ms))
    )


def with_failover[T](memory: FollowedMemory, lease: Lease, transfer: Callable[[], T]) -> T:
    """Run a transfer, and repeat it after a failure that a new grant, address or layout can fix.

    What if extents move meanwhile? The thread that follows the layout may take the new one before this thread
    learns of the refusal. Nothing refuses any more then, and the failure was that of the earlier layout.
    """
    is_renewed = False
    while True:
        generation, addresses = lease.layout_generation(), lease.address_generation()
        try:
            return transfer()
        except WeftError as failure:
            try:
                if failure.code in ("grant_expired", "grant_forged") and not is_renewed:
                    # This program was stopped for longer than its lease, or during a rotation of the secret.
                    is_renewed = True
                    memory.renew_grant(lease.renew())
                    continue
                lenders = lease.peers()
                if lease.address_generation() != addresses:
                    for lender in lenders:
                        memory.set_peer(*lender)
                    continue
                if not lease.drop_refusing_lenders(memory) and lease.layout_generation() == generation:
                    raise
            except WeftError:
                raise failure from None


def flush_and_refuse_writes(
    memory: RegionMemory, lease: Lease, timeout_ms: int | None = None, *, fails_over: bool = True
) -> None:
    """Flush for the last time, including what other threads write meanwhile. Later writes fail.

    The first flush sends nearly everything while the memory is still writable, so if a lender refuses its pages, the
    program can go on.
    """
    flush_with_failover(memory, lease, timeout_ms, fails_over=fails_over)
    memory.make_read_only()
    flush_with_failover(memory, lease, timeout_ms, fails_over=fails_over)


def start_renewal(memory: FollowedMemory, lease: Lease, peers: list[Lender]) -> PeriodicTasks:
    """Start the thread that keeps an attachment valid. Its weak reference lets the mapping be collected."""
    reached = weakref.ref(memory)
    known = {lender[0]: lender for lender in peers}
    due_at_s = _now_s() + LEASE_RENEW_MS / 1000

    def renew() -> float | None:
        nonlocal due_at_s
        live = reached()
        if live is None or live.closed:
            return None
        if (early_s := due_at_s - _now_s()) > 0:
            return min(early_s, _LOOK_S)
        pause_s = _RENEW_AGAIN_S
        try:
            live.renew_grant(lease.renew())
            pause_s = LEASE_RENEW_MS / 1000
        except AttachmentNotFound as ended:
            _log.warning("the attachment of region %r was revoked by the coordinator: %s", live.region, ended)
            return None
        except WeftError as failure:
            _log.info("the lease of region %r could not be renewed yet: %s", live.region, failure)
        due_at_s = _now_s() + pause_s
        return min(pause_s, _LOOK_S)

    def refresh_peers() -> float | None:
        live = reached()
        if live is None or live.closed:
            return None
        try:
            for lender in lease.peers():
                if known.get(lender[0]) != lender:
                    live.set_peer(*lender)
                    known[lender[0]] = lender
            if lease.follow_layout(live):
                return _MOVING_S
        except WeftError as failure:
            _log.info("the lenders of region %r could not be looked up: %s", live.region, failure)
        return _PEERS_REFRESH_S

    def replace_failing() -> float | None:
        live = reached()
        if live is None or live.closed:
            return None
        if live.take_failing():
            refresh_peers()
        return _FAILING_S

    renewal = PeriodicTasks(
        f"weft lease of {memory.region}",
        [
            renew,
            _first_after(_PEERS_REFRESH_S, refresh_peers),
            _first_after(_FAILING_S, replace_failing),
        ],
    )
    renewal.start()
    return renewal


def _now_s() -> float:
    """The time since the machine's start, also that for which it slept. `time.monotonic` leaves that out."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def _first_after(delay_s: float, task: Callable[[], float | None]) -> Callable[[], float | None]:
    """Delay the first run of a task."""
    begun = False

    def later() -> float | None:
        nonlocal begun
        if not begun:
            begun = True
            return delay_s
        return task()

    return later
