"""The bearer token of a program, which follows the token file and the secret file while the program runs."""

import os
import time
from contextlib import suppress
from typing import Final

from weft import config
from weft.model.errors import BadArgument, Misconfigured

_FRESH_S: Final = 1.0
"""As long as a coordinator takes to notice that its token file has changed."""


class TokenSource:
    """The token that the program gave, or else the configured one. Raises `Misconfigured` or `BadArgument` at first."""

    def __init__(self, given: str | None) -> None:
        self._env = dict(os.environ) if given is None else None
        self._token = config.client_token(os.environ) if given is None else _checked(given)
        self._read_at_s = time.monotonic()

    def current(self) -> str | None:
        """The token for the next request. While its file is being replaced, that is the previous one."""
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
