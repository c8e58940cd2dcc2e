"""What regions, objects and members of one cluster share: the coordinator, the secret and an endpoint."""

import contextlib
import os
import socket
import threading
import weakref
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from weft import config
from weft.api.client.coordinator_api import TIMEOUT_S, CoordinatorApi, endpoint_records
from weft.api.client.endpoint_list import Directory
from weft.api.client.flow import Flow, run
from weft.api.client.followed_keyring import FollowedKeyring
from weft.api.client.interfaces import Rng, SyncClock, SyncHttp
from weft.api.client.system_clock import SyncSystemClock, system_rng
from weft.client.connection.endpoint import client_endpoint
from weft.client.connection.local_nodes import prefer_loopback
from weft.dataplane.connector import Connector
from weft.dataplane.endpoint import Endpoint
from weft.dataplane.transport_selection import RegisteredEndpoint
from weft.model.errors import BadArgument, EndpointNotFound, InvalidField, NodeNotFound
from weft.model.ids import parse_node_id
from weft.runtime import forked_children
from weft.runtime.closing import Closeable


class Leased(Protocol):
    """An attachment, which ends when its session is closed. `Attachment` explains both members."""

    @property
    def has_arrays(self) -> bool:
        """Whether arrays keep it open."""

    def finish(self) -> None:
        """End it."""


class Session(Closeable):
    """A connection to one cluster. Threads may share it. As a context manager it closes its connections."""

    def __init__(
        self,
        http: SyncHttp,
        *,
        url: str,
        secret: bytes | None,
        token: str | Callable[[], str | None] | None,
        holder: str | None,
        others: Sequence[str] = (),
        timeout_s: float = TIMEOUT_S,
        outage_timeout_s: float = 0.0,
        clock: SyncClock | None = None,
        rng: Rng | None = None,
    ) -> None:
        self._http = http
        self.outage_timeout_s = outage_timeout_s
        self._url, self._others = url, others
        self._keyring = None if secret is None else FollowedKeyring(os.environ, secret)
        self._is_secret_given = secret is not None
        self._holder = holder
        self._clock = clock or SyncSystemClock()
        self._rng = rng or system_rng()
        self.coordinator = CoordinatorApi(token, timeout_s)
        self.attachments: weakref.WeakSet[Leased] = weakref.WeakSet()
        self.creates_arrays = False
        """Whether the last array that was opened with a shape was new."""
        self.on_close: list[Callable[[], None]] = []
        """Called before the endpoint is closed."""
        self._caller: tuple[Endpoint, Connector] | None = None
        self._endpoint_lock = threading.Lock()
        self._directory = Directory()
        # Without `close`, connections are closed when the session is collected or the program ends. Attachments are
        # created after their cluster, so at exit they release their leases first.
        self._close_http = weakref.finalize(self, http.close)
        forked_children.remember(self)

    @property
    def is_closed(self) -> bool:
        """Whether the connections to the coordinator are closed."""
        return not self._close_http.alive

    @property
    def url(self) -> str:
        """The coordinator's URL."""
        return self._url

    @property
    def urls(self) -> tuple[str, ...]:
        """The URLs of all known coordinators, beginning with `url`."""
        return config.with_known_coordinators(os.environ, [self._url, *self._others])

    @property
    def holder(self) -> str:
        """The holder's name in attachments made here. The default names the current process, also in a forked child."""
        return self._holder or f"{socket.gethostname()}:{os.getpid()}"

    @property
    def secret(self) -> bytes:
        """The cluster's secret. Raises Misconfigured with the places that were searched."""
        if self._keyring is None or not self._is_secret_given:
            self._keyring = FollowedKeyring(os.environ, config.require_secret(os.environ))
        return self._keyring.now().current

    def follow_secret(self) -> None:
        """Notice a rotation, for a caller that may send no request to the coordinator for a long time."""
        if self._keyring is not None:
            self._keyring.now()

    @property
    def _secret(self) -> bytes | None:
        """The same if the program has given one."""
        return self.secret if self._is_secret_given else None

    def caller(self) -> Endpoint:
        """The endpoint used to reach nodes. Created on first use."""
        return self._client_endpoint()[0]

    def connector(self) -> Connector:
        """The connector to nodes, with their current endpoint records."""
        _, connector = self._client_endpoint()
        connector.learn(self.endpoint_records())
        return connector

    def endpoint_records(self) -> dict[str, RegisteredEndpoint]:
        """The current endpoint records of all nodes with a TCP address."""
        return self.versioned_endpoint_records()[1]

    def versioned_endpoint_records(self) -> tuple[int, dict[str, RegisteredEndpoint]]:
        """The version of those records, which is 0 if the coordinator names none, and the records."""
        listed = self.ask(self._directory.refresh(self.coordinator))
        return listed.version, prefer_loopback(endpoint_records(listed.endpoints))

    def endpoint_records_of(self, names: Iterable[str]) -> dict[str, RegisteredEndpoint]:
        """The records of those of these nodes that have one, with a request for each."""
        found = {}
        for name in names:
            with contextlib.suppress(NodeNotFound, EndpointNotFound, InvalidField, BadArgument):
                found[name] = self.ask(self.coordinator.endpoint(parse_node_id(name)))
        return prefer_loopback(endpoint_records(found))

    def _client_endpoint(self) -> tuple[Endpoint, Connector]:
        with self._endpoint_lock:
            if self._caller is None:
                cluster_id = self.ask(self.coordinator.cluster_id())
                self._caller = client_endpoint(name=self.holder, secret=self.secret, cluster_id=cluster_id)
            return self._caller

    def ask[T](self, flow: Flow[T]) -> T:
        """Run one of the coordinator's flows."""
        return run(flow, self._http, self._clock, self._rng)

    def close(self) -> None:
        """End open attachments as at the end of the program, and close the connections to the coordinator.

        Attachments that are open only for their arrays go on, with their connections, until those are deleted.
        """
        kept = [attachment for attachment in self.attachments if attachment.has_arrays]
        for attachment in list(self.attachments):
            if attachment not in kept:
                attachment.finish()
        if kept:
            return
        for close in self.on_close:
            close()
        with self._endpoint_lock:
            if self._caller is not None:
                self._caller[0].close()
                self._caller = None
        self._close_http()

    def inherit(self) -> None:
        """Reset the session in a forked child, because the endpoint belongs to its parent."""
        self._endpoint_lock = threading.Lock()
        self._directory = Directory()
        self._caller = None
