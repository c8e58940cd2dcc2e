"""Protects the messages of a rotation, with libsodium's sealed boxes, Ed25519 and HMAC-SHA256.

The transport is not trusted: its TLS and its tokens come from the secret that may have leaked.
"""

import hmac
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace
from nacl.bindings import crypto_box_seal, crypto_box_seal_open
from nacl.bindings import crypto_sign_ed25519_pk_to_curve25519 as exchange_key_of
from nacl.bindings import crypto_sign_ed25519_sk_to_curve25519 as exchange_secret_of
from nacl.exceptions import CryptoError

from weft.api.secret import KeyringReport, RotationOrder
from weft.model import commands
from weft.model.access import Recipient
from weft.model.digest_encoding import canonical_bytes
from weft.model.errors import BadMessage
from weft.model.keyring import Phase
from weft.model.signing_keys import Domain, PublicKey, SigningKey, derive_seed, verify

_MAC_BYTES: Final = 32


def sign[Signed: (KeyringReport, RotationOrder)](message: Signed, key: SigningKey) -> Signed:
    """The message with its signature."""
    return replace(message, signature=key.sign(_covered(message)).hex())


def check_signature(message: KeyringReport | RotationOrder) -> None:
    """Raise `BadSignature` unless the holder of the message's `key` has signed it."""
    verify(PublicKey(bytes.fromhex(message.key)), Domain.MACHINE, _covered(message), bytes.fromhex(message.signature))


def as_signed(message: KeyringReport | RotationOrder) -> commands.Signed:
    """The message in the form in which a command carries it."""
    return commands.Signed(message=_covered(message), signature=bytes.fromhex(message.signature))


def seal_successor(new: bytes, old: bytes, key: str) -> str:
    """Encrypt the new secret for a machine, and authenticate it with the old one. Raises `BadMessage`."""
    try:
        return crypto_box_seal(_mac(old, "successor", new) + new, exchange_key_of(bytes.fromhex(key))).hex()
    except CryptoError as error:
        raise BadMessage(f"{key} is not a machine key that Weft made; leave it out", check="encryption") from error


def open_successor(sealed: str, old: bytes, key: SigningKey) -> bytes:
    """The new secret. Raises `BadMessage`."""
    try:
        plaintext = crypto_box_seal_open(
            bytes.fromhex(sealed), exchange_key_of(key.public), exchange_secret_of(key.secret)
        )
    except CryptoError as error:
        raise BadMessage("the new secret is not encrypted for this machine's key", check="encryption") from error
    mac, new = plaintext[:_MAC_BYTES], plaintext[_MAC_BYTES:]
    if not hmac.compare_digest(mac, _mac(old, "successor", new)):
        raise BadMessage("the new secret does not follow this machine's; run `weft secret set` here", check="secret")
    return new


def phase_proof(secret: bytes, recipient: Recipient, phase: Phase) -> str:
    """What a recipient reports once it has entered a phase with this secret."""
    return _mac(secret, "phase", (recipient, phase)).hex()


def recipients_mac(secret: bytes, recipients: Sequence[Recipient]) -> str:
    """Shows that the creator of this secret has chosen these recipients."""
    return _mac(secret, "recipients", recipients).hex()


def _mac(secret: bytes, purpose: str, value: object) -> bytes:
    return hmac.digest(derive_seed(secret, f"rotation {purpose}".encode()), canonical_bytes(value), "sha256")


def _covered(message: KeyringReport | RotationOrder) -> bytes:
    return canonical_bytes((type(message).__name__, replace(message, signature="")))
