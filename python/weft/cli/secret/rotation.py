"""Takes a cluster through the phases of a rotation.

This process stores nothing. The log has the phase and the recipients, and their keyrings have the secret, so another
run continues where this one was killed. If the secret has not reached this machine by then, that run makes a new one.
"""

import hmac
import secrets
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from msgspec.structs import replace

from weft.api.secret import Holder, RotationOrder, SecretStatus
from weft.cli.failure import CommandFailed
from weft.cli.protection import name_some
from weft.cli.secret.recipients import as_recipient
from weft.client import Client
from weft.keys.messages import phase_proof, recipients_mac, seal_successor, sign
from weft.model.access import Recipient, Rotation, fingerprint
from weft.model.errors import Failed
from weft.model.keyring import RANDOM_BYTES, Keyring, Phase, secret_id, serial_of, successor
from weft.receipts import SigningKey
from weft.receipts.publisher_key import PublisherKey

POLL_S: Final = 0.25
_PROGRAMS_S: Final = 1.5
"""Programs confirm nothing. They read their machine's keyring at least once a second, or before their next request."""
_DONE: Final = {
    Phase.ACCEPT: "all recipients have stored the new secret",
    Phase.PRESENT: "the coordinators present the new certificate",
    Phase.USE: "all recipients use the new secret",
    Phase.RETIRE: "all recipients refuse the old secret",
}


def unfinished_rotation(status: SecretStatus, keyring: Keyring) -> Rotation | None:
    """The rotation that this machine can complete. Raises CommandFailed if its recipients are not authentic."""
    last = status.rotation
    if last is None or last.is_complete or last.secret_id != secret_id(keyring.newest):
        return None
    if not hmac.compare_digest(last.mac, recipients_mac(keyring.newest, last.recipients)):
        raise CommandFailed(f"the list of recipients was altered in transit; run this on {status.writer}")
    return last


def new_secret(status: SecretStatus, keyring: Keyring) -> bytes:
    """A random successor of the current secret."""
    serial = 1 + max(serial_of(keyring.newest), status.rotation.serial if status.rotation else 0)
    return successor(keyring.current, PublisherKey(keyring).namespace, serial, secrets.token_bytes(RANDOM_BYTES))


@dataclass(repr=False)
class Rotator:
    """Replaces the secret `old` by `new`. `key` is this machine's, and `timeout_s` limits each phase."""

    client: Client
    key: SigningKey
    old: bytes
    new: bytes
    timeout_s: float
    say: Callable[[str], None]

    def run(self, recipients: tuple[Recipient, ...], first: Phase) -> SecretStatus:
        """Complete the rotation. Returns the last status that lists the machines left out. Raises CommandFailed."""
        mac = recipients_mac(self.new, recipients)
        rotation = Rotation(serial=serial_of(self.new), secret_id=secret_id(self.new), recipients=recipients, mac=mac)
        for number, phase in enumerate(Phase, 1):
            if phase.has_reached(first):
                status = self._order(rotation := replace(rotation, phase=phase), recipients)
                time.sleep(_PROGRAMS_S)
                self.say(f"{number}/{len(Phase)}: {_DONE[phase]}")
        self._order(replace(rotation, is_complete=True), ())
        return status

    def _order(self, rotation: Rotation, waiting: Sequence[Recipient]) -> SecretStatus:
        """Repeat an order until these recipients have confirmed it, because a new writer does not know it."""
        ends_s = time.monotonic() + self.timeout_s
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
            if time.monotonic() >= ends_s:
                raise CommandFailed(
                    f"the rotation is incomplete, and the old secret may still work: {obstacle}. Then run this again"
                )
            time.sleep(POLL_S)

    def _has_confirmed(self, holder: Holder, phase: Phase) -> bool:
        report, recipient = holder.report, as_recipient(holder)
        if report is None or recipient is None or not report.phase.has_reached(phase):
            return False
        return hmac.compare_digest(report.proof, phase_proof(self.new, recipient, report.phase))


def _name(recipient: Recipient) -> str:
    return (
        f"node {recipient.node_id}" if recipient.node_id else f"the coordinator with key {fingerprint(recipient.key)}"
    )
