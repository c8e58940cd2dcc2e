"""The HTTP handlers for a rotation of the secret. The writer logs its steps, and relays everything else.

Reports and encrypted secrets are kept in memory only. After a failover, machines and the command send them again.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from weft.api.secret import KeyringReport, KeyringTarget, SecretStatus
from weft.coordinator.handlers.coordinators import CoordinatorHandlers
from weft.coordinator.liveness.recent_borrowers import RecentBorrowers
from weft.coordinator.machines import Machines
from weft.coordinator.writer.writer import Writer
from weft.core.access import access_of
from weft.keys.messages import check_signature
from weft.model.commands import AdvanceRotation, PresentKey
from weft.model.ids import NodeId
from weft.model.keyring import Phase
from weft.runtime.interfaces import Clock
from weft.serve import Call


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
        self._announcements = 0

    @property
    def keyring_version(self) -> str:
        """Changes whenever the nodes should report again."""
        return f"{self._writer.state.generations.first}.{self._announcements}"

    async def report_keyring(self, call: Call) -> KeyringTarget:
        """POST /secret/reports."""
        report: KeyringReport = call.body
        check_signature(report)
        if report.node_id is not None and report.key not in self._machines.keys_of(node_id := NodeId(report.node_id)):
            await self._writer.submit(PresentKey(node_id=node_id, key=report.key), call.cause)
        return self.take_report(report)

    def take_report(self, report: KeyringReport) -> KeyringTarget:
        """Keep an authentic report, and return what its sender should do."""
        self._machines.take_report(report)
        if report.node_id is None:
            self._coordinators.restrict(self._trusted_addresses())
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
