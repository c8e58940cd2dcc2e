"""The HTTP handlers for a rotation of the secret. The writer logs its steps, and relays everything else.

Reports and encrypted secrets are kept in memory only. After a failover, machines and the command send them again.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from weft.api.secret import Holder, KeyringReport, KeyringTarget, SecretStatus
from weft.coordinator.handlers.coordinators import CoordinatorHandlers
from weft.coordinator.liveness.heartbeats import Heartbeats
from weft.coordinator.liveness.recent_borrowers import RecentBorrowers
from weft.coordinator.writer.writer import Writer
from weft.core.access import access_of, machine_of
from weft.core.node import is_machine
from weft.keys.messages import check_signature
from weft.model.commands import AdvanceRotation, PresentKey
from weft.model.constants import COORDINATORS_MAX
from weft.model.ids import Incarnation, NodeId
from weft.model.keyring import Phase
from weft.model.node import Node, NodeStatus
from weft.runtime.interfaces import Clock
from weft.serve import Call

_COORDINATOR_SILENT_MS: Final = 5_000
"""Ten missed reports."""


@dataclass
class SecretHandlers:
    """Handles requests about the secret. `committee` are the addresses in WEFT_PEERS."""

    _writer: Writer
    _beats: Heartbeats
    _coordinators: CoordinatorHandlers
    _clock: Clock
    _committee: Sequence[str]

    def __post_init__(self) -> None:
        self.borrowers = RecentBorrowers(self._clock)
        self._of_nodes: dict[NodeId, tuple[Incarnation | None, dict[str, KeyringReport]]] = {}
        self._of_coordinators: dict[str, tuple[KeyringReport, int]] = {}
        self._step = KeyringTarget()
        """What was last announced to the nodes, and what `_sealed_secrets` belong to."""
        self._sealed_secrets: dict[str, str] = {}
        self._announcements = 0

    @property
    def keyring_version(self) -> str:
        """Changes whenever the nodes should report again."""
        return f"{self._writer.state.generations.first}.{self._announcements}"

    async def report_keyring(self, call: Call) -> KeyringTarget:
        """POST /secret/reports."""
        report: KeyringReport = call.body
        check_signature(report)
        if report.node_id is not None and report.key not in self._keys_of(node_id := NodeId(report.node_id)):
            await self._writer.submit(PresentKey(node_id=node_id, key=report.key), call.cause)
        return self.take_report(report)

    def take_report(self, report: KeyringReport) -> KeyringTarget:
        """Keep an authentic report, and return what its sender should do."""
        if report.node_id is None:
            self._of_coordinators.pop(report.key, None)
            self._of_coordinators[report.key] = report, self._clock.monotonic_ms()
            if len(self._of_coordinators) > COORDINATORS_MAX:
                del self._of_coordinators[next(iter(self._of_coordinators))]
            self._coordinators.restrict(self._trusted_addresses())
        elif (node := self._writer.state.nodes.get(NodeId(report.node_id))) is not None:
            reports, keys = self._reports_of(node) | {report.key: report}, self._keys_of(node.node_id)
            self._of_nodes[node.node_id] = node.incarnation, {key: reports[key] for key in keys if key in reports}
        target = self._target()
        return replace(target, sealed_secret=self._sealed_secrets.get(report.key, "") if target == self._step else "")

    async def advance_rotation(self, call: Call) -> SecretStatus:
        """POST /secret/rotation."""
        order = call.body
        check_signature(order)
        answer = await self._writer.submit(AdvanceRotation(rotation=order.rotation, key=order.key), call.cause)
        before = self._step, len(self._sealed_secrets)
        if self._step != self._target():
            self._step, self._sealed_secrets = self._target(), {}
        if self._step == KeyringTarget(secret_id=order.rotation.secret_id, phase=Phase.ACCEPT):
            self._sealed_secrets |= order.sealed_secrets
        if answer.events or before != (self._step, len(self._sealed_secrets)):
            self._announce()
        return await self.show_secret_status(call)

    async def show_secret_status(self, _: Call) -> SecretStatus:
        """GET /secret."""
        state, silent = self._writer.state, self._beats.silent()
        names = sorted({*state.nodes.keys(), *state.machines.keys()})
        return SecretStatus(
            rotation=access_of(state).rotation,
            writer=self._coordinators.address,
            writer_keys=list(access_of(state).writer_keys),
            holders=[*self._coordinator_holders(), *(one for name in names for one in self._holders(name, silent))],
            borrowers=self.borrowers.actors(),
            committee=list(self._committee),
        )

    def _target(self) -> KeyringTarget:
        last = access_of(self._writer.state).rotation
        return KeyringTarget() if last is None else KeyringTarget(secret_id=last.secret_id, phase=last.phase)

    def _trusted_addresses(self) -> set[str] | None:
        """During a rotation, those of its recipients. Clients must not take the new token to a planted address."""
        rotation = access_of(self._writer.state).rotation
        if rotation is None or rotation.is_complete:
            return None
        keys = {one.key for one in rotation.recipients if one.node_id is None}
        return {report.address for report, _ in self._of_coordinators.values() if report.key in keys}

    def _announce(self) -> None:
        self._announcements += 1
        for node_id in list(self._of_nodes):
            self._beats.answer(node_id)
            if not self._keys_of(node_id):
                del self._of_nodes[node_id]

    def _reports_of(self, node: Node) -> dict[str, KeyringReport]:
        """By key. Those from before the node's last start may be of another machine, or of another version."""
        incarnation, reports = self._of_nodes.get(node.node_id, (None, {}))
        return reports if incarnation == node.incarnation else {}

    def _keys_of(self, node_id: NodeId) -> list[str]:
        return [known.key for known in machine_of(self._writer.state, node_id).keys]

    def _coordinator_holders(self) -> Iterator[Holder]:
        oldest_ms = self._clock.monotonic_ms() - _COORDINATOR_SILENT_MS
        online = [report for report, at_ms in self._of_coordinators.values() if at_ms > oldest_ms]
        for report in sorted(online, key=lambda report: report.address):
            yield Holder(kind="coordinator", name=report.address, status="online", key=report.key, report=report)
        for address in sorted(set(self._coordinators.addresses()) - {report.address for report in online}):
            yield Holder(kind="coordinator", name=address, status="offline")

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
        )
        for known in record.keys:
            one = replace(holder, key=known.key, since_ms=known.since_ms, report=reports.get(known.key))
            yield replace(one, status="offline") if one.status == "online" and one.report is None else one
        if not record.keys or (holder.status == "online" and not reports):
            yield holder
