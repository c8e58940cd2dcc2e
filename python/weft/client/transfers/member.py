"""Makes this process a node of the cluster: an endpoint that others find by name and reach by the best transport.

    with weft.connect() as cluster, cluster.join("decode-1") as member:
        peer = member.peer("prefill-0")                        # by ipc, rdma or tcp: what both ends registered
        peer.read_now(advert, into)

A member lends no memory. It registers its address and, if the process has an RDMA device, the RDMA half of its record.
It sends heartbeats like any node. Each heartbeat waits at the coordinator until some endpoint has changed, so members
soon switch to RDMA when a peer registers it, and back to TCP when the peer registers that. The heartbeats report each
peer's transport, the bytes moved and why no better transport is used, which `weft status` shows.

One thread sends heartbeats. The other switches transports and checks this process's device. While the coordinator is
unavailable, chosen transports stay in use, and broken connections continue over TCP.
"""

import atexit
import contextlib
import heapq
import logging
import os
import socket
import threading
import time
import weakref
from collections.abc import Callable
from functools import partial
from typing import Final

from weft import config
from weft.api.client.coordinator_api import CoordinatorApi
from weft.api.heartbeat import ALL_ENDPOINTS_MAX, BEAT_WAIT_MS, PEERS_REPORTED_MAX, BeatBody, Observations, PeerReport
from weft.api.nodes import NodeBody
from weft.client.connection.announced_address import choose_addresses, find_host
from weft.client.connection.endpoint import transport_settings
from weft.client.connection.security import rdma_choice
from weft.client.connection.session import Session
from weft.client.regions import worker_exit
from weft.dataplane.endpoint import Endpoint, Peer
from weft.dataplane.peer_transports import PeerTransports, TransportReport
from weft.dataplane.rdma import OFF, RDMA_CHECK_MS, RdmaRecord, prepare_rdma
from weft.dataplane.tls import uses_tls
from weft.dataplane.transport_selection import TRANSPORT_CHECK_MS, RegisteredEndpoint
from weft.model.constants import ERROR_LENGTH_MAX
from weft.model.durations import required_timeout_in_ms, timeout_in_ms
from weft.model.errors import (
    Closed,
    ClusterNotFound,
    IncarnationRetired,
    Misconfigured,
    NodeExists,
    NodeNotFound,
    NotSupported,
    WeftError,
)
from weft.model.ids import Incarnation, format_incarnation, parse_node_id
from weft.runtime.closing import Closeable

_log = logging.getLogger(__name__)

# Deadline of one request; the next heartbeat repeats it anyway.
_TIMEOUT_S: Final = 2.0
# Pause while the coordinator is unavailable; it doubles from the first to the longest.
_PAUSE_FIRST_S: Final = 0.1
_PAUSE_LONGEST_S: Final = 5.0
# How long `close` waits for a busy thread. Both are daemons and may outlive it.
_STOP_S: Final = 1.0
_JOIN_CHECK_S: Final = 0.1
# A member of a large cluster asks for up to this many records one by one. With more peers, it follows all changes.
_FOLLOWED_MAX: Final = 8


