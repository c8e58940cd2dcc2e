"""What the log records about access: the keys of machines, removed machines, and the last rotation of the secret.

Nothing here is secret. docs/reference/security.md has the threat model.
"""

import hashlib
import re
from typing import Annotated, Final

import msgspec
from msgspec import Meta

from weft.model.ids import NodeId
from weft.model.keyring import SERIAL_MAX, Phase
from weft.model.patterns import exact

Hex = Annotated[str, Meta(max_length=1_024, pattern=exact("([0-9a-f]{2})*", "bytes in lower-case hex"))]
KeyText = Annotated[str, Meta(pattern=exact("[0-9a-f]{64}", "64 lower-case hex digits"))]
"""An Ed25519 public key, in hex."""

KEYS_PER_NAME_MAX: Final = 4
"""A name has several after a reinstallation, or if another machine poses as it. The first one is always kept."""
MACHINES_MAX: Final = 65_536
"""Several times the largest cluster. Each rotation forgets the machines that it leaves out."""
WRITER_KEYS_MAX: Final = 16
FINGERPRINT: Final = re.compile(r"[0-9a-f]{5}(-[0-9a-f]{5}){3}")


def fingerprint(key: str) -> str:
    """A short form of a key for people to compare. Finding another key with the same 80 bits is infeasible."""
    digits = hashlib.sha256(bytes.fromhex(key)).hexdigest()
    return "-".join(digits[start : start + 5] for start in range(0, 20, 5))


class KnownKey(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A key, and when a node first presented it."""

    key: KeyText
    since_ms: int


class MachineRecord(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What is known of a node's name. It outlives the node, so that no other key can take that name unnoticed.

    A removed node that `shares_key` with a member keeps its keys through rotations, since it may hold the new secret.
    If it `shares_host` with those members, it was no clone.
    """

    keys: tuple[KnownKey, ...] = ()
    is_banned: bool = False
    shares_key: bool | msgspec.UnsetType = msgspec.UNSET
    shares_host: bool | msgspec.UnsetType = msgspec.UNSET


class RemovedKey(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The key of a machine that an operator has removed, and the name that it had then."""

    key: KeyText
    node_id: NodeId


class Recipient(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A node, or without a `node_id` a coordinator, with the key of its data directory."""

    node_id: NodeId | None
    key: KeyText


class Rotation(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A rotation: the new secret's serial number and id, who gets it, and the phase that they are to enter.

    `mac` authenticates the recipients with the new secret, so that none is added when the rotation is resumed.
    """

    serial: Annotated[int, Meta(ge=1, le=SERIAL_MAX)]
    secret_id: Hex
    recipients: tuple[Recipient, ...]
    mac: Hex
    phase: Phase = Phase.ACCEPT
    is_complete: bool = False


class Access(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """`writer_keys` have begun a term, which the secret alone cannot do. Only they may rotate the secret.

    A coordinator must not run with a secret below `serial_min`.
    `removed_keys` stay out under any name, and get no secret.
    """

    writer_keys: tuple[KeyText, ...] = ()
    rotation: Rotation | None = None
    serial_min: int = 0
    removed_keys: tuple[RemovedKey, ...] | msgspec.UnsetType = msgspec.UNSET
