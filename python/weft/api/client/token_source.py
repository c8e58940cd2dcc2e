"""The bearer token of a program, which follows the token file and the secret file while the program runs."""

import os
import time
from contextlib import suppress
from typing import Final

from weft import config
from weft.api.client.followed_keyring import FollowedKeyring
from weft.model.errors import BadArgument, Misconfigured
from weft.model.grant import http_token

_FRESH_S: Final = 1.0
"""As long as a coordinator takes to notice that its token file has changed."""


class TokenSource:
    """The token that the program gave, or else the configured one. Raises `Misconfigured` or `BadArgument` at first."""

    def __init__(self, given: str | None, keyring: FollowedKeyring | None = None) -> None:
        """The `keyring` of a secret that the program gave comes before the configuration."""
        self._keyring = keyring if given is None else None
        self._env = dict(os.environ) if given is None and keyring is None else None
        self._token = config.client_token(self._env) if self._env is not None else given and _checked(given)
        self._read_at_s = time.monotonic()

    def current(self) -> str | None:
        """The token for the next request. While its file is being replaced, that is the previous one."""
        if self._keyring is not None:
            return http_token(self._keyring.now().current)
        if self._env is not None and (self._token is None or time.monotonic() - self._read_at_s >= _FRESH_S):
            self._read_at_s = time.monotonic()
            with suppress(Misconfigured):
                self._token = config.client_token(self._env) or self._token
        return self._token


def _checked(token: str) -> str:
    """The token without the line end of the file from which it was read."""
    bare = token.strip().removeprefix("\ufeff")
    if not bare.isascii() or not bare.isprintable():
        raise BadArgument("token has line breaks or characters outside ASCII; pass exactly one token")
    return bare
