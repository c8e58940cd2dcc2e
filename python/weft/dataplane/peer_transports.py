"""Keeps each peer of an endpoint on the best transport, also when another one becomes the best.

Endpoint records come from the coordinator and are stored by `learn`. `maintain` compares them with the transports in
use and switches the peers whose choice has changed. Running transfers finish on the old transport and new ones use the
new one, so switching fails none. Every `maintain` also retries broken transports, as often as the engine allows. Each
choice is logged once, with the reasons against better transports.

A record may arrive late. The engine then notices the lost queue pair first and uses TCP, and the record follows. When a
peer restarts as another process, its record has a newer version. Switching to TCP shows which process answers, and the
connection to the old one is closed.
"""

import logging
import math
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from msgspec import Struct

from weft.dataplane.connector import connect_by_tcp, use_best_transport
from weft.dataplane.endpoint import Endpoint, Peer
from weft.dataplane.gpu_memory import gpu_notes
from weft.dataplane.rdma import report_rdma
from weft.dataplane.transport_selection import Choice, Proximity, RegisteredEndpoint, choose
from weft.model.errors import EndpointNotFound, ExtentLost, WeftError

_log = logging.getLogger(__name__)

# The pause before a transport is tried again that never came up. It doubles, as the engine's does for one that broke.
_PAUSE_FIRST_S: Final = 5.0
_PAUSE_LONGEST_S: Final = 60.0


class PeerDistance(Struct, frozen=True, kw_only=True):
    """A peer's minimum RTT, and its class: fast (under 150 µs), standard (under 500 µs) or slow."""

    rtt_us: float
    tier: str


class TransportReport(Struct, frozen=True, kw_only=True):
    """The transport to one peer, the bytes moved by each transport, and why no better one is used.

    With several connections to one node, the newest determines the transport, and the bytes include all of them, also
    closed ones. If only the distance to a node was measured, it shows the transport that a connection would use.
    """

    name: str
    transport: str
    moved_bytes: Mapping[str, int]
    reasons: tuple[str, ...]
    distance: PeerDistance | None


class _Connection:
    """A peer, its chosen transport, and the records on which the choice was based."""

    def __init__(self, peer: Peer) -> None:
        self.peer = peer
        self.choice = Choice(peer=peer.name, transport="tcp")
        self.chosen_for: tuple[RegisteredEndpoint, RegisteredEndpoint] | None = None
        self.distance: PeerDistance | None = None
        self.trouble: str | None = None
        self.choose_again_at_s = math.inf
        self._pause_s = _PAUSE_FIRST_S

    def plan_next_choice(self, *, is_best: bool) -> None:
        """The engine retries only a transport that has worked. One that failed at once needs another choice."""
        self.choose_again_at_s = math.inf if is_best else time.monotonic() + self._pause_s
        self._pause_s = _PAUSE_FIRST_S if is_best else min(2 * self._pause_s, _PAUSE_LONGEST_S)


