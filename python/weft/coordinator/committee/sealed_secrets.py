"""Seals small secrets for storage: a coordinator's identity, its key shares and its votes.

Each is encrypted under a key derived from the cluster's secret and the secret's name, with XSalsa20-Poly1305. So a
stolen disk without the secret reveals nothing, and a file that was swapped for another one does not open.
"""

from nacl.bindings import crypto_box, crypto_box_open, crypto_secretbox, crypto_secretbox_open
from nacl.bindings import crypto_sign_ed25519_pk_to_curve25519 as exchange_key_of
from nacl.bindings import crypto_sign_ed25519_sk_to_curve25519 as exchange_secret_of
from nacl.exceptions import CryptoError

from weft.model.errors import BadMessage, Misconfigured
from weft.model.signing_keys import SigningKey, derive_seed

NONCE_BYTES = 24


def seal_secret(cluster_secret: bytes, name: str, data: bytes, nonce: bytes) -> bytes:
    """Encrypt a secret for storage under this name. `nonce` has 24 random bytes."""
    return nonce + crypto_secretbox(data, nonce, _key(cluster_secret, name))


def open_secret(cluster_secret: bytes, name: str, sealed: bytes) -> bytes:
    """Decrypt a stored secret. Raises `Misconfigured` if the secret is another one, or the file is damaged."""
    try:
        return crypto_secretbox_open(sealed[NONCE_BYTES:], sealed[:NONCE_BYTES], _key(cluster_secret, name))
    except (CryptoError, ValueError) as error:
        raise Misconfigured(
            f"cannot decrypt the stored secret {name!r}: WEFT_SECRET has changed, or the file is damaged; restore the "
            "secret, or remove the folder `committee` and form a new committee",
            variable="WEFT_SECRET",
        ) from error


def encrypt_for(sender: SigningKey, receiver: bytes, data: bytes, nonce: bytes) -> bytes:
    """Encrypt for the holder of a public key, so that it also knows the sender."""
    return nonce + crypto_box(data, nonce, exchange_key_of(receiver), exchange_secret_of(sender.secret))


def decrypt_from(receiver: SigningKey, sender: bytes, sealed: bytes) -> bytes:
    """Decrypt what a sender encrypted for this key. Raises `BadMessage`."""
    nonce, secret = sealed[:NONCE_BYTES], exchange_secret_of(receiver.secret)
    try:
        return crypto_box_open(sealed[NONCE_BYTES:], nonce, exchange_key_of(sender), secret)
    except (CryptoError, ValueError, RuntimeError) as error:
        raise BadMessage(f"{sender.hex()} did not encrypt this for us", check="encryption") from error


def _key(cluster_secret: bytes, name: str) -> bytes:
    return derive_seed(cluster_secret, f"vault {name}".encode())
