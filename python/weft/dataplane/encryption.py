"""The clusters within which this process requires encryption, with certificates that are derived from their secrets."""

from pathlib import Path
from typing import Final

from weft import _native
from weft.model.keyring import Keyring, cluster_of

_encrypted: Final[set[bytes | None]] = set()


def require_encryption(secret: bytes | None, *, is_required: bool) -> None:
    """Apply a cluster's setting to all connections of this process. Without its secret, there are none to lenders."""
    if secret is not None:
        _native.require_encryption(secret, is_required)
    (_encrypted.add if is_required else _encrypted.discard)(secret and cluster_of(secret))


def requires_encryption(secret: bytes | None) -> bool:
    """Whether this process knows the cluster with this secret to be encrypted."""
    return (secret and cluster_of(secret)) in _encrypted


def is_encrypting() -> bool:
    """Whether it knows any cluster to be encrypted."""
    return bool(_encrypted)


def coordinator_authority(secret: bytes) -> str:
    """The CA certificate, in PEM, that only a coordinator with this secret can present a certificate of."""
    return _native.coordinator_certificate(secret)[0]


def follow_keyring(secret: bytes, path: Path) -> None:
    """Have this process's connections and servers with this secret follow a keyring file, and read it now."""
    _native.follow_keyring(secret, path)


def update_keyring(keyring: Keyring) -> None:
    """Apply a keyring to this process's connections and servers, with whichever of its secrets they began."""
    for secret in keyring.secrets:
        _native.update_keyring(secret, keyring.encode())
