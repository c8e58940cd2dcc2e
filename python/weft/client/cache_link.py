"""Keeps a cache's native client supplied with the current lenders, and logs why a cache has only misses."""

import logging
import secrets
import threading
import time
import weakref
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final

from weft.api.caches import CacheInfo
from weft.api.client.flow import Flow
from weft.client.connection.endpoint import transport_settings
from weft.client.connection.local_nodes import prefer_loopback
from weft.client.connection.session import Session
from weft.dataplane import CacheClient
from weft.dataplane.transport_selection import RegisteredEndpoint
from weft.model.errors import CacheNotFound, ClusterNotFound, Failed, WeftError
from weft.model.ids import parse_region_name
from weft.runtime import forked_children
from weft.runtime.periodic import PeriodicTasks

REFRESH_S: Final = 2.0
"""How often the coordinator is asked for the lenders, and how long it may take."""
_OPEN_S: Final = 4.0
"""How long a program waits for a busy or restarting coordinator before it starts with misses."""
_FAILURES_LOGGED: Final = 3
"""A lender that may be restarting or busy is logged when so many attempts in a row have failed."""
_TRANSIENT: Final = frozenset({"timed_out", "disconnected", "unreachable"})

_log = logging.getLogger("weft.client.cache")
_of_parents: list[CacheClient] = []
"""The clients that a forked child has inherited. They are kept, so that nothing closes the parent's connections."""


