"""Authenticates requests by bearer token, or by their local user if only this machine can send any.

Every check compares all tokens in constant time, so the duration shows neither how much of a token was right nor which
one matched. Most callers write the header in the usual form, so the whole header is compared with that form first;
other forms and other tokens are compared by digest. Tokens never appear in logs or answers. Their fingerprint does:
`token:` and six digits of the digest.

The tokens can be changed at any time (`accept`). During a change, the old and the new token can both be valid. Each
has a read-only token that is derived from it.
"""

import hashlib
import hmac
from collections.abc import Callable, Iterable
from typing import Final

from weft.config import is_loopback
from weft.model.errors import BadToken, MissingToken, ReadOnlyToken
from weft.model.grant import read_only_token

SCHEME: Final = b"Bearer "
HEADER_BYTES_MAX: Final = 8_192
"""A token has several dozen bytes. Without a limit, any client could make this process hash large headers."""
FINGERPRINT_DIGITS: Final = 6
LOCALHOST: Final = "localhost"
"""The caller's name in the log if no token is needed."""
MISSING_TOKEN_NUMBER: Final = 40_101
BAD_TOKEN_NUMBER: Final = 40_102

_VISIBLE: Final = bytes(range(0x21, 0x7F))
"""The characters that a token may have."""


class Gate:
    """Accepts a request or raises `Unauthorized`.

    With `trusts_own_user`, this process's user and root need no token. With `loopback_exempt`, no user of this machine
    does. A gate with neither tokens nor `trusts_own_user` is for an app without a socket, and accepts all requests.
    """

    def __init__(
        self, tokens: Iterable[str] = (), *, trusts_own_user: bool = False, loopback_exempt: bool = False
    ) -> None:
        self._digests: list[bytes] = []
        self._spelt: list[tuple[bytes, str]] = []
        self._read_only: list[bytes] = []
        self._derived: tuple[str, ...] = ()
        self._retired = frozenset[str]()
        self._trusts_own_user = trusts_own_user
        self._loopback_exempt = loopback_exempt
        self.accept(tokens)

    def rotate(self, derived: Iterable[str], retired: Iterable[str]) -> None:
        """Accept the tokens of the valid secrets too, and refuse those of retired ones even if they are configured."""
        self._derived, self._retired = tuple(derived), frozenset(retired)
        self.accept(self._configured)

    def accept(self, tokens: Iterable[str]) -> None:
        """Accept these configured tokens from now on, and no others."""
        self._configured = tuple(tokens)
        tokens = {*self._configured, *self._derived} - self._retired
        self._read_only = [hashlib.sha256(read_only_token(token).encode()).digest() for token in tokens]
        encoded = [token.encode() for token in tokens]
        self._digests = [hashlib.sha256(token).digest() for token in encoded]
        self._spelt = [
            (SCHEME + token, _fingerprint(digest))
            for token, digest in zip(encoded, self._digests, strict=True)
            if _token_of(SCHEME + token) == token
        ]

    def check(
        self,
        authorization: bytes | None,
        client_host: str | None = None,
        *,
        only_reads: bool = False,
        is_own_user: Callable[[], bool] | None = None,
    ) -> str:
        """Check the Authorization header of a request; returns the caller's name for the log."""
        if not self._digests and not self._trusts_own_user:
            return LOCALHOST
        if self._loopback_exempt and client_host is not None and is_loopback(client_host):
            return LOCALHOST
        if (caller := self._recognise(authorization)) is not None:
            return caller
        token = _token_of(authorization)
        digest = hashlib.sha256(token or b"").digest()
        if _is_among(digest, self._digests) or (only_reads and _is_among(digest, self._read_only)):
            return _fingerprint(digest)
        if _is_among(digest, self._read_only):
            raise ReadOnlyToken("this token is read-only; `weft secret token` prints one with full access")
        if self._trusts_own_user and is_own_user is not None and is_own_user():
            return LOCALHOST
        if token is None:
            whom = " from all but its own user" if self._trusts_own_user else ""
            raise MissingToken(
                f"this coordinator requires a token{whom}: send Authorization: Bearer TOKEN; see WEFT_TOKENS",
                number=MISSING_TOKEN_NUMBER,
            )
        raise BadToken(
            "invalid token; if it is derived from WEFT_SECRET, both machines must have the same secret, quotes "
            "included. After a rotation, give this machine the new one with `weft secret set`",
            number=BAD_TOKEN_NUMBER,
        )

    def is_read_only(self, authorization: bytes | None) -> bool:
        """Whether a header has a valid read-only token."""
        return _is_among(hashlib.sha256(_token_of(authorization) or b"").digest(), self._read_only)

    def knows(self, authorization: bytes | None) -> bool:
        """Whether a header has a valid token of either kind."""
        return _is_among(hashlib.sha256(_token_of(authorization) or b"").digest(), [*self._digests, *self._read_only])

    def _recognise(self, authorization: bytes | None) -> str | None:
        """The caller's name, if the header is a valid token in the usual form.

        The duration depends only on the length of the header and the number of tokens.
        """
        caller = None
        if authorization is not None:
            for spelt, fingerprint in self._spelt:
                if hmac.compare_digest(spelt, authorization):
                    caller = fingerprint
        return caller


def fingerprint(authorization: bytes | None) -> str | None:
    """The fingerprint of the token in a header for the log, or None if it has no token."""
    token = _token_of(authorization)
    return None if token is None else _fingerprint(hashlib.sha256(token).digest())


def _is_among(digest: bytes, digests: Iterable[bytes]) -> bool:
    return sum(hmac.compare_digest(digest, known) for known in digests) > 0


def _token_of(authorization: bytes | None) -> bytes | None:
    """The token in a header, or None if there is no well-formed one."""
    if authorization is None or len(authorization) > HEADER_BYTES_MAX:
        return None
    # RFC 9110: the scheme is case-insensitive.
    if authorization[: len(SCHEME)].lower() != SCHEME.lower():
        return None
    # A program of the first version sends the quotes that `docker --env-file` leaves around its token.
    token = authorization[len(SCHEME) :].strip().strip(b"\"'")
    return token if token and not token.translate(None, _VISIBLE) else None


def _fingerprint(digest: bytes) -> str:
    return f"token:{digest.hex()[:FINGERPRINT_DIGITS]}"
