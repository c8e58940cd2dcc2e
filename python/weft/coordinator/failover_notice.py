"""Prepares clients for a failover: every response names all coordinators, and followers announce themselves.

A follower also adopts the writer's encryption setting. Otherwise a failover could turn encryption off.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from weft import config
from weft.api.client.call import ApiCall, as_request, build_call, parse
from weft.api.client.encryption import CoordinatorEncryption
from weft.api.client.http import AsyncHttpxHttp
from weft.api.coordinators import CLUSTER_HEADER, COORDINATORS_HEADER, ROLE_HEADER, CoordinatorRole, EnginesReply
from weft.api.server.server import HttpServer
from weft.coordinator.cluster_keys import ClusterKeys
from weft.coordinator.handlers.coordinators import CoordinatorHandlers
from weft.coordinator.scheduling.coordinator_engines import SharedEngines
from weft.model.errors import WeftError
from weft.model.grant import http_token
from weft.runtime.telemetry import Log

_HEADERS_S: Final = 0.1
"""How long the headers may be out of date. That costs a client at most one more request."""
_ANNOUNCE_S: Final = 1.0
"""The pause between announcements, and the timeout of each."""
_FAILURES_WARNED: Final = 15
"""So many failed announcements in a row take longer than a failover, so the writer's address is probably wrong."""


class FailoverNotice:
    """The background tasks of a coordinator on a shared journal."""

    def __init__(
        self,
        server: HttpServer,
        known: CoordinatorHandlers,
        engines: SharedEngines,
        keys: ClusterKeys,
        env: Mapping[str, str],
        settings: config.CoordinatorSettings,
        log: Log,
    ) -> None:
        self._server, self._known, self._settings, self._log = server, known, settings, log
        self._keys, self._engines = keys, engines
        self._env = {**env, "WEFT_DATA_DIR": str(settings.data_dir)}
        # A coordinator that restarts alone must still name the others, or clients would forget them.
        known.adopt(config.known_coordinators(self._env, known.cluster_id))

    async def update_headers(self) -> None:
        """Keep the headers current until cancelled."""
        while True:
            self._server.set_header(CLUSTER_HEADER.encode(), self._known.cluster_id.encode())
            self._server.set_header(ROLE_HEADER.encode(), self._known.role.encode())
            self._server.set_header(COORDINATORS_HEADER.encode(), " ".join(self._known.addresses()).encode())
            await asyncio.sleep(_HEADERS_S)

    async def save(self) -> None:
        """Save each change of the list, until cancelled."""
        saved: list[str] = []
        while True:
            if self._known.cluster_id and (addresses := sorted(self._known.addresses())) != saved:
                await asyncio.to_thread(config.store_coordinators, self._env, self._known.cluster_id, addresses)
                saved = addresses
            await asyncio.sleep(_ANNOUNCE_S)

    async def announce(self) -> None:
        """Announce this coordinator to each writer in turn, until cancelled."""
        while True:
            if (writer := self._followed()) is not None:
                await self._announce_to(writer)
            await asyncio.sleep(_HEADERS_S)

    def _followed(self) -> str | None:
        writer = self._known.writer_address
        is_other = self._known.role is CoordinatorRole.FOLLOWER and writer != self._known.address
        return writer if is_other and config.is_base_url(writer) else None

    async def _announce_to(self, writer: str) -> None:
        secret, failures = self._keys.keyring.current, 0
        call = build_call("announce_coordinator", {"address": self._known.address}, token=http_token(secret))
        encryption = CoordinatorEncryption(writer, keyring=lambda: self._keys.keyring, env=self._env)
        http = AsyncHttpxHttp(writer, encryption=encryption, fails_over=False, is_trusted=False)
        try:
            while self._followed() == writer:
                try:
                    self._known.adopt(
                        parse(call, await http.send(as_request(call, "announce"), _ANNOUNCE_S)).coordinators
                    )
                    self._adopt_encryption(encryption)
                    failures = 0
                    await self._exchange_engines(http, call.token)
                except WeftError as error:
                    if (failures := failures + 1) == _FAILURES_WARNED:
                        remedy = "set WEFT_ADVERTISE there to an address that all machines can reach"
                        self._log.warning(
                            f"cannot announce this follower to the writer; {remedy}", reason=error.message
                        )
                await asyncio.sleep(_ANNOUNCE_S)
        finally:
            await http.close()

    async def _exchange_engines(self, http: AsyncHttpxHttp, token: str | None) -> None:
        call = ApiCall(
            operation="report_coordinator_engines", reply=EnginesReply, body=self._engines.own(), token=token
        )
        self._engines.adopt(parse(call, await http.send(as_request(call, "engines"), _ANNOUNCE_S)))

    def _adopt_encryption(self, encryption: CoordinatorEncryption) -> None:
        if encryption.is_on not in (None, config.is_encrypted(self._env, self._settings.secret)):
            config.store_encryption(self._settings.data_dir, self._settings.secret, is_on=bool(encryption.is_on))