class Member(Closeable):
    """This process's cluster membership. Returned by `Cluster.join`; a context manager that deregisters."""

    def __init__(
        self,
        session: Session,
        endpoint: Endpoint,
        transports: PeerTransports,
        *,
        host: str,
        rdma: str,
        find_host: Callable[[], str] | None = None,
    ) -> None:
        """`host` is announced. `find_host` returns the address to announce now; without it, that never changes."""
        self.endpoint: Final = endpoint
        """Registers memory, receives notifications, and accepts connections from peers."""
        self._session = session
        self._coordinator: CoordinatorApi = session.coordinator
        self._transports = transports
        self._host = host
        self._find_host = find_host
        self._rdma_choice = rdma
        self._rdma: RdmaRecord | None = None
        self._published: tuple[str, RdmaRecord | None] = (host, None)
        self._registering = threading.Lock()
        self._cluster_id = endpoint.cluster_id.hex()
        self._generation = 0
        self._next_wait_ms = BEAT_WAIT_MS
        self._endpoints_version: int | None = None
        self._peer_names = {self.name}
        """The nodes that this member has dealt with. In a large cluster, it follows only their records."""
        self._is_large = False
        self._refreshing = threading.Lock()
        self._process_id = os.getpid()
        self._is_retired = False
        """Whether the name is another process's by now."""
        self._stopped = threading.Event()
        self._news = threading.Event()
        self._threads = [
            threading.Thread(target=work, name=f"weft-{work.__name__.strip('_')}", daemon=True)
            for work in (self._heartbeat_loop, self._maintenance_loop)
        ]

    def __repr__(self) -> str:
        return f"<Member {self.name!r}, {'closed' if self._stopped.is_set() else f'at {self._host}'}>"

    @property
    def name(self) -> str:
        """The name of this process in the cluster."""
        return self.endpoint.name

    def peer(self, name: str, *, timeout: float | None = None) -> Peer:
        """Return the connection to another node's endpoint. It always uses the best transport available.

        Args:
            name: The name with which that node joined.
            timeout: How many seconds to wait for that node to join, and then for the connection. Without it, the node
                must have joined already.

        Raises:
            EndpointNotFound: No such node has registered an endpoint.
            Unreachable: Its endpoint cannot be reached.

        >>> with cluster.join("prefill"), cluster.join("decode") as member:
        ...     member.peer("prefill").name
        'prefill'
        """
        timeout_ms = timeout_in_ms(timeout)
        deadline_s = time.monotonic() + (timeout or 0)
        self._note_peer(name)
        while not self._transports.knows(name):
            self._refresh_records()
            if self._transports.knows(name) or (left_s := deadline_s - time.monotonic()) <= 0:
                break
            if self._stopped.wait(min(_JOIN_CHECK_S, left_s)):
                raise Closed(f"member {self.name} was closed while it waited for {name}")
        return self._transports.peer(name, timeout_ms=timeout_ms)

    def accept(self, *, timeout: float) -> Peer | None:
        """Wait for a node to connect, and return the connection to it.

        Args:
            timeout: Return None after this many seconds. It is required.

        Raises:
            BadArgument: No timeout is given.
            Unreachable: The node is already gone, or cannot be reached from here. The next call returns the next one.
            Closed: The member was closed.

        >>> with cluster.join("prefill") as prefill, cluster.join("decode") as decode:
        ...     peer = decode.peer("prefill")
        ...     prefill.accept(timeout=10).name
        'decode'
        """
        return self._transports.accept(required_timeout_in_ms(timeout), self._look_up_caller)

    def transports(self) -> list[TransportReport]:
        """Report each peer's transport, its byte counts, and why faster transports were ruled out.

        >>> with cluster.join("prefill"), cluster.join("decode") as member:
        ...     peer = member.peer("prefill")
        ...     [report.name for report in member.transports()]
        ['prefill']
        """
        return self._transports.reports()

    def use_rdma(self) -> RdmaRecord:
        """Start using this process's RDMA device, and register it so that peers switch to it. Repeating is harmless.

        A member does so by itself, at the start and periodically. Raises NotSupported without a device.
        """
        with self._registering:
            self._rdma_choice = config.rdma_choice(os.environ) if self._rdma_choice == OFF else self._rdma_choice
            if (state := prepare_rdma(self._rdma_choice)).device is None:
                raise NotSupported(f"this process has no RDMA device: {state.reason}")
            record = self.endpoint.use_rdma()
            assert record is not None, "a device is in use"
            self._rdma = record
            self._publish()
            return record

    def drop_rdma(self, why: str = "requested by the program") -> None:
        """Stop using RDMA and register a TCP endpoint, so that peers fall back to TCP. RDMA stays off afterwards."""
        self._rdma_choice = OFF
        self._disable_rdma(why)

    def close(self) -> None:
        """Leave the cluster and close all connections; in-flight transfers fail with `Closed`. Idempotent."""
        if self._stopped.is_set():
            return
        atexit.unregister(self._exit)
        self._leave()
        for thread in self._threads:
            if thread.is_alive() and thread is not threading.current_thread():
                thread.join(_STOP_S)
        self.endpoint.close()

    def start(self) -> None:
        """Register with the cluster and start the heartbeats. Raises the reason if the cluster refuses this."""
        self._register()
        self._refresh_records()
        for thread in self._threads:
            thread.start()
        atexit.register(self._exit)
        worker_exit.remember(self, partial(_exit_if_alive, weakref.ref(self)))

    def _exit(self) -> None:
        """A program may end without `close`. A forked child must not remove its parent's node."""
        if os.getpid() == self._process_id and not self._stopped.is_set():
            self._leave()

    def _leave(self) -> None:
        self._stopped.set()
        self._news.set()
        if not self._is_retired:
            with contextlib.suppress(WeftError):
                self._session.ask(self._coordinator.leave(self.name, _TIMEOUT_S))

    def _register(self) -> None:
        """Join the cluster and register the endpoint, even if the name exists from an earlier run."""
        with self._registering:
            self._enable_rdma()
            body = NodeBody(
                node_id=self.name,
                hostname=socket.gethostname(),
                ip_address=self._host,
                cpu_count=0,
                memory_mb=0,
                status="active",
            )
            try:
                self._session.ask(self._coordinator.join(body))
            except NodeExists:
                # Sent before the endpoint is replaced: if another process runs under this name, this one is refused.
                self._session.ask(self._coordinator.beat(self.name, self._body(0)))
            self._register_endpoint()

    def _register_endpoint(self) -> None:
        host, record, (_, port) = self._host, self._rdma, self.endpoint.address
        self._session.ask(self._coordinator.publish_endpoint(self.name, host, port, record))
        self._published = (host, record)

    def _enable_rdma(self) -> bool:
        """Start using a device, if there is one and it is allowed. Returns whether that changed anything."""
        if self._rdma_choice == OFF or self._rdma is not None or prepare_rdma(self._rdma_choice).device is None:
            return False
        try:
            self._rdma = self.endpoint.use_rdma()
        except NotSupported as error:
            _log.info("RDMA is not used: %s", error)
        return self._rdma is not None

    def _disable_rdma(self, why: str) -> None:
        with self._registering:
            self._rdma = None
            if self.endpoint.drop_rdma():
                _log.warning("%s stops using RDMA: %s", self.name, why)
            self._publish()

    def _publish(self) -> None:
        """Register the current address and device if the endpoint record differs. Raises request errors."""
        if self._find_host is not None:
            with contextlib.suppress(Misconfigured):  # Without a network, the address stays.
                self._host = self._find_host()
        if (self._host, self._rdma) != self._published:
            self._register_endpoint()

    def _look_up_caller(self, name: str) -> None:
        self._note_peer(name)
        if self._is_large and not self._transports.knows(name):
            self._endpoints_version = None  # If this request fails, the next heartbeat repeats it.
            with contextlib.suppress(WeftError):
                self._refresh_records()

    def _note_peer(self, name: str) -> None:
        if len(self._peer_names) <= _FOLLOWED_MAX:
            self._peer_names.add(name)

    def _refresh_records(self) -> int:
        """Fetch the current endpoint records, and return their version, or 0 if it is not known."""
        with self._refreshing:
            if self._is_large and len(names := self._peer_names.copy()) <= _FOLLOWED_MAX:
                version, records = 0, self._session.endpoint_records_of(names)
            else:
                version, records = self._session.versioned_endpoint_records()
                self._is_large = len(records) > ALL_ENDPOINTS_MAX
            self._transports.learn(records)
        self._news.set()
        return version

    def _heartbeat_loop(self) -> None:
        wait_ms, pause_s = 0, _PAUSE_FIRST_S
        while not self._stopped.is_set():
            try:
                self._beat(wait_ms)
            except IncarnationRetired as error:
                _log.error("another process uses the name %s now; existing connections stay: %s", self.name, error)
                self._is_retired = True
                return
            except WeftError as error:
                if not self._stopped.is_set():
                    _log.info("a heartbeat of %s failed: %s", self.name, error)
                    self._stopped.wait(pause_s)
                    pause_s = min(2 * pause_s, _PAUSE_LONGEST_S)
            except Exception:
                # This is a defect. It is logged, and the heartbeats go on.
                _log.exception("a heartbeat of %s failed", self.name)
                self._stopped.wait(_PAUSE_LONGEST_S)
            else:
                wait_ms, pause_s = self._next_wait_ms, _PAUSE_FIRST_S

    def _beat(self, wait_ms: int) -> None:
        try:
            reply = self._session.ask(self._coordinator.beat(self.name, self._body(wait_ms), _TIMEOUT_S))
        except NodeNotFound, ClusterNotFound:
            if not self._stopped.wait(_PAUSE_FIRST_S):
                # The node was removed, or the coordinator lost its log: register again.
                self._register()
            return
        if reply.cluster_id != self._cluster_id:
            raise IncarnationRetired("the coordinator now serves another cluster; join that one", node_id=self.name)
        self._generation = reply.generation
        self._next_wait_ms = max(BEAT_WAIT_MS, reply.next_wait_ms)
        if reply.endpoints_version != self._endpoints_version:
            # A follower may answer with an older list. Then the next heartbeat asks again.
            self._endpoints_version = self._refresh_records() or reply.endpoints_version

    def _body(self, wait_ms: int) -> BeatBody:
        return BeatBody(
            incarnation=format_incarnation(Incarnation(self.endpoint.incarnation)),
            generation=self._generation,
            wait_ms=wait_ms,
            observations=Observations(lend_bytes=0, peers=[_peer_report(peer) for peer in self._busiest_peers()]),
        )

    def _busiest_peers(self) -> list[TransportReport]:
        """The peers that a heartbeat reports: those with the most bytes moved."""
        measured = [peer for peer in self.transports() if peer.distance is not None]
        return heapq.nlargest(PEERS_REPORTED_MAX, measured, key=lambda peer: sum(peer.moved_bytes.values()))

    def _maintenance_loop(self) -> None:
        since_search_ms = 0
        while not self._stopped.is_set():
            if not self._news.wait(TRANSPORT_CHECK_MS / 1_000):
                since_search_ms += TRANSPORT_CHECK_MS
            self._news.clear()
            if self._stopped.is_set():
                return
            try:
                self._check_rdma(search=since_search_ms >= RDMA_CHECK_MS)
                self._transports.maintain()
            except WeftError as error:
                _log.info("%s could not check its transports: %s", self.name, error)
            except Exception:
                _log.exception("%s could not check its transports", self.name)
            if since_search_ms >= RDMA_CHECK_MS:
                since_search_ms = 0

    def _check_rdma(self, *, search: bool) -> None:
        """Stop using a lost device, and with `search` look for a new one."""
        if (trouble := self.endpoint.rdma_trouble) is not None:
            self._disable_rdma(trouble)
            return
        with self._registering:
            if search:
                self._enable_rdma()
            # Also publishes another address, and an earlier change that could not be registered then.
            self._publish()