class PeerTransports:
    """The connections of one endpoint. Threads may share it; only one at a time chooses transports."""

    def __init__(
        self,
        endpoint: Endpoint,
        own: RegisteredEndpoint,
        *,
        only: str | None = None,
        unusable: Mapping[str, str] | None = None,
        log: Callable[[str], None] = _log.info,
    ) -> None:
        """`only` restricts the choice to one transport. `unusable` are transports that this endpoint cannot use, and
        why. `log` gets each choice, and what breaks, as a sentence.
        """
        self._endpoint = endpoint
        self._only = only
        self._unusable = unusable or {}
        self._log = log
        self._logged: dict[str, str] = {}
        self._closed_bytes: dict[str, dict[str, int]] = {}
        self._last_closed: dict[str, _Connection] = {}
        self._lock = threading.Lock()
        self._choosing = threading.Lock()
        self._own = own
        self._records: Mapping[str, RegisteredEndpoint] = {}
        self._connections: dict[str, list[_Connection]] = {}
        self._proximity: dict[tuple[str, int], Proximity] = {}

    def learn(self, records: Mapping[str, RegisteredEndpoint]) -> None:
        """Update the endpoint records, including this endpoint's own. The next `maintain` applies them."""
        with self._lock:
            self._records = records
            for name in [name for name in self._closed_bytes if name not in records]:
                del self._closed_bytes[name], self._last_closed[name]
            self._own = records.get(self._own.name, self._own)
            listening = {(record.host, record.port) for record in records.values()}
            for where in [where for where in self._proximity if where not in listening]:
                del self._proximity[where]

    def record_proximity(self, host: str, port: int, proximity: Proximity) -> None:
        """Record what is known about the process at an address, for reports on peers without a connection."""
        with self._lock:
            self._proximity[host, port] = proximity

    def knows(self, name: str, host: str | None = None, port: int | None = None) -> bool:
        """Whether a node of this name has an endpoint record and, if given, this address."""
        record = self._records.get(name)
        return record is not None and (host is None or (record.host, record.port) == (host, port))

    def peer(self, name: str, *, timeout_ms: int | None = None) -> Peer:
        """The connection to a node, by the best transport. Raises `EndpointNotFound`, and connection errors."""
        if (known := self._current(name)) is not None:
            return known
        with self._choosing:
            # Another thread may have connected meanwhile.
            if (known := self._current(name)) is not None:
                return known
            return self._connect(name, timeout_ms)

    def connect(self, name: str, *, timeout_ms: int | None = None) -> Peer:
        """Like `peer`, but always a new connection, which the caller closes."""
        with self._choosing:
            return self._connect(name, timeout_ms)

    def connect_unregistered(self, theirs: RegisteredEndpoint) -> Peer:
        """Connect to a node at a given address, before its record is known, by the same rules."""
        peer = connect_by_tcp(self._endpoint, theirs)
        try:
            choice = use_best_transport(peer, self._own, theirs, only=self._only, unusable=self._unusable)
        except BaseException:
            peer.close()
            raise
        sentence = f"{choice} ({theirs.host}:{theirs.port}), before its record is known"
        if self._logged.get(theirs.name) != sentence:
            self._logged[theirs.name] = sentence
            self._log(sentence)
        return peer

    def accept(self, timeout_ms: int, on_name: Callable[[str], None] = lambda _: None) -> Peer | None:
        """The next peer that connected, by the best transport. None after the timeout.

        `on_name` gets the peer's name before the transport is chosen, so that it can fetch a missing record.
        """
        peer = self._endpoint.accept(timeout=timeout_ms / 1000, plainly=True)
        if peer is None:
            return None
        on_name(peer.name)
        with self._choosing:
            return self._keep(peer)

    def _connect(self, name: str, timeout_ms: int | None) -> Peer:
        record = self._records.get(name)
        if record is None:
            raise EndpointNotFound(f"no endpoint is registered for node {name}", node_id=name)
        return self._keep(connect_by_tcp(self._endpoint, record, timeout_ms=timeout_ms))

    def maintain(self) -> None:
        """Switch the peers whose records have changed, and retry what broke. May wait for each peer for a while."""
        # Several lanes may report the same problem.
        for sentence in dict.fromkeys((report_rdma() or {}).get("said", ())):
            self._log(sentence)
        for name in list(self._connections):
            with self._choosing:
                for connection in self._open(name):
                    self._maintain_connection(connection)

    def reports(self) -> list[TransportReport]:
        """One report for each registered peer that was connected or measured."""
        reports: list[TransportReport] = self._unconnected()
        notes = gpu_notes()
        for name in sorted({*self._connections, *self._last_closed}):
            connections = self._open(name)
            newest = connections[-1] if connections else self._last_closed.get(name)
            if newest is None or not self.knows(name):
                continue
            report = TransportReport(
                name=name,
                transport=newest.peer.transport,
                moved_bytes=_sum_by_transport(
                    [self._closed_bytes.get(name, {}), *(connection.peer.moved_bytes for connection in connections)]
                ),
                reasons=(*_reasons(newest), *notes),
                distance=next(
                    (connection.distance for connection in (*connections, newest) if connection.distance is not None),
                    None,
                ),
            )
            reports.append(report)
            # The notes concern the process, not this peer, so one report is enough.
            notes = ()
        return reports

    def _unconnected(self) -> list[TransportReport]:
        """Report on peers without a connection, with the transport that would be chosen."""
        with self._lock:
            ours, known = self._own, {*self._connections, *self._last_closed, self._own.name}
            measured = [
                (theirs, self._proximity[theirs.host, theirs.port])
                for name, theirs in sorted(self._records.items())
                if name not in known and (theirs.host, theirs.port) in self._proximity
            ]
        chosen = [
            choose(ours, theirs, proximity, only=self._only, failed=self._unusable) for theirs, proximity in measured
        ]
        return [
            TransportReport(
                name=choice.peer, transport=choice.transport, moved_bytes={}, reasons=choice.reasons, distance=None
            )
            for choice in chosen
        ]

    def _open(self, name: str) -> list[_Connection]:
        """The open connections to a node. Keeps the byte counts of closed ones."""
        with self._lock:
            connections = self._connections.get(name, [])
            left = [connection for connection in connections if not connection.peer.is_closed]
            for connection in connections:
                if connection.peer.is_closed:
                    self._closed_bytes[name] = _sum_by_transport(
                        (self._closed_bytes.get(name, {}), connection.peer.moved_bytes)
                    )
                    self._last_closed[name] = connection
            if left:
                self._connections[name] = left
            else:
                self._connections.pop(name, None)
            return left

    def _current(self, name: str) -> Peer | None:
        """The peer at its node's registered address."""
        record = self._records.get(name)
        for connection in self._open(name):
            if record is None or connection.peer.address == (record.host, record.port):
                return connection.peer
        return None

    def _keep(self, peer: Peer) -> Peer:
        connection = _Connection(peer)
        self._maintain_connection(connection, is_new=True)
        with self._lock:
            self._connections.setdefault(peer.name, []).append(connection)
        return peer

    def _maintain_connection(self, connection: _Connection, *, is_new: bool = False) -> None:
        with self._lock:
            ours, theirs = self._own, self._records.get(connection.peer.name)
        # A peer without a record stays as it is; its own connections show when it is gone.
        if theirs is not None and not is_new and connection.peer.address != (theirs.host, theirs.port):
            self._check_old_address(connection, theirs)
        elif theirs is not None and (
            connection.chosen_for != (ours, theirs) or time.monotonic() >= connection.choose_again_at_s
        ):
            self._choose_again(connection, ours, theirs, is_new=is_new)
        elif connection.peer.wanted not in ("tcp", connection.peer.transport):
            self._try_again(connection)
        elif connection.trouble is not None:
            connection.trouble = None
            self._log(f"{connection.peer.name} is reached by {connection.peer.transport} again")
        if theirs is not None and connection.distance is None and not connection.peer.is_closed:
            try:
                rtt_us, tier = self._endpoint.measure(theirs.host, theirs.port)
                connection.distance = PeerDistance(rtt_us=rtt_us, tier=tier)
            except WeftError as error:
                _log.debug("%s could not be measured: %s", connection.peer.name, error)

    def _choose_again(
        self, connection: _Connection, ours: RegisteredEndpoint, theirs: RegisteredEndpoint, *, is_new: bool
    ) -> None:
        """Switch a peer to the best transport that works now."""
        peer, before = connection.peer, connection.chosen_for

        def is_in_use(choice: Choice) -> bool:
            return self._is_current(connection, choice, ours, theirs) or (is_new and choice.transport == "tcp")

        try:
            choice = use_best_transport(
                peer, ours, theirs, only=self._only, unusable=self._unusable, is_in_use=is_in_use
            )
        except ExtentLost:
            self._log(f"{peer.name} has restarted as another process; connect to it again")
            peer.close()
            return
        except WeftError as error:
            # The peer does not answer at the moment; the next `maintain` tries again.
            _log.debug("%s could not be queried: %s", peer.name, error)
            return
        connection.chosen_for, connection.trouble = (ours, theirs), None
        if before is not None and before[1] != theirs:
            connection.distance = None
        connection.choice = choice
        best = choose(ours, theirs, peer.meeting, only=self._only, failed=self._unusable)
        connection.plan_next_choice(is_best=choice.transport == best.transport)
        host, port = peer.address
        sentence = f"{choice} ({host}:{port})"
        if self._logged.get(peer.name) != sentence:
            # Logged once for each peer, however often this process connects to it.
            self._logged[peer.name] = sentence
            self._log(sentence)

    def _check_old_address(self, connection: _Connection, theirs: RegisteredEndpoint) -> None:
        """The node is registered at another address, usually because its old process ended. Closes the connection if
        so.
        """
        peer = connection.peer
        try:
            peer.switch_transport("tcp")
        except WeftError:
            now, before = f"{theirs.host}:{theirs.port}", f"{peer.address[0]}:{peer.address[1]}"
            self._log(f"{peer.name} is now registered at {now}; closing the connection to {before}")
            peer.close()

    def _is_current(
        self, connection: _Connection, choice: Choice, ours: RegisteredEndpoint, theirs: RegisteredEndpoint
    ) -> bool:
        """Whether the peer already uses this choice, made for its current record and our current device."""
        if connection.chosen_for is None or connection.chosen_for[1] != theirs:
            return False
        same_device = choice.transport != "rdma" or connection.chosen_for[0].rdma == ours.rdma
        return same_device and choice.transport == connection.peer.wanted == connection.peer.transport

    def _try_again(self, connection: _Connection) -> None:
        """The transport broke, or failed for the last lane. TCP is used meanwhile, which is logged once."""
        peer = connection.peer
        if connection.trouble is None:
            connection.trouble = peer.trouble or "its last lane failed to connect"
            self._log(
                f"{peer.wanted} not used with {peer.name} for now, falling back to {peer.transport}: "
                f"{connection.trouble}"
            )
        if peer.retry_transport():
            connection.trouble = None
            self._log(f"{peer.name} is reached by {peer.transport} again")


def _reasons(connection: _Connection) -> tuple[str, ...]:
    wanted, used = connection.peer.wanted, connection.peer.transport
    if wanted in ("tcp", used):
        return connection.choice.reasons
    trouble = connection.peer.trouble or connection.trouble or "its last lane failed to connect"
    return (*connection.choice.reasons, f"{wanted} not used with {connection.peer.name} for now: {trouble}")


def _sum_by_transport(counts: Iterable[Mapping[str, int]]) -> dict[str, int]:
    sums: dict[str, int] = {}
    for count in counts:
        for transport, moved in count.items():
            sums[transport] = sums.get(transport, 0) + moved
    return sums
