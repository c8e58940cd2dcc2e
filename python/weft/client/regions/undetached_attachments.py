"""Ends attachments that were never detached: the attachment was garbage-collected, or open when the program ended.

As with a file that was never closed, the writes are stored anyway. If that fails, there is often no code left to catch
an exception, so a line on standard error says what was lost, and the program exits with status 1.

What if the whole cluster is gone, and a hundred attachments end? The first one waits as long as any flush. The others
hardly wait for machines that it has waited for in vain.
"""

import logging
import os
import sys
import time

from weft.client.regions.holder_lock import HolderLock
from weft.client.regions.inherited_leases import release_after_descendants
from weft.client.regions.lease_renewal import Lease, flush_and_refuse_writes
from weft.dataplane import RegionMemory, fail_at_exit
from weft.model.constants import TRANSFER_BYTES_PER_S_MIN
from weft.model.errors import WeftError
from weft.runtime.periodic import PeriodicTasks

_log = logging.getLogger(__name__)

_BRIEFLY_S = 0.05
"""How long a machine is waited for that has just been waited for in vain: enough for one that is back."""
_REMEMBERED_S = 60.0
_OTHERS_S = 2.0
"""How long the lenders that still answer get to do so, besides the time for the bytes."""

# How long releasing the lease may take when nothing waits for it.
RELEASE_TIMEOUT_S = 2.0


def finish(memory: RegionMemory, lease: Lease, renewal: PeriodicTasks, lock: HolderLock, process_id: int) -> None:
    """Flush the writes and release the lease. A forked child does nothing, unless it has inherited the mapping."""
    if os.getpid() != process_id:
        return
    if memory.mode == "exclusive" and not memory.closed and not memory.is_discarded_at_end:
        _flush(memory, lease)
    renewal.stop()
    try:
        release_lease(lease, lock, _BRIEFLY_S if _is_silent(lease.coordinator_url) else RELEASE_TIMEOUT_S)
    except WeftError as silent:
        _silent_since_s[lease.coordinator_url, ""] = time.monotonic()
        _log.info("the lease of region %r could not be released and will expire: %s", memory.region, silent)


def release_lease(lease: Lease, lock: HolderLock, timeout_s: float | None) -> None:
    """Release the lease, then the lock. If the coordinator does not answer, the next program on this machine that wants
    the region finds the attachment abandoned and ends it.

    A lease that other processes have inherited is left to the last of them.
    """
    if not lock.take_alone():
        if lock.is_creator:
            release_after_descendants(lease, lock)
        return
    try:
        lease.release(timeout_s)
    except BaseException:
        lock.abandon()
        raise
    lock.release()


_silent_since_s: dict[tuple[str, str], float] = {}
"""When coordinators, by URL, and their lenders, by URL and name, were last waited for in vain."""


def _is_silent(url: str, lender: str = "") -> bool:
    return time.monotonic() < _silent_since_s.get((url, lender), -_REMEMBERED_S) + _REMEMBERED_S


def _flush_ms(memory: RegionMemory, lease: Lease) -> int | None:
    """How long the last flush may take, or None for as long as any other."""
    lenders, _ = lease.lenders_waited_for()
    silent = {lender for lender in lenders if _is_silent(lease.coordinator_url, lender)}
    if not silent:
        return None
    others_s = 0.0 if silent == lenders else _OTHERS_S + memory.dirty_bytes() / TRANSFER_BYTES_PER_S_MIN
    return round(1_000 * max(_BRIEFLY_S, others_s))


def _flush(memory: RegionMemory, lease: Lease) -> None:
    try:
        # A program may still hold `attachment.memory`; nothing would store what it writes later.
        fails_over = not _is_silent(lease.coordinator_url)
        flush_and_refuse_writes(memory, lease, _flush_ms(memory, lease), fails_over=fails_over)
    except WeftError as error:
        for lender in (*memory.take_refusing(), *lease.lenders_waited_for()[1]):
            _silent_since_s[lease.coordinator_url, lender] = time.monotonic()
        report_loss(f"region {memory.region!r} was never detached, and its unflushed writes are lost: {error}")


_losing_processes: set[int] = set()
"""By process id, because a forked child does not inherit its parent's failure."""


def report_loss(what: str) -> None:
    """Print a loss that no code is left to catch, and make the program exit with status 1."""
    print(f"weft: {what}", file=sys.stderr, flush=True)  # noqa: T201  (the program may have taken logging down already)
    _losing_processes.add(os.getpid())
    fail_at_exit()


def has_lost_writes() -> bool:
    """Whether this process could not store the writes of an attachment that was never detached."""
    return os.getpid() in _losing_processes
