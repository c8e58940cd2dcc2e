"""Keeps the lease of a `read` attachment until the last process that inherited it through `fork` has ended it.

All of them hold one `HolderLock`, and whichever lets go last releases the lease. Nothing is asked of the coordinator at
a fork, so there is no moment at which a child is unprotected.

What if the last one is killed, as the workers of a pool are? The process that attached the region watches for that. If
it has exited, the attachment is abandoned like that of any killed program.
"""

import logging
import os
import sys
from contextlib import suppress
from typing import Final

from weft.client.regions.holder_lock import HolderLock
from weft.client.regions.lease_renewal import Lease
from weft.model.errors import WeftError
from weft.runtime.periodic import PeriodicTasks

_log = logging.getLogger(__name__)

_LOOK_S: Final = 0.5
_RELEASE_TIMEOUT_S: Final = 2.0

_left: set[str] = set()
os.register_at_fork(after_in_child=_left.clear)


def is_left_to_descendants(attachment_id: str) -> bool:
    """Whether this process opened an attachment and has ended it, while its forked descendants have not."""
    return attachment_id in _left


def release_after_descendants(lease: Lease, lock: HolderLock) -> None:
    """Release a lease, in the background, once no other process has its lock."""

    def look() -> float | None:
        if not lock.take_alone():
            return _LOOK_S
        try:
            lease.release(_RELEASE_TIMEOUT_S)
            lock.release()
        except WeftError as failure:
            _log.info("attachment %s could not be released and will expire: %s", lock.attachment_id, failure)
        finally:
            lock.abandon()
            _left.discard(lock.attachment_id)
        if at_exit is not None:
            at_exit.cancel()
        return None

    def look_at_exit() -> None:
        watcher.stop()
        if is_left_to_descendants(lock.attachment_id):
            look()

    _left.add(lock.attachment_id)
    watcher = PeriodicTasks(f"weft lease {lock.attachment_id}", [look])
    # `multiprocessing` kills its daemonic workers at exit, and runs finalizers of negative priority afterwards.
    util = sys.modules.get("multiprocessing.util")
    at_exit = None if util is None else util.Finalize(None, look_at_exit, exitpriority=-1)
    with suppress(RuntimeError):  # No thread can be started while the interpreter exits.
        watcher.start()
