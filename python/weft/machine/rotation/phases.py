"""Takes a cluster through the phases of a rotation.

This process stores nothing. The log has the phase and the recipients, and their keyrings have the secret, so another
run continues where this one was killed. If the secret has not reached this machine by then, that run makes a new one.
"""

import hmac
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from weft.api.client.interfaces import SyncClock
from weft.api.rotation.messages import phase_proof, recipients_mac, seal_successor, sign
from weft.api.secret import Holder, RotationOrder, SecretStatus
from weft.client import Client
from weft.ledger.publisher_key import PublisherKey
from weft.machine.rotation.recipients import as_recipient, choose, is_keyless, remaining
from weft.model.access import Recipient, Rotation, fingerprint
from weft.model.errors import Failed
from weft.model.keyring import Keyring, Phase, secret_id, serial_of, successor
from weft.model.signing_keys import SigningKey
from weft.model.wording import name_some
from weft.runtime.command_failed import CommandFailed

_POLL_S: Final = 0.25
_REPORTS_S: Final = 12.0
"""How long running machines may take to report to a writer that has just started: the longest heartbeat interval."""
_PROGRAMS_S: Final = 1.5
"""Programs confirm nothing. They read their machine's keyring at least once a second, or before their next request."""
_DONE: Final = {
    Phase.ACCEPT: "all recipients have stored the new secret",
    Phase.PRESENT: "the coordinators present the new certificate",
    Phase.USE: "all recipients use the new secret",
    Phase.RETIRE: "all recipients refuse the old secret",
}


class Plan(NamedTuple):
    """Who gets the secret `new`. `begun` is the interrupted rotation that this one completes, if any."""

    recipients: tuple[Recipient, ...]
    new: bytes
    begun: Rotation | None


def settled_status(client: Client, clock: SyncClock) -> SecretStatus:
    """The status, once every machine that may be running has had the time to report."""
    ends_s = clock.now_s() + _REPORTS_S
    while True:
        status = client.show_secret_status()
        is_awaited = any(
            is_keyless(one) or (one.kind, one.status) == ("coordinator", "offline") for one in status.holders
        )
        if not is_awaited or clock.now_s() >= ends_s:
            return status
        clock.sleep(_POLL_S)


def plan_rotation(
    status: SecretStatus,
    keyring: Keyring,
    own_key: str,
    own_host: str,
    names: Collection[str],
    random: bytes,
    *,
    force: bool,
) -> Plan:
    """What the machine with this keyring and key does for `--to NAMES`, or for all. Raises CommandFailed."""
    removed = [one for one in status.holders if one.kind == "coordinator" and one.status == "removed"]
    if own_key in {one.key for one in removed}:
        raise CommandFailed(
            "this machine was removed; run this on the machine of another coordinator, or `weft node resume` first"
        )
    if own_key not in status.writer_keys:
        raise CommandFailed(
            f"the writer, {status.writer}, is on a removed machine; stop Weft there or disconnect it, and run this "
            "on the machine of the coordinator that takes over"
            if status.writer in {one.name for one in removed}
            else f"run this on the machine of the coordinator {status.writer}, as root or its user, with its "
            "WEFT_DATA_DIR"
        )
    if (begun := _unfinished_rotation(status, keyring)) is not None:
        return Plan(remaining(status.holders, begun, own_key, names, force=force), keyring.newest, begun)
    recipients = choose(status.holders, own_key, own_host, names, force=force)
    return Plan(recipients, _new_secret(status, keyring, random), None)


def _unfinished_rotation(status: SecretStatus, keyring: Keyring) -> Rotation | None:
    """The rotation that this machine can complete. Raises CommandFailed if its recipients are not authentic."""
    last = status.rotation
    if last is None or last.is_complete or last.secret_id != secret_id(keyring.newest):
        return None
    if not hmac.compare_digest(last.mac, recipients_mac(keyring.newest, last.recipients)):
        raise CommandFailed(f"the list of recipients was altered in transit; run this on {status.writer}")
    return last


def _new_secret(status: SecretStatus, keyring: Keyring, random: bytes) -> bytes:
    """A successor of the current secret."""
    serial = 1 + max(serial_of(keyring.newest), status.rotation.serial if status.rotation else 0)
    return successor(keyring.current, PublisherKey(keyring).namespace, serial, random)


@dataclass(repr=False)
class Rotator:
    """Replaces the secret `old` by `new`. `key` is this machine's, and `timeout_s` limits each phase."""

    client: Client
    key: SigningKey
    old: bytes
    new: bytes
    timeout_s: float
    say: Callable[[str], None]
    clock: SyncClock

    def run(self, recipients: tuple[Recipient, ...], first: Phase) -> SecretStatus:
        """Complete the rotation. Returns the last status that lists the machines left out. Raises CommandFailed."""
        mac = recipients_mac(self.new, recipients)
        rotation = Rotation(serial=serial_of(self.new), secret_id=secret_id(self.new), recipients=recipients, mac=mac)
        for number, phase in enumerate(Phase, 1):
            if phase.has_reached(first):
                status = self._order(rotation := replace(rotation, phase=phase), recipients)
                self.clock.sleep(_PROGRAMS_S)
                self.say(f"{number}/{len(Phase)}: {_DONE[phase]}")
        self._order(replace(rotation, is_complete=True), ())
        return status

    def _order(self, rotation: Rotation, waiting: Sequence[Recipient]) -> SecretStatus:
        """Repeat an order until these recipients have confirmed it, because a new writer does not know it."""
        ends_s = self.clock.now_s() + self.timeout_s
        while True:
            keys = {one.key for one in waiting if rotation.phase is Phase.ACCEPT}
            sealed = {key: seal_successor(self.new, self.old, key) for key in keys}
            order = RotationOrder(rotation=rotation, sealed_secrets=sealed, key=self.key.public.hex())
            try:
                status: SecretStatus = self.client.call("advance_rotation", body=sign(order, self.key))
            except Failed as error:
                obstacle = error.message
            else:
                confirmed = {as_recipient(one) for one in status.holders if self._has_confirmed(one, rotation.phase)}
                if not (waiting := [one for one in waiting if one not in confirmed]):
                    return status
                obstacle = (
                    f"{name_some(list(map(_name, waiting)))} did not confirm. Start Weft there and check its log, or "
                    "leave it out with --to or `weft node remove`"
                )
            if self.clock.now_s() >= ends_s:
                raise CommandFailed(
                    f"the rotation is incomplete, and the old secret may still work: {obstacle}. Then run this again"
                )
            self.clock.sleep(_POLL_S)

    def _has_confirmed(self, holder: Holder, phase: Phase) -> bool:
        report, recipient = holder.report, as_recipient(holder)
        if report is None or recipient is None or not report.phase.has_reached(phase):
            return False
        return hmac.compare_digest(report.proof, phase_proof(self.new, recipient, report.phase))


def _name(recipient: Recipient) -> str:
    return (
        f"node {recipient.node_id}" if recipient.node_id else f"the coordinator with key {fingerprint(recipient.key)}"
    )