class CacheLink:
    """One program's connections to the lenders of a cache. Creates the cache as soon as the coordinator responds.

    Raises only errors that waiting does not fix, such as a bad name or token.
    """

    def __init__(self, session: Session, name: str, size_bytes: int | None, timeout_ms: int) -> None:
        self.name = parse_region_name(name, noun="cache")
        self.pending_size_bytes = size_bytes
        """The size that the coordinator has yet to be told."""
        self.is_closed = False
        self._session, self._timeout_ms = session, timeout_ms
        self._is_defined = False
        self._info: CacheInfo | None = None
        self._asked_at_s = self._epoch_began_s = 0.0
        """When `_info` was asked for, and the latest time at which its epoch can have begun."""
        self._cluster_id: bytes | None = None
        self._caught_up_at_s = float("-inf")
        self._failures = Counter[str]()
        self._warned: set[str] = set()
        self._lock = threading.Lock()
        self._client = self._new_client()
        try:
            self._learn(_OPEN_S)
        except (Failed, ClusterNotFound) as error:
            _log.warning("cache %r returns only misses until the coordinator responds: %s", name, error)
        self._connect()
        self._start_refreshing()
        forked_children.remember(self)

    @property
    def lender_count(self) -> int:
        """How many lenders the coordinator last named."""
        return 0 if self._info is None else len(self._info.lenders)

    def call[T](self, request: Callable[[CacheClient], T]) -> T:
        """Run a request. Repeats it once if a lender knows that the cache was cleared or has other lenders."""
        info, result = self._info, request(self._client)
        if self._client.is_outdated():
            self._catch_up()
        is_same = self._info is info or _version(self._info) == _version(info)
        return result if is_same else request(self._client)

    def retire(self, change: Flow[object]) -> bool:
        """Have the coordinator give up the cache's id. Returns whether all lenders refuse that id by now."""
        if not self._is_defined:
            self._learn(None)
        self._try_learning()
        # The refresher must not give this client the new id first.
        old = self._new_client(self._info)
        self._session.ask(change)
        is_refused = old.retire() and not self.is_closed
        self._try_learning(is_deletion_news=False)
        return is_refused

    def close(self) -> None:
        """Close the connections."""
        self.is_closed = True
        for refresher in self._refreshers:
            refresher.stop()
        self._client.set_lenders(0, [])

    def inherit(self) -> None:
        """Use connections of its own in a forked child."""
        self._lock = threading.Lock()
        _of_parents.append(self._client)
        self._client = self._new_client(self._info)
        if not self.is_closed:
            self._start_refreshing()

    def _new_client(self, info: CacheInfo | None = None) -> CacheClient:
        """Before the cluster is known, a client without lenders. It checks arguments like any other."""
        client = CacheClient(
            cluster_id=self._cluster_id or bytes(16),
            secret=secrets.token_bytes(32) if self._cluster_id is None else self._session.secret,
            name=self._session.holder,
            incarnation=secrets.randbits(63) + 1,
            congestion=transport_settings()[0],
            timeout_ms=self._timeout_ms,
        )
        if info is not None:
            self._set_lenders(client, info)
        return client

    def _set_lenders(self, client: CacheClient, info: CacheInfo) -> None:
        records = prefer_loopback(
            {one.node_id: RegisteredEndpoint(name=one.node_id, host=one.host, port=one.port) for one in info.lenders}
        )
        lenders = [
            (one.node_id, records[one.node_id].host, one.port, one.weight, one.share_bytes) for one in info.lenders
        ]
        earlier = [(one.epoch, [*one.weights.items()]) for one in info.earlier]
        now_s = time.monotonic()
        ages_ms = int(1_000 * (now_s - self._epoch_began_s)), int(1_000 * (now_s - self._asked_at_s))
        client.set_lenders(info.cache_id, lenders, info.epoch, earlier, ages_ms)
        if self.is_closed:
            client.set_lenders(0, [])

    def _start_refreshing(self) -> None:
        """Two threads, so that an unresponsive lender does not delay the list without it."""
        # They must not keep a cache alive that its program has dropped.
        tasks = (
            partial(_refresh, self._session, weakref.WeakMethod(step)) for step in (self._try_learning, self._connect)
        )
        self._refreshers = [PeriodicTasks(f"weft cache {self.name}", [task]) for task in tasks]
        for refresher in self._refreshers:
            refresher.start()

    def _learn(self, timeout_s: float | None) -> None:
        """Ask the coordinator for the lenders. One thread at a time, so that no older answer replaces a newer one."""
        ask, coordinator = self._session.ask, self._session.coordinator
        with self._lock:
            asked_at_s = time.monotonic()
            if self._is_defined:
                info = ask(coordinator.cache(self.name, timeout_s))
            else:
                info = ask(coordinator.define_cache(self.name, self.pending_size_bytes, timeout_s))
                self._is_defined, self.pending_size_bytes = True, None
            # A cache with another id may belong to a cluster that was founded anew.
            if self._info is None or info.cache_id != self._info.cache_id:
                cluster_id = bytes.fromhex(ask(coordinator.cluster(timeout_s, members=False)).cluster_id)
                if cluster_id != self._cluster_id or self._info is None:
                    self._cluster_id = cluster_id
                    self._client = self._new_client()
            began_s = time.monotonic() - info.epoch_age_ms / 1_000
            # The age stays 0 while the coordinator's clock is behind the epoch.
            is_same_epoch = self._info is not None and self._info.epoch == info.epoch
            self._epoch_began_s = min(began_s, self._epoch_began_s) if is_same_epoch else began_s
            self._asked_at_s = asked_at_s
            self._set_lenders(self._client, info)
            self._info = info

    def _try_learning(self, *, is_deletion_news: bool = True) -> None:
        """As `_learn`. While the coordinator is down, the known lenders stay in use."""
        try:
            self._learn(REFRESH_S)
            self._warned.discard("")
        except CacheNotFound:
            if self._info is not None and is_deletion_news:
                _log.warning("cache %r was deleted; everything is a miss until it is created again", self.name)
            self._client.set_lenders(0, [])
            self._info = None
        except (Failed, ClusterNotFound) as error:
            _log.info("the lenders of cache %r could not be looked up: %s", self.name, error)
        except WeftError as error:
            self._warn_once("", f"cannot look up its lenders: {error}")

    def _catch_up(self) -> None:
        """Learn what a lender knows already. If the coordinator does not help, calls do not keep waiting for it."""
        if self._session.is_closed or time.monotonic() < self._caught_up_at_s + 5 * REFRESH_S:
            return
        self._try_learning()
        if self._client.is_outdated():
            self._caught_up_at_s = time.monotonic()

    def _connect(self) -> None:
        troubles = {node: (code, message) for node, code, message in self._client.connect()}
        self._failures = Counter({node: self._failures[node] + 1 for node in troubles})
        self._warned &= {"", *troubles}
        for node, (code, message) in troubles.items():
            if code not in _TRANSIENT or self._failures[node] >= _FAILURES_LOGGED:
                self._warn_once(node, f"returns only misses for lender {node}: {message}")

    def _warn_once(self, node: str, problem: str) -> None:
        """`node` is empty for the coordinator."""
        if node not in self._warned:
            self._warned.add(node)
            _log.warning("cache %r %s", self.name, problem)


def _version(info: CacheInfo | None) -> tuple[int, int] | None:
    return None if info is None else (info.cache_id, info.epoch)


def _refresh(session: Session, method: "weakref.WeakMethod[Callable[[], None]]") -> float | None:
    if session.is_closed or (step := method()) is None:
        return None
    step()
    return REFRESH_S
