"""The HTTP handlers for a rotation of the secret. The writer logs its steps, and relays everything else.

Reports and encrypted secrets are kept in memory only. After a failover, machines and the command send them again.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from weft.api.rotation.messages import as_signed, check_signature
from weft.api.secret import KeyringReport, KeyringTarget, SecretStatus
from weft.api.server import Call
from weft.coordinator.handlers.coordinators import CoordinatorHandlers
from weft.coordinator.liveness.recent_borrowers import RecentBorrowers
from weft.coordinator.machines import Machines
from weft.coordinator.writer.writer import Writer
from weft.ledger.core.access import access_of, keys_of, machine_of, names_of, removed_keys
from weft.model.access import Recipient
from weft.model.commands import AdvanceRotation, PresentKey
from weft.model.ids import NodeId
from weft.model.keyring import Phase
from weft.runtime.interfaces import Clock


@dataclass
class SecretHandlers:
    """Handles requests about the secret. `committee` are the addresses in WEFT_PEERS."""

    _writer: Writer
    _machines: Machines
    _coordinators: CoordinatorHandlers
    _clock: Clock
    _committee: Sequence[str]

    def __post_init__(self) -> None:
        self.borrowers = RecentBorrowers(self._clock)
        self._step = KeyringTarget()
        """What was last announced to the nodes, and what `_sealed_secrets` belong to."""
        self._sealed_secrets: dict[str, str] = {}
        self._recipients = frozenset[Recipient]()
        self._announcements = 0

    @property
    def keyring_version(self) -> str:
        """Changes whenever the nodes should report again."""
        return f"{self._writer.state.generations.first}.{self._announcements}"

    async def report_keyring(self, call: Call) -> KeyringTarget:
        """POST /secret/reports."""
        report: KeyringReport = call.body
        check_signature(report)
        state = self._writer.state
        if report.node_id is not None:
            node_id = NodeId(report.node_id)
            if report.key not in keys_of(state, node_id) or report.key in removed_keys(state):
                command = PresentKey(node_id=node_id, key=report.key, signed=as_signed(report))
                await self._writer.submit(command, call.cause)
        return self.take_report(report)

    def take_report(self, report: KeyringReport) -> KeyringTarget:
        """Keep an authentic report, and return what its sender should do."""
        self._machines.take_report(report)
        if report.node_id is None:
            self._coordinators.restrict(self._trusted_addresses())
        target = self._target()
        if target == self._step and report.key in self._sealed_secrets and self._may_receive(report):
            return replace(target, sealed_secret=self._sealed_secrets[report.key])
        return target

    async def advance_rotation(self, call: Call) -> SecretStatus:
        """POST /secret/rotation."""
        order = call.body
        check_signature(order)
        command = AdvanceRotation(rotation=order.rotation, key=order.key, signed=as_signed(order))
        answer = await self._writer.submit(command, call.cause)
        before = self._step, len(self._sealed_secrets)
        if self._step != self._target():
            self._step, self._sealed_secrets = self._target(), {}
        if self._step == KeyringTarget(secret_id=order.rotation.secret_id, phase=Phase.ACCEPT):
            self._sealed_secrets |= order.sealed_secrets
            self._recipients = frozenset((access_of(self._writer.state).rotation or order.rotation).recipients)
        if answer.events or before != (self._step, len(self._sealed_secrets)):
            self._announce()
        return await self.show_secret_status(call)

    async def show_secret_status(self, _: Call) -> SecretStatus:
        """GET /secret."""
        state = self._writer.state
        return SecretStatus(
            rotation=access_of(state).rotation,
            writer=self._coordinators.address,
            writer_keys=list(access_of(state).writer_keys),
            holders=self._machines.holders(),
            borrowers=self.borrowers.actors(),
            committee=list(self._committee),
        )

    def _target(self) -> KeyringTarget:
        last = access_of(self._writer.state).rotation
        return KeyringTarget() if last is None else KeyringTarget(secret_id=last.secret_id, phase=last.phase)

    def _may_receive(self, report: KeyringReport) -> bool:
        """Whether the operator has chosen this process. A clone has a recipient's key, but not its name."""
        state = self._writer.state
        node_id = None if report.node_id is None else NodeId(report.node_id)
        if Recipient(node_id=node_id, key=report.key) not in self._recipients or report.key in removed_keys(state):
            return False
        if node_id is not None:
            return not machine_of(state, node_id).is_banned
        # A coordinator has no name. If a clone may exist, it reads the keyring that its machine's node stores.
        names = names_of(state, [report.key])[report.key]
        return len({Recipient(node_id=name, key=report.key) in self._recipients for name in names}) < 2

    def _trusted_addresses(self) -> set[str] | None:
        """During a rotation, those of its recipients. Clients must not take the new token to a planted address."""
        rotation = access_of(self._writer.state).rotation
        if rotation is None or rotation.is_complete:
            return None
        keys = {one.key for one in rotation.recipients if one.node_id is None}
        return self._machines.coordinator_addresses(keys)

    def _announce(self) -> None:
        self._announcements += 1
        self._machines.wake_nodes()
