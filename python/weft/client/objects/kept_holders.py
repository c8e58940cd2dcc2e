"""Keeps the connections to nodes between transfers of objects, because a new one costs more than a small transfer.

All kept connections are closed every few seconds. So an idle program uses none of a node's connections, and a busy one
follows changes of the endpoint records.

What if the node has restarted, or the network has dropped the connection meanwhile? Then it does not respond to the
first request, and the transfer is repeated on a new connection.
"""

import contextlib
import secrets
import threading
import weakref
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from weft.client.connection.session import Session
from weft.dataplane.connector import Connector
from weft.dataplane.object_store_client import Holder, retry_transfer
from weft.model.errors import BadArgument, Disconnected, TimedOut, WeftError
from weft.model.remedy import MTU_REMEDY
from weft.runtime import forked_children

_KEPT_S: Final = 10.0
"""A new connection takes a few milliseconds, so this costs a busy program less than 0.1% of its time for each node."""
_IDLE_MAX: Final = 64
"""Enough for twenty threads that put three replicas."""
_ERRAND_BITS: Final = 63


class _Connection(NamedTuple):
    """`period` is how often the kept connections had been closed when this one was made."""

    node_id: str
    holder: Holder
    period: int


class KeptHolders:
    """The connections of one session to object stores. Threads may share it; each connection serves one at a time."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._period = 0
        self.inherit()
        forked_children.remember(self)
        session.on_close.append(self._close)

    def inherit(self) -> None:
        """Begin without connections. In a forked child, the earlier ones belong to the parent."""
        # Reentrant, because a finalizer may store a file at any time.
        self._lock = threading.RLock()
        self._idle: list[_Connection] = []
        self._connector: Connector | None = None
        self._timer: threading.Timer | None = None

    def prepare(self, node_ids: Iterable[str]) -> None:
        """Update the endpoint records if one of these nodes needs a new connection. Raises the coordinator's errors."""
        if not {one.node_id for one in self._idle.copy()}.issuperset(node_ids):
            self._connector = self._session.connector()

    def use[T](self, node_id: str, work: Callable[[Holder, int], T]) -> T:
        """Run a transfer with a node, after `prepare`. `work` gets a connection and an errand, and may be repeated."""
        errand = secrets.randbits(_ERRAND_BITS)
        if (kept := self._take(node_id)) is not None:
            try:
                return self._run(kept, work, errand)
            except BadArgument:
                raise
            except WeftError as error:
                if kept.holder.is_confirmed and not isinstance(error, Disconnected):
                    raise
            self._connector = self._session.connector()
        # Another thread may have closed the session since `prepare`.
        connector = self._connector or self._session.connector()

        def attempt() -> T:
            holder = Holder(connector.connect(node_id), node_id)
            return self._run(_Connection(node_id, holder, self._period), work, errand)

        try:
            return retry_transfer(attempt)
        except (TimedOut, Disconnected) as error:
            if not connector.drops_large_packets(node_id):
                raise
            raise type(error)(f"small packets reach {node_id}, but large packets do not. {MTU_REMEDY}") from error

    def close_idle(self) -> None:
        """Close the kept connections now, and those in use after their transfers."""
        with self._lock:
            idle, self._idle = self._idle, []
            self._period += 1
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
        for connection in idle:
            connection.holder.close()

    def _close(self) -> None:
        """Drop the connector too: its endpoint keeps descriptors for as long as anything refers to it."""
        self.close_idle()
        self._connector = None

    def _take(self, node_id: str) -> _Connection | None:
        with self._lock:
            for connection in reversed(self._idle):
                if connection.node_id == node_id:
                    self._idle.remove(connection)
                    connection.holder.is_confirmed = False
                    return connection
        return None

    def _run[T](self, connection: _Connection, work: Callable[[Holder, int], T], errand: int) -> T:
        is_kept = False
        try:
            result = work(connection.holder, errand)
            is_kept = self._keep(connection)
            return result
        finally:
            if not is_kept:
                connection.holder.close()

    def _keep(self, connection: _Connection) -> bool:
        with self._lock:
            if connection.period != self._period or len(self._idle) >= _IDLE_MAX:
                return False
            self._idle.append(connection)
            if self._timer is None:
                timer = threading.Timer(_KEPT_S, _close_idle, [weakref.ref(self)])
                timer.name, timer.daemon = "weft object connections", True
                # Python starts no thread while it exits, and then the connections end with the process.
                with contextlib.suppress(RuntimeError):
                    timer.start()
                    self._timer = timer
            return True


def _close_idle(reference: weakref.ref[KeptHolders]) -> None:
    """The timer's task. A strong reference would keep a session open that the program has dropped."""
    if (holders := reference()) is not None:
        holders.close_idle()
