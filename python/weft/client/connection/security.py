"""Reads the secret and the TLS certificates that protect connections."""

import os
from collections.abc import Mapping

from weft import config
from weft.dataplane.encryption import is_encrypting, require_encryption
from weft.dataplane.tls import prepare_tls
from weft.model.errors import BadArgument


def secret_bytes(secret: str | bytes | None) -> bytes | None:
    """The caller's secret as bytes, without the line end of the file from which it was read.

    Returns None if there is none, and it should be looked up.

    Raises BadArgument for an empty secret: a variable was probably not set, and an empty secret protects nothing.
    """
    if secret is None:
        return None
    if not isinstance(secret, str | bytes):
        raise BadArgument(f"secret must be text or bytes, not {type(secret).__name__}")
    known = secret.encode() if isinstance(secret, str) else secret
    # Random bytes may end like a line.
    known = known.strip() if known.isascii() else known
    if not known:
        raise BadArgument(
            "secret is empty; pass the cluster's secret (`weft join` says where it is), or None to look it up"
        )
    return known


def current_secret(stored: str | bytes | None) -> bytes | None:
    """A secret that a program gave earlier, or its successor if this machine has received one since."""
    known = secret_bytes(stored)
    return None if known is None else config.read_keyring(config.keyring_directory(os.environ), known).current


def configure_tls(env: Mapping[str, str]) -> tuple[str, ...] | None:
    """Use TLS for new connections if the environment names certificates. Returns the certificate's names, else None.

    Each call reads the files again, so later connections use a renewed certificate. Raises Misconfigured naming the
    variable.
    """
    settings = config.read_tls(env)
    if settings is None:
        return None
    return prepare_tls(authority=settings.authority, certificate=settings.certificate, key=settings.key)


def configure_encryption(env: Mapping[str, str], secret: bytes) -> None:
    """Require encryption if this machine's settings do, for an endpoint that has no coordinator to ask."""
    if (is_on := config.is_encrypted(env, secret)) or config.given_encryption(env) is not None:
        require_encryption(secret, is_required=is_on)


def rdma_choice(env: Mapping[str, str]) -> str:
    """As `config.rdma_choice`, with what this process knows of its cluster's encryption."""
    return config.rdma_choice(env, is_encrypted=is_encrypting())
