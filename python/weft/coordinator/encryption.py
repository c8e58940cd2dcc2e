"""Tells clients whether the cluster is encrypted, in a header of every answer, and follows `weft encryption`."""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Final

from weft.api.errors import ENCRYPTION_HEADER
from weft.api.server.server import HttpServer
from weft.config import CoordinatorSettings, is_encrypted
from weft.runtime.native_core import has_core
from weft.runtime.telemetry import Log

_CHECK_S: Final = 0.5
"""How often the file is read. `weft encryption` waits for that."""


class EncryptionNotice:
    """Keeps a server's header equal to the setting. Raises `Misconfigured`."""

    def __init__(self, server: HttpServer, env: Mapping[str, str], settings: CoordinatorSettings, log: Log) -> None:
        self._server, self._log = server, log
        self._read = partial(is_encrypted, env, settings.secret, settings.data_dir)
        self._announce(is_on=self._read())

    async def watch(self) -> None:
        """Follow the setting until cancelled."""
        while True:
            await asyncio.sleep(_CHECK_S)
            if self._read() != self._is_on:
                self._announce(is_on=not self._is_on)
                self._log.info("encryption was turned " + ("on" if self._is_on else "off"))
                if self._is_on and not has_core():
                    self._log.error("clients cannot connect: HTTPS needs the Rust core; run `make build`, then restart")

    def _announce(self, *, is_on: bool) -> None:
        self._is_on = is_on
        self._server.set_header(ENCRYPTION_HEADER.encode(), b"on" if is_on else b"off")
