"""A keyring: the secrets that a cluster has had, and how far the newest one has replaced its predecessor.

A cluster's first secret is any text. A rotated one is `RANDOM.SERIAL.ORIGIN`. The origin is public and never changes:
the id of the first secret, and the DA namespace that was derived from it. So the current secret alone finds the log.
The origin tells clusters apart, and authorizes nothing. `weft_wire` and `weft_transport` read the same formats.
"""

import hashlib
import hmac
import re
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final, Self

from weft.model.celestia_namespace import CHOSEN_BYTES, NAMESPACE_BYTES, Namespace

RANDOM_BYTES: Final = 32
SERIAL_MAX: Final = 999_999_999
_ROTATED: Final = re.compile(rb"[0-9a-f]{64}\.(?P<serial>[1-9][0-9]{0,8})\.(?P<id>[0-9a-f]{32})(?P<da>[0-9a-f]{20})")


class Phase(StrEnum):
    """The steps of a rotation. Every machine finishes one before any begins the next, so any two can communicate."""

    ACCEPT = "accept"
    """Servers accept both secrets, and clients trust the coordinator's certificate of either."""
    PRESENT = "present"
    """Coordinators present the new certificate."""
    USE = "use"
    """Everything is signed with the new secret. Clients no longer trust the old certificate with their token."""
    RETIRE = "retire"
    """The old secret is refused."""

    def has_reached(self, other: "Phase") -> bool:
        """Whether this is that phase or a later one."""
        return list(Phase).index(self) >= list(Phase).index(other)


def serial_of(secret: bytes) -> int:
    """A number that grows with each rotation; 0 for a cluster's first secret."""
    return int(parts["serial"]) if (parts := _ROTATED.fullmatch(secret)) else 0


def cluster_of(secret: bytes) -> bytes:
    """An id that a secret shares with all its successors. Endpoints without a coordinator use it as their cluster's."""
    parts = _ROTATED.fullmatch(secret)
    return bytes.fromhex(parts["id"].decode()) if parts else hashlib.sha256(b"weft endpoints " + secret).digest()[:16]


def inherited_namespace(secret: bytes) -> Namespace | None:
    """The DA namespace that a rotated secret carries."""
    parts = _ROTATED.fullmatch(secret)
    return Namespace(bytes.fromhex(parts["da"].decode()).rjust(NAMESPACE_BYTES, b"\0")) if parts else None


def successor(secret: bytes, namespace: Namespace, serial: int, random: bytes) -> bytes:
    """A new secret for the same cluster."""
    new = f"{random.hex()}.{serial}.{cluster_of(secret).hex()}{namespace[-CHOSEN_BYTES:].hex()}".encode()
    assert serial_of(new) > serial_of(secret), "it has the rotated form, and a higher serial number"
    return new


def secret_id(secret: bytes) -> str:
    """A name for a secret that may be published."""
    return hmac.digest(secret, b"weft/1 secret id", "sha256")[:16].hex()


@dataclass(frozen=True, slots=True)
class Keyring:
    """`secrets` are oldest first, and `phase` is the newest one's. Retired ones still open what they have sealed."""

    secrets: tuple[bytes, ...] = field(repr=False)
    phase: Phase = Phase.RETIRE

    @property
    def newest(self) -> bytes:
        """The secret that is, or is about to be, the only valid one."""
        return self.secrets[-1]

    @property
    def current(self) -> bytes:
        """The secret to authenticate and sign with."""
        return self._newest_from(Phase.USE)

    @property
    def presented(self) -> bytes:
        """The secret of a coordinator's certificate."""
        return self._newest_from(Phase.PRESENT)

    @property
    def accepted(self) -> tuple[bytes, ...]:
        """The secrets that a server accepts."""
        return self.secrets[-1:] if self.phase is Phase.RETIRE else self.secrets[-2:]

    @property
    def trusted(self) -> tuple[bytes, ...]:
        """The secrets whose certificates a client accepts from a coordinator."""
        return self.secrets[-1:] if self.phase.has_reached(Phase.USE) else self.secrets[-2:]

    def with_pending(self, secret: bytes) -> "Keyring":
        """Begin to accept a newer secret, in place of one that never came into use. Any other changes nothing."""
        if cluster_of(secret) != cluster_of(self.newest) or serial_of(secret) <= serial_of(self.newest):
            return self
        return Keyring((*self.secrets[: self.secrets.index(self.current) + 1], secret), Phase.ACCEPT)

    def advanced(self, newest_id: str, phase: Phase) -> "Keyring":
        """Enter a later phase, if that is the id of the newest secret."""
        is_due = not self.phase.has_reached(phase) and newest_id == secret_id(self.newest)
        return Keyring(self.secrets, phase) if is_due else self

    def can_skip_to(self, secret: bytes) -> bool:
        """Whether this is a rotated secret of the same cluster, and none here is newer."""
        return cluster_of(secret) == cluster_of(self.newest) and serial_of(secret) >= max(1, serial_of(self.newest))

    def skipped_to(self, secret: bytes) -> "Keyring":
        """Use only this secret, as a machine does that has missed its rotation."""
        assert self.can_skip_to(secret), "a keyring never returns to an older secret"
        return Keyring((*(known for known in self.secrets if known != secret), secret))

    def encode(self) -> bytes:
        """The phase, then each secret in hex, one on a line."""
        return "\n".join((self.phase, *(secret.hex() for secret in self.secrets), "")).encode()

    @classmethod
    def decode(cls, text: bytes) -> Self:
        """The inverse of `encode`. Raises `ValueError`, whose message may contain a secret."""
        phase, *secrets = text.decode().split()
        if len(secrets) < (1 if Phase(phase) is Phase.RETIRE else 2):
            raise ValueError("it lacks a secret")
        return cls(tuple(map(bytes.fromhex, secrets)), Phase(phase))

    def _newest_from(self, phase: Phase) -> bytes:
        return self.secrets[-1 if self.phase.has_reached(phase) else -2]
