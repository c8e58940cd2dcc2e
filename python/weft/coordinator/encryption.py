"""Tells clients whether the cluster is encrypted, in a header of every answer, and follows `weft encryption`."""

import asyncio
from collections.abc import Mapping
from functools import partial
from typing import Final

from weft.api.errors import ENCRYPTION_HEADER
from weft.api.server.server import HttpServer
from weft.config import CoordinatorSettings, is_encrypted
from weft.ledger.journal import Journal, SqliteJournal
from weft.runtime.native_core import has_core
from weft.runtime.telemetry import Log

_CHECK_S: Final = 0.5
"""How often the file is read. `weft encryption` waits for that."""


class EncryptionNotice:
    """Keeps a server's header and the journal's mark equal to the setting. Raises `Misconfigured`."""

    def __init__(
        self, server: HttpServer, journal: Journal, env: Mapping[str, str], settings: CoordinatorSettings, log: Log
    ) -> None:
        self._server, self._journal, self._log = server, journal, log
        # WEFT_ENCRYPTION applies only to this process.
        self._read_stored = partial(is_encrypted, {}, settings.secret, settings.data_dir)
        self._marked: bool | None = None
        self._read = partial(is_encrypted, env, settings.secret, settings.data_dir)
        self._announce(is_on=self._read())

    async def watch(self) -> None:
        """Follow the setting until cancelled."""
        while True:
            await asyncio.sleep(_CHECK_S)
            is_on = self._read()
            await self.mark_journal()  # First, so that a backup after `weft encryption` has the mark.
            if is_on != self._is_on:
                self._announce(is_on=is_on)
                self._log.info("encryption was turned " + ("on" if self._is_on else "off"))
                if self._is_on and not has_core():
                    self._log.error("clients cannot connect: HTTPS needs the Rust core; run `make build`, then restart")

    async def mark_journal(self) -> None:
        """Copy the stored setting into a journal that may be restored without it. Raises `JournalFailed`."""
        if isinstance(self._journal, SqliteJournal) and (is_on := self._read_stored()) != self._marked:
            await self._journal.mark(is_encrypted=is_on)
            self._marked = is_on

    def _announce(self, *, is_on: bool) -> None:
        self._is_on = is_on
        self._server.set_header(ENCRYPTION_HEADER.encode(), b"on" if is_on else b"off")
