"""Keeps a temporary array from being deleted while this process uses it, by an attachment that maps nothing."""

import logging
import os
import time
import weakref
from functools import partial
from typing import Final

from weft.client.connection.session import Session
from weft.client.regions import worker_exit
from weft.client.regions.holder_lock import HolderLock
from weft.client.regions.lease_renewal import LEASE_RENEW_MS
from weft.client.regions.undetached_attachments import RELEASE_TIMEOUT_S
from weft.model.errors import AttachmentNotFound, RegionNotFound, WeftError
from weft.runtime.periodic import PeriodicTasks

_DELAY_S: Final = 1.0
"""An attachment takes four requests and two writes of the log, which is little compared with this."""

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


class DelayedKeepAlive:
    """Becomes a `KeepAlive` after a delay, so that quick work needs no attachment. Lasts until `close`."""

    def __init__(self, session: Session, name: str) -> None:
        self._session, self._name = session, name
        self._due_s = time.monotonic() + _DELAY_S
        self._keep_alive: KeepAlive | None = None
        self._tasks = PeriodicTasks(f"weft attachment of {name}", [self._attach])
        self._tasks.start()

    def close(self) -> None:
        """End the attachment, if there is one. One that is opened too late for this is garbage-collected."""
        self._tasks.stop()
        if self._keep_alive is not None:
            self._keep_alive.close()

    def _attach(self) -> float | None:
        if (left_s := self._due_s - time.monotonic()) > 0:
            return left_s
        try:
            self._keep_alive = KeepAlive(self._session, self._name)
        except RegionNotFound:
            pass
        except WeftError as failure:
            _log.info("array %r could not be attached yet: %s", self._name, failure)
            return LEASE_RENEW_MS / 1000
        return None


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
