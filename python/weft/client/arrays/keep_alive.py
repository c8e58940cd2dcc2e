"""Keeps a temporary array from being deleted while this process uses it, by an attachment that maps nothing."""

import logging
import os
import weakref
from functools import partial

from weft.client.connection.session import Session
from weft.client.regions import worker_exit
from weft.client.regions.holder_lock import HolderLock
from weft.client.regions.lease_renewal import LEASE_RENEW_MS
from weft.client.regions.undetached_attachments import RELEASE_TIMEOUT_S
from weft.model.errors import AttachmentNotFound, RegionNotFound, WeftError
from weft.runtime.periodic import PeriodicTasks

_log = logging.getLogger(__name__)


class KeepAlive:
    """Lasts until `finish`, until it is garbage-collected, or until its cluster is closed."""

    has_arrays = False

    def __init__(self, session: Session, name: str) -> None:
        attachment_id = session.ask(session.coordinator.attach(name, "shared", session.holder)).attachment_id
        lock = HolderLock(attachment_id)
        renewal = PeriodicTasks(f"weft lease of {name}", [partial(_renew, session, name, attachment_id)])
        self._finish = weakref.finalize(self, _release, session, name, attachment_id, renewal, lock, os.getpid())
        renewal.start()
        session.attachments.add(self)
        worker_exit.remember(self, self._finish)

    def finish(self) -> None:
        """Let the array be deleted, if it is temporary and no other process holds it. Repeating this is harmless."""
        self._finish()

    close = finish


def _renew(session: Session, name: str, attachment_id: str) -> float | None:
    try:
        session.ask(session.coordinator.renew(name, attachment_id))
    except AttachmentNotFound, RegionNotFound:
        return None
    except WeftError as failure:
        _log.info("the lease of array %r could not be renewed yet: %s", name, failure)
    return LEASE_RENEW_MS / 1000


def _release(
    session: Session, name: str, attachment_id: str, renewal: PeriodicTasks, lock: HolderLock, process_id: int
) -> None:
    if os.getpid() != process_id:
        return
    renewal.stop()
    try:
        session.ask(session.coordinator.detach(name, attachment_id, RELEASE_TIMEOUT_S))
    except AttachmentNotFound, RegionNotFound:
        pass
    except WeftError as failure:
        _log.info("the lease of array %r could not be released and will expire: %s", name, failure)
        lock.abandon()
    lock.release()
