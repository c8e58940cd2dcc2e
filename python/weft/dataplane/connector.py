"""Connects to a peer: first over TCP, then by the transport that `transport_selection` chooses.

A process with lasting connections adapts them when records change (`peer_transports`). `Connector` serves processes
that connect only for a while, for example to put an object or read an extent. It makes a new connection each time,
chosen by the same rules and logged once for each node. Such a process lends nothing and is not registered; its own
device counts as registered.
"""

import logging
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from weft.dataplane.endpoint import Endpoint, Peer
from weft.dataplane.rdma import own_rdma
from weft.dataplane.tls import uses_tls
from weft.dataplane.transport_selection import Choice, RegisteredEndpoint, choose
from weft.model.errors import EndpointNotFound, ExtentLost, Unreachable, WeftError

_log = logging.getLogger(__name__)


def use_best_transport(
    peer: Peer,
    ours: RegisteredEndpoint,
    theirs: RegisteredEndpoint,
    *,
    only: str | None = None,
    unusable: Mapping[str, str] | None = None,
    is_in_use: Callable[[Choice], bool] | None = None,
) -> Choice:
    """Switch a peer to the best transport that works, and return the choice.

    `is_in_use` says whether the peer already uses a choice; a new peer uses TCP. Raises ExtentLost when another process
    answers, and the error of TCP when even that fails.
    """
    failed = dict(unusable or {})
    while True:
        choice = choose(ours, theirs, peer.meeting, only=only, failed=failed, tls=uses_tls())
        if choice.transport == "tcp" if is_in_use is None else is_in_use(choice):
            return choice
        try:
            peer.switch_transport(choice.transport, expected=theirs.rdma if choice.transport == "rdma" else None)
        except ExtentLost:
            raise
        except WeftError as error:
            if choice.transport == "tcp":
                raise
            failed[choice.transport] = str(error)
        else:
            return choice


_PROBE_S: Final = 2.0


def connect_by_tcp(endpoint: Endpoint, theirs: RegisteredEndpoint, *, timeout_ms: int | None = None) -> Peer:
    """Connect to a node by TCP. Raises Unreachable, also when another node answers at its registered address."""
    timeout = None if timeout_ms is None else timeout_ms / 1000
    peer = endpoint.connect((theirs.host, theirs.port), timeout=timeout, plainly=True)
    if peer.name != theirs.name:
        peer.close()
        raise Unreachable(
            f"{peer.name} responded at the address registered for {theirs.name}, {theirs.host}:{theirs.port}"
        )
    return peer


class Connector:
    """Connects an endpoint that does not listen to nodes. Threads may share it, and do not wait for each other."""

    def __init__(self, endpoint: Endpoint, *, only: str | None = None) -> None:
        """`only` restricts the choice to one transport."""
        self._endpoint: Final = endpoint
        self._only = only
        self._logged: dict[str, str] = {}
        self._records: Mapping[str, RegisteredEndpoint] = {}

    def learn(self, records: Mapping[str, RegisteredEndpoint]) -> None:
        """Update the endpoint records."""
        self._records = records

    def connect(self, name: str, *, timeout_ms: int | None = None) -> Peer:
        """Connect to a node by the best transport. The caller closes the connection.

        Raises EndpointNotFound for a node without an endpoint record, and connection errors.
        """
        theirs = self._records.get(name)
        if theirs is None:
            raise EndpointNotFound(f"no endpoint is registered for node {name}", node_id=name)
        peer = connect_by_tcp(self._endpoint, theirs, timeout_ms=timeout_ms)
        try:
            choice = use_best_transport(peer, client_record(self._endpoint.name, self._only), theirs, only=self._only)
        except BaseException:
            peer.close()
            raise
        sentence = f"{choice} ({theirs.host}:{theirs.port})"
        if self._logged.get(name) != sentence:
            self._logged[name] = sentence
            _log.info("%s", sentence)
        return peer

    def drops_large_packets(self, name: str) -> bool:
        """Whether a node answers small requests, but not large ones. Takes up to two seconds."""
        theirs = self._records[name]
        try:
            self._endpoint.survey(theirs.host, theirs.port, timeout=_PROBE_S)
        except WeftError as error:
            return "large packets" in error.message  # `probe_path` in rust/engine/src/calls/rpc.rs
        return False


def client_record(name: str, only: str | None) -> RegisteredEndpoint:
    """The record of a process that only connects: its own RDMA device counts as registered, if it may be used."""
    rdma = own_rdma() if only in (None, "rdma") else None
    own = RegisteredEndpoint(name=name, host="", port=0)
    return own if rdma is None else msgspec.structs.replace(own, rdma=rdma, prefers="rdma")
