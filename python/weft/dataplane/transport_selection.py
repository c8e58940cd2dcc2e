"""Chooses the transport to a peer by one table, from both registered records and what the connection revealed.

The order is `ipc` between processes of one machine, `rdma` where both ends registered it, then `tcp`, which always
works. `tcpx` (an NCCL network plugin) is used only on request, and then comes first. The choice includes the
reason against every better transport.

A node's endpoint record has two halves, one for TCP and one for RDMA. The node registers them one at a time, and
prefers the one that it registered last. RDMA is used only if both nodes prefer it: a node that has lost its RDMA device
registers TCP, but the RDMA half stays in its record.

This module is pure: the caller collects the facts, chooses, connects, and chooses again if that fails.
"""

from collections.abc import Callable, Mapping
from typing import Final

from msgspec import Struct

from weft.dataplane.rdma import RdmaRecord

TRANSPORT_CHECK_MS: Final = 2_000
"""How often transports are checked: a broken one is reported, and tried again, within this time."""

RANKING: Final = ("ipc", "rdma", "tcp")
"""The transports that are tried by default, best first."""


class RegisteredEndpoint(Struct, frozen=True, kw_only=True):
    """A node's endpoint record at the coordinator. `version` grows with every registration."""

    name: str
    host: str
    port: int
    rdma: RdmaRecord | None = None
    prefers: str = "tcp"
    version: int = 0


class Proximity(Struct, frozen=True, kw_only=True):
    """What two processes learned about each other when they connected.

    `answers_here` and `answers_there` say whether each end serves processes of its machine by `ipc`. For an end that
    only connects, it is enough that it tries to.
    """

    same_machine: bool
    same_user: bool
    answers_here: bool
    answers_there: bool


class RejectedTransport(Struct, frozen=True, kw_only=True):
    """A better transport, and why it is not used."""

    transport: str
    reason: str


class Choice(Struct, frozen=True, kw_only=True):
    """The chosen transport, and the better ones that were rejected."""

    peer: str
    transport: str
    tls: bool = False
    rejected: tuple[RejectedTransport, ...] = ()

    @property
    def reasons(self) -> tuple[str, ...]:
        """The reasons against the better transports, one sentence each."""
        return tuple(f"{one.transport} not used with {self.peer}: {one.reason}" for one in self.rejected)

    def __str__(self) -> str:
        return "; ".join((f"{self.peer} is reached by {format_transport(self.transport, tls=self.tls)}", *self.reasons))


def format_transport(transport: str, *, tls: bool) -> str:
    """A transport's name for people. Only TCP can be encrypted."""
    return f"{transport} with tls" if tls and transport == "tcp" else transport


class _Pair(Struct, frozen=True):
    """The input of one row: two records, and what the connection revealed."""

    ours: RegisteredEndpoint
    theirs: RegisteredEndpoint
    proximity: Proximity


def choose(
    ours: RegisteredEndpoint,
    theirs: RegisteredEndpoint,
    proximity: Proximity,
    *,
    only: str | None = None,
    failed: Mapping[str, str] | None = None,
    tls: bool = False,
) -> Choice:
    """Choose the best transport. `only` restricts the choice where that one works; `failed` are transports that were
    tried, with their errors.

    `tls` says that this process encrypts TCP. It only changes how the choice is described.
    """
    pair, tried = _Pair(ours, theirs, proximity), failed or {}
    rejected: list[RejectedTransport] = []
    ranking = RANKING if only in (None, *RANKING) else (only, *RANKING)
    for transport in ranking:
        reason = _excluded(transport, only) or _TABLE[transport](pair) or tried.get(transport)
        if reason is None or transport == "tcp":
            # Every node has TCP, so it is used even where another transport was requested.
            return Choice(peer=theirs.name, transport=transport, tls=tls, rejected=tuple(rejected))
        rejected.append(RejectedTransport(transport=transport, reason=reason))
    raise AssertionError("TCP ends the ranking")


def _excluded(transport: str, only: str | None) -> str | None:
    return None if only in (None, transport) else f"WEFT_TRANSPORT restricts this process to {only}"


def _ipc(pair: _Pair) -> str | None:
    proximity = pair.proximity
    if not proximity.answers_here:
        return f"{pair.ours.name} does not accept same-host IPC"
    if not proximity.answers_there:
        return f"{pair.theirs.name} does not accept same-host IPC"
    if not proximity.same_machine:
        return f"{pair.theirs.name} runs on another machine, or in a separate container"
    return None if proximity.same_user else f"{pair.theirs.name} runs as another user"


def _rdma(pair: _Pair) -> str | None:
    for side in (pair.ours, pair.theirs):
        if side.rdma is None:
            return f"{side.name} registered none"
        if side.prefers != "rdma":
            return f"{side.name} registered {side.prefers} after it"
    here, there = _fabric(pair.ours), _fabric(pair.theirs)
    return None if here == there else f"{pair.ours.name} is on {here} and {pair.theirs.name} on {there}"


def _fabric(side: RegisteredEndpoint) -> str:
    """A LID is an address in an InfiniBand subnet; Ethernet has none."""
    return "Ethernet" if side.rdma is None or side.rdma.lid == 0 else "InfiniBand"


def _always(pair: _Pair) -> str | None:  # noqa: ARG001 - a row of the table, and this one has no condition.
    return None


_TABLE: Final[Mapping[str, Callable[[_Pair], str | None]]] = {
    "ipc": _ipc,
    "rdma": _rdma,
    "tcpx": _always,
    "tcp": _always,
}
