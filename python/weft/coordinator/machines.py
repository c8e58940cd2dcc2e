"""The machines of the cluster, from the keys in the log and the reports of their nodes and coordinators."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, Literal

from msgspec.structs import replace

from weft.api.chain import MemberInfo
from weft.api.overview import CoordinatorOverview
from weft.api.secret import Holder, KeyringReport
from weft.config import is_loopback
from weft.coordinator.handlers.coordinators import CoordinatorHandlers
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.access import keys_of, machine_of, names_of, removed_keys
from weft.ledger.core.node import is_machine
from weft.ledger.core.silent_nodes import NODE_SILENT_MS
from weft.model.access import fingerprint
from weft.model.constants import COORDINATORS_MAX
from weft.model.ids import Incarnation, NodeId
from weft.model.node import Machine, Node, NodeStatus
from weft.runtime.interfaces import Clock

_COORDINATOR_SILENT_MS: Final = 5_000
"""Ten missed reports."""


@dataclass
class Machines:
    """What the writer knows of each machine. Reports are kept in memory only, and are sent again after a failover."""

    _writer: Writer
    _beats: Heartbeats
    _coordinators: CoordinatorHandlers
    _clock: Clock
    _own_key: str | None

    def __post_init__(self) -> None:
        self._of_nodes: dict[NodeId, tuple[Incarnation | None, dict[str, KeyringReport]]] = {}
        self._of_coordinators: dict[str, tuple[KeyringReport, int]] = {}
        """By address, because clones share a key."""
        self._starts: dict[NodeId, tuple[Machine | None, int]] = {}
        """Where each node last started, and when it first reported then. This stays after it has left."""

    def take_report(self, report: KeyringReport) -> None:
        """Keep an authentic report."""
        if report.node_id is None:
            self._of_coordinators.pop(report.address, None)
            self._of_coordinators[report.address] = report, self._clock.monotonic_ms()
            if len(self._of_coordinators) > COORDINATORS_MAX:
                del self._of_coordinators[next(iter(self._of_coordinators))]
        elif (node := self._writer.state.nodes.get(NodeId(report.node_id))) is not None:
            if not self._reports_of(node):
                self._starts[node.node_id] = node.machine, self._clock.monotonic_ms()
            reports, keys = self._reports_of(node) | {report.key: report}, keys_of(self._writer.state, node.node_id)
            self._of_nodes[node.node_id] = node.incarnation, {key: reports[key] for key in keys if key in reports}

    def holders(self) -> list[Holder]:
        """The roles of all machines, the coordinators first."""
        state, silent = self._writer.state, self._beats.silent()
        names, removed = sorted({*state.nodes.keys(), *state.machines.keys()}), removed_keys(state)
        roles = [*self._coordinator_holders(), *(one for name in names for one in self._holders(name, silent))]
        return [replace(one, status="removed") if one.key in removed else one for one in roles]

    def describe_coordinators(self, members: Sequence[MemberInfo]) -> list[CoordinatorOverview]:
        """The coordinators, the writer first. `members` are those of a chain."""
        state, known = self._writer.state, self._coordinators
        # Only a shared journal names its writer.
        others = self._coordinator_holders() if known.writer_address else []
        keys = {one.name: one.key for one in others} | {known.address: self._own_key}
        names, removed = names_of(state, set(filter(None, keys.values()))), removed_keys(state)
        # What this coordinator knew as a follower was hearsay.
        silent_since_ms, began_ms = self._clock.monotonic_ms() - NODE_SILENT_MS, self._beats.term_began_ms
        since_ms = max(silent_since_ms, began_ms - 1)
        unheard: Literal["unknown", "offline"] = "unknown" if began_ms > silent_since_ms else "offline"
        heard = known.heard_since(since_ms) | {
            one for one, (_, at_ms) in self._of_coordinators.items() if at_ms > since_ms
        }
        troubles = {one.key: one.trouble or one.role for one in members if one.describe_trouble()}
        return [
            CoordinatorOverview(
                address=address,
                role=known.role.value if address == known.address else "follower" if address in heard else unheard,
                key=key and fingerprint(key),
                nodes=sorted(name for name in names.get(key or "", ()) if name in state.nodes),
                is_removed=key in removed,
                trouble=troubles.get(fingerprint(key)) if key else None,
            )
            for address, key in sorted(keys.items(), key=lambda row: (row[0] != known.address, row[0]))
        ]

    def only_coordinator_key(self) -> str | None:
        """This machine's key, if the cluster has no other coordinator."""
        return self._own_key if len(self._coordinator_holders()) <= 1 else None

    def shares_host(self, node_id: NodeId) -> bool:
        """Whether other members have a key of this node, and all of them are known to run on its host.

        One must have been heard since this node started. Otherwise they may be earlier names that have not timed out.
        """
        state, heard = self._writer.state, self._beats.heard
        names = {name for some in names_of(state, keys_of(state, node_id)).values() for name in some} - {node_id}
        others = [node for name in names if (node := state.nodes.get(name)) is not None]
        listed = state.nodes.get(node_id)
        own, started_ms = self._starts.get(node_id, (None if listed is None else listed.machine, -1))
        hosts = [host for host in (own, *(one.machine for one in others)) if host is not None]
        return (
            any(one.node_id in heard and heard[one.node_id].at_ms > started_ms for one in others)
            and len(hosts) == len(others) + 1
            and len({one.hostname for one in hosts}) == 1
            and len({one.ip_address for one in hosts if not is_loopback(one.ip_address)}) <= 1
        )

    def coordinator_addresses(self, keys: Collection[str]) -> set[str]:
        """Where the machines with these keys run coordinators."""
        return {report.address for report, _ in self._of_coordinators.values() if report.key in keys}

    def wake_nodes(self) -> None:
        """End the waiting heartbeats of the nodes that have reported."""
        for node_id in list(self._of_nodes):
            self._beats.answer(node_id)
            if not keys_of(self._writer.state, node_id):
                del self._of_nodes[node_id], self._starts[node_id]

    def _reports_of(self, node: Node) -> dict[str, KeyringReport]:
        """By key. Those from before the node's last start may be of another machine, or of another version."""
        incarnation, reports = self._of_nodes.get(node.node_id, (None, {}))
        return reports if incarnation == node.incarnation else {}

    def _coordinator_holders(self) -> list[Holder]:
        """One for each address. The earlier address of a coordinator that has moved is left out."""
        oldest_ms = self._clock.monotonic_ms() - _COORDINATOR_SILENT_MS
        online = {address: report for address, (report, at_ms) in self._of_coordinators.items() if at_ms > oldest_ms}
        holders = [
            Holder(kind="coordinator", name=address, status="online", key=report.key, report=report)
            for address, report in sorted(online.items())
        ]
        running = {report.key for report in online.values()}
        for address in sorted(set(self._coordinators.addresses()) - online.keys()):
            key = self._of_coordinators[address][0].key if address in self._of_coordinators else None
            if key not in running:
                holders.append(Holder(kind="coordinator", name=address, status="offline", key=key))
        return holders

    def _holders(self, node_id: NodeId, silent: frozenset[NodeId]) -> Iterator[Holder]:
        """One for each key of a name. An online node that has not reported yet also has one without a key."""
        state = self._writer.state
        node, record, endpoint = state.nodes.get(node_id), machine_of(state, node_id), state.endpoints.get(node_id)
        is_online = node is not None and node.status is not NodeStatus.OFFLINE and node_id not in silent
        reports = self._reports_of(node) if node is not None and is_online and not record.is_banned else {}
        holder = Holder(
            kind="node" if is_machine(state, node_id) or self._beats.is_from_daemon(node_id) else "program",
            name=node_id,
            status="removed" if record.is_banned else "online" if is_online else "offline",
            address=endpoint.tcp.address if endpoint is not None and endpoint.tcp is not None else "",
            held_bytes=0 if node is None else node.reserved_bytes,
            shares_host=record.shares_host is True,
        )
        for known in record.keys:
            one = replace(holder, key=known.key, since_ms=known.since_ms, report=reports.get(known.key))
            yield replace(one, status="offline") if one.status == "online" and one.report is None else one
        if not record.keys or (holder.status == "online" and not reports):
            yield holder
