"""Keeps the secret and the token that a program has passed to `connect` out of pickles.

Engines send pickles over the network, and store them in caches and logs. So a pickle only names a credential, and the
process that loads it must have that itself. The private pipes of `multiprocessing` carry it, as they do its own key.
"""

import hmac
import os
from typing import Any, Final

from weft import config
from weft.model.errors import Misconfigured
from weft.model.keyring import cluster_of

_SALT: Final = os.urandom(32)
_secrets: Final[dict[bytes, bytes]] = {}
_tokens: Final[dict[bytes, str]] = {}
"""What this process, or the one that it was forked from, was given."""


class _Secret(bytes):
    __slots__ = ()

    def __reduce__(self) -> tuple[Any, ...]:
        return _find_secret, (cluster_of(self),)


class _Token(str):
    __slots__ = ()

    def __reduce__(self) -> tuple[Any, ...]:
        return _find_token, (_name_of(self),)


def hide_secret(secret: bytes | None) -> bytes | None:
    """An equal value whose pickle does not contain it."""
    if secret is None:
        return None
    _let_workers_inherit()
    _secrets[cluster_of(secret)] = secret
    return _Secret(secret)


def hide_token(token: str | None) -> str | None:
    """An equal value whose pickle does not contain it."""
    if token is None:
        return None
    _let_workers_inherit()
    _tokens[_name_of(token)] = token
    return _Token(token)


def _let_workers_inherit() -> None:
    from multiprocessing.reduction import ForkingPickler

    ForkingPickler.register(_Secret, lambda secret: (bytes.fromhex, (secret.hex(),)))
    ForkingPickler.register(_Token, lambda token: (bytes.decode, (token.encode(),)))


def _name_of(token: str) -> bytes:
    return hmac.digest(_SALT, token.encode(), "sha256")


def _find_token(name: bytes) -> str | None:
    """None makes the process use its own token."""
    return _tokens.get(name)


def _find_secret(cluster: bytes) -> bytes:
    secret = _secrets.get(cluster) or config.find_secret(os.environ)
    if secret is None or cluster_of(secret) != cluster:
        raise Misconfigured(
            "this handle was pickled by a program that passed secret= to weft.connect, and pickles do not contain "
            "the secret; set WEFT_SECRET for this process, or call weft.connect(secret=...) in it first",
            variable="WEFT_SECRET",
        )
    return secret
