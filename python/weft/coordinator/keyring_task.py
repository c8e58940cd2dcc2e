"""A coordinator's part in a rotation of the secret: it reports its keyring to the writer, which may be itself."""

import asyncio
from collections.abc import Mapping
from typing import Final

from weft import config
from weft.api.client.call import ApiCall, as_request, parse
from weft.api.client.encryption import CoordinatorEncryption
from weft.api.client.interfaces import AsyncHttp
from weft.api.client.own_actor import own_actor
from weft.api.rotation.keeper import KeyringKeeper
from weft.api.rotation.messages import open_successor
from weft.api.secret import KeyringReport, KeyringTarget
from weft.coordinator.app import Coordinator
from weft.ledger.core.access import access_of
from weft.model.errors import BadMessage, Misconfigured, Unreachable, WeftError
from weft.model.grant import http_token
from weft.model.keyring import secret_id, serial_of
from weft.model.signing_keys import SigningKey
from weft.runtime.telemetry import Log

_REPORT_S: Final = 0.5
"""The pause between reports, which also tell the writer that this coordinator is online."""
_REQUEST_S: Final = 2.0


class KeyringTask:
    """Connects a coordinator's keys to its data directory and to the writer."""

    def __init__(
        self,
        coordinator: Coordinator,
        settings: config.CoordinatorSettings,
        key: SigningKey | None,
        env: Mapping[str, str],
        log: Log,
    ) -> None:
        self._coordinator, self._log = coordinator, log
        self._env = {**env, "WEFT_DATA_DIR": str(settings.data_dir)}
        self._writer: tuple[str, AsyncHttp] | None = None
        self._keeper = KeyringKeeper(
            directory=settings.data_dir,
            keyring=settings.keyring,
            key=key,
            apply=lambda stored: coordinator.keys.follow(coordinator.writer.state, stored),
            actor=own_actor(),
            from_environment=not settings.is_secret_kept,
            address=coordinator.coordinators.address,
        )

    async def run(self) -> None:
        """Report until cancelled."""
        try:
            while True:
                try:
                    await self._keeper.reload()
                    await self._keeper.report(self._send)
                except (Misconfigured, BadMessage) as error:
                    self._log.limited_warning("cannot follow a rotation of the secret", reason=error.message)
                except WeftError:
                    pass  # The writer is down. `FailoverNotice` reports a wrong address.
                await asyncio.sleep(_REPORT_S)
        finally:
            await self._disconnect()

    async def _send(self, report: KeyringReport) -> KeyringTarget:
        if self._coordinator.writer.is_leader:
            return self._coordinator.rotation.take_report(report)
        token = http_token(self._coordinator.keys.keyring.current)
        call = ApiCall(operation="report_keyring", reply=KeyringTarget, body=report, token=token)
        target = parse(call, await (await self._connect()).send(as_request(call, "keyring"), _REQUEST_S))
        return target if self._coordinator.member is None or self._is_logged(target) else KeyringTarget()

    def _is_logged(self, target: KeyringTarget) -> bool:
        """Whether the log has this step. Otherwise a chain's writer could give each member a different secret."""
        rotation, keeper = access_of(self._coordinator.writer.state).rotation, self._keeper
        if rotation is None or rotation.secret_id != target.secret_id or not rotation.phase.has_reached(target.phase):
            return False
        if not target.sealed_secret or keeper.key is None or target.secret_id == secret_id(keeper.keyring.newest):
            return True
        new = open_successor(target.sealed_secret, keeper.keyring.current, keeper.key)
        return (serial_of(new), secret_id(new)) == (rotation.serial, rotation.secret_id)

    async def _connect(self) -> AsyncHttp:
        from weft.api.client.http import AsyncHttpxHttp  # Only a follower needs it, and it is slow to import.

        if not config.is_base_url(url := self._coordinator.coordinators.writer_address):
            raise Unreachable("the writer has named no address")
        if self._writer is None or self._writer[0] != url:
            await self._disconnect()
            encryption = CoordinatorEncryption(url, keyring=lambda: self._coordinator.keys.keyring, env=self._env)
            self._writer = url, AsyncHttpxHttp(url, encryption=encryption, fails_over=False, is_trusted=False)
        return self._writer[1]

    async def _disconnect(self) -> None:
        if self._writer is not None:
            await self._writer[1].close()
