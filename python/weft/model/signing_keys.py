"""Signs and verifies with Ed25519 (RFC 8032). Each purpose has its own key and its own domain.

A signature covers a domain and a message. The domain's name, with its length first, is put in front of the message, so
that a validator's signature can never pass for a publisher's, whatever the message is.

A cluster signs its published blobs with a key that is derived from its secret (`SigningKey.from_secret`). So all
coordinators of the cluster use the same key, and a machine that has lost its disk but has the secret can recognise the
cluster's blobs in a public place. Anyone who learns the secret can sign as the cluster, and can also access its memory.
"""

import hashlib
import hmac
from collections.abc import Container
from enum import StrEnum
from typing import Final, NewType

from nacl.bindings import crypto_sign, crypto_sign_open, crypto_sign_seed_keypair
from nacl.exceptions import BadSignatureError

from weft.model.errors import BadSignature

PublicKey = NewType("PublicKey", bytes)
Signature = NewType("Signature", bytes)

SEED_BYTES: Final = 32
PUBLIC_KEY_BYTES: Final = 32
SIGNATURE_BYTES: Final = 64
_PREFIX: Final = b"weft signature/1\0"
_SALT: Final = b"weft/1 signing key"


class Domain(StrEnum):
    """The purpose of a signature. Values may be added, but never changed."""

    PUBLISHER = "publisher"
    """A coordinator publishes a blob in a place that anyone can write to."""
    VALIDATOR = "validator"
    """A validator confirms that it stores a blob for a cluster."""
    PEER = "peer"
    """A coordinator sends a message to another one."""
    OPTIMISTIC = "optimistic"
    """One coordinator vouches for a receipt that its committee has not signed yet."""
    MACHINE = "machine"
    """A machine reports its keyring, or orders a rotation of the secret."""
    CHAIN = "chain"
    """A member of a chain submits commands, or vouches for its own checkpoint."""


class SigningKey:
    """A key for signing in one domain. Its `repr` does not show the secret half."""

    __slots__ = ("_secret", "domain", "is_rotated", "public")

    def __init__(self, seed: bytes, domain: Domain) -> None:
        if len(seed) != SEED_BYTES:
            raise ValueError(f"the seed of an Ed25519 key has {SEED_BYTES} bytes, not {len(seed)}")
        public, self._secret = crypto_sign_seed_keypair(seed)
        self.public = PublicKey(public)
        self.domain = domain
        self.is_rotated = False
        """Whether it has replaced another key."""

    @classmethod
    def from_secret(cls, cluster_secret: bytes, domain: Domain) -> "SigningKey":
        """Derive a cluster's key for a domain. It is the same on every machine that has the secret."""
        return cls(derive_seed(cluster_secret, f"ed25519 {domain}".encode()), domain)

    def sign(self, message: bytes) -> Signature:
        """Sign a message in this key's domain. Equal messages have equal signatures."""
        return Signature(crypto_sign(_framed(self.domain, message), self._secret)[:SIGNATURE_BYTES])

    @property
    def secret(self) -> bytes:
        """The secret half, for deriving a key for encryption."""
        return self._secret

    @property
    def lineage(self) -> Container[PublicKey]:
        """This key and those that it has replaced. They identify own data, but no longer prove that it is authentic."""
        return (self.public,)

    def __repr__(self) -> str:
        return f"SigningKey({self.domain}, public={self.public.hex()})"


def verify(public: PublicKey, domain: Domain, message: bytes, signature: bytes) -> None:
    """Raise `BadSignature` unless the holder of this key signed this message in this domain."""
    if len(signature) == SIGNATURE_BYTES:
        try:
            crypto_sign_open(signature + _framed(domain, message), public)
        except BadSignatureError, ValueError:
            pass
        else:
            return
    raise BadSignature(
        f"the signature of this message is not valid for key {public.hex()} and domain {domain}",
        public_key=public.hex(),
    )


def validator_statement(cluster: PublicKey, commitment: str, validator_id: str) -> bytes:
    """The message that a validator signs when it has stored a blob: the cluster, the blob and the validator's name.

    The cluster is identified by its publisher key, which can be derived from the secret alone.
    """
    return b"".join((cluster, bytes.fromhex(commitment), validator_id.encode()))


def parse_public_key(text: str) -> PublicKey | None:
    """Parse a public key from 64 hex digits; None if it is not one."""
    try:
        key = bytes.fromhex(text)
    except ValueError:
        return None
    return PublicKey(key) if len(key) == PUBLIC_KEY_BYTES else None


def derive_seed(secret: bytes, info: bytes) -> bytes:
    """Derive 32 bytes from a secret and a purpose, with one block of HKDF-SHA256."""
    # RFC 5869. The salt is the same for all clusters, since only the secret has to be secret.
    extracted = hmac.digest(_SALT, secret, hashlib.sha256)
    return hmac.digest(extracted, info + b"\x01", hashlib.sha256)


def _framed(domain: Domain, message: bytes) -> bytes:
    name = domain.encode()
    return b"".join((_PREFIX, bytes((len(name),)), name, message))
