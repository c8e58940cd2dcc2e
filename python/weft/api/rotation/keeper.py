"""Keeps the keyring of a node or a coordinator: takes each step of a rotation, stores it, applies it, and reports it.

The order matters. A step is reported only when it is on disk and in effect, so a process that is killed at any point
restarts with at least what it has reported. Files are accessed in a thread, because a home directory on NFS can hang.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from weft import config
from weft.api.rotation.messages import open_successor, phase_proof, sign
from weft.api.secret import KeyringReport, KeyringTarget
from weft.model.access import Recipient
from weft.model.ids import NodeId
from weft.model.keyring import Keyring, secret_id
from weft.model.signing_keys import SigningKey

Send = Callable[[KeyringReport], Awaitable[KeyringTarget]]


@dataclass(kw_only=True)
class KeyringKeeper:
    """`apply` puts a keyring into effect. Without a `key`, this process only follows the file."""

    directory: Path
    keyring: Keyring
    key: SigningKey | None
    apply: Callable[[Keyring], None]
    actor: str
    from_environment: bool
    node_id: NodeId | None = None
    address: str = ""

    async def reload(self) -> None:
        """Adopt what another process of this machine has stored. Raises `Misconfigured`."""
        self._adopt(await asyncio.to_thread(config.read_keyring, self.directory, self.keyring.current))

    async def report(self, send: Send) -> None:
        """Report to the writer, and take the steps that it names. Raises `WeftError`."""
        while self.key is not None:
            reported = self.keyring
            step = partial(_step, await send(self._describe(self.key)), self.key)
            if step(reported) == reported:
                return
            self._adopt(await asyncio.to_thread(config.update_keyring, self.directory, reported.current, step))
            if self.keyring == reported:
                return

    def _adopt(self, keyring: Keyring) -> None:
        if keyring != self.keyring:
            self.apply(keyring)
            self.keyring = keyring

    def _describe(self, key: SigningKey) -> KeyringReport:
        own, phase = Recipient(node_id=self.node_id, key=key.public.hex()), self.keyring.phase
        report = KeyringReport(
            node_id=own.node_id,
            address=self.address,
            key=own.key,
            actor=self.actor,
            from_environment=self.from_environment,
            phase=phase,
            # A first secret may be a password, which a published proof would expose to guessing.
            proof=phase_proof(self.keyring.newest, own, phase) if len(self.keyring.secrets) > 1 else "",
        )
        return sign(report, key)


def _step(target: KeyringTarget, key: SigningKey, keyring: Keyring) -> Keyring:
    if target.sealed_secret and target.secret_id != secret_id(keyring.newest):
        keyring = keyring.with_pending(open_successor(target.sealed_secret, keyring.current, key))
    return keyring.advanced(target.secret_id, target.phase)