def join(session: Session, name: str, *, host: str | None, port: int) -> Member:
    """Listen, register with the cluster, and start the heartbeats. On an error everything is closed again."""
    name = str(parse_node_id(name, "name"))
    cluster_id = session.ask(session.coordinator.cluster_id())
    congestion, asked = transport_settings()
    listen = config.every_address() if host is None and _has_other_machines(session) else None
    addresses = choose_addresses(session.url, host, listen)
    endpoint = Endpoint.listen(
        secret=session.secret,
        name=name,
        host=addresses.listen_host,
        port=port,
        cluster_id=cluster_id,
        congestion=congestion,
        transport=asked,
    )
    own = RegisteredEndpoint(name=name, host=addresses.host, port=endpoint.address[1])
    transports = PeerTransports(endpoint, own, only=asked)
    rdma = rdma_choice(os.environ) if asked in (None, "rdma") else OFF
    member = Member(
        session,
        endpoint,
        transports,
        host=addresses.host,
        rdma=rdma,
        find_host=(lambda: find_host(session.url, host)) if addresses.changes else None,
    )
    try:
        member.start()
    except BaseException:
        endpoint.close()
        raise
    return member


def _exit_if_alive(reference: "weakref.ref[Member]") -> None:
    if (member := reference()) is not None:
        member._exit()  # noqa: SLF001


def _peer_report(peer: TransportReport) -> PeerReport:
    assert peer.distance is not None, "only what was measured is reported"
    return PeerReport(
        node_id=peer.name,
        transport=peer.transport,
        tls=uses_tls(),
        rtt_us=round(peer.distance.rtt_us, 1),
        tier=peer.distance.tier,
        moved_bytes=dict(peer.moved_bytes),
        reasons=[reason[:ERROR_LENGTH_MAX] for reason in peer.reasons],
    )


def _has_other_machines(session: Session) -> bool:
    """Whether other machines can take part: some node announces an address that they reach."""
    records = session.ask(session.coordinator.endpoints()).endpoints.values()
    return any(record.tcp_addr and not config.is_loopback(record.tcp_addr) for record in records)
