"""A node's part in a rotation of the secret. It reports its keyring whenever a heartbeat's reply has a new version."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Final

from weft import config
from weft.api.client.own_actor import own_actor
from weft.api.rotation.keeper import KeyringKeeper, Send
from weft.config.machine_key import open_machine_key, public_machine_key
from weft.dataplane.encryption import update_keyring
from weft.model.errors import Misconfigured, NotFound, WeftError
from weft.model.ids import NodeId
from weft.model.keyring import Keyring
from weft.runtime.waiting import wait_for_first

_RELOAD_S: Final = 1.0
"""How soon the node notices `weft secret set`, and repeats a report that failed."""


class NodeKeyring:
    """The secrets of this process. The lender and the HTTP client get them from here, and read no file."""

    def __init__(self, env: Mapping[str, str], node_id: str, remark: Callable[[str], None]) -> None:
        self._env, self._node_id, self._remark = env, NodeId(node_id), remark
        self._keyring: Keyring | None = None
        self._version = ""
        self._changed = asyncio.Event()

    def find(self) -> Keyring | None:
        """The keyring. A coordinator on this machine may create the secret only after this node has started."""
        if self._keyring is None and (keyring := config.find_keyring(self._env)) is not None:
            self._apply(keyring)
        return self._keyring

    async def machine_key(self) -> str:
        """This machine's public key; empty if it has none yet."""
        return await asyncio.to_thread(public_machine_key, config.keyring_directory(self._env))

    async def reload(self) -> None:
        """Follow the file once, while `run` does not. Raises `Misconfigured`."""
        if (keyring := await asyncio.to_thread(config.find_keyring, self._env)) is not None:
            self._apply(keyring)

    def notice(self, version: str) -> None:
        """Take the `keyring_version` of a heartbeat's reply."""
        if version != self._version:
            self._version = version
            self._changed.set()

    async def run(self, send: Send) -> None:
        """Follow the file and the writer until cancelled."""
        if (keeper := await asyncio.to_thread(self._open)) is None:
            return await asyncio.Future()
        reported, failure = None, ""
        while True:
            self._changed.clear()
            try:
                await keeper.reload()
                if (version := self._version) and (version, keeper.keyring) != reported:
                    await keeper.report(send)
                    reported, failure = (version, keeper.keyring), ""
            except WeftError as error:
                # The heartbeats report an unreachable coordinator, and a removal.
                if not error.temporary and not isinstance(error, NotFound) and error.message != failure:
                    self._remark(f"this node cannot follow a rotation of the secret: {error.message}")
                failure = error.message
            await wait_for_first(asyncio.sleep(_RELOAD_S), self._changed.wait())

    def _open(self) -> KeyringKeeper | None:
        directory, keyring = config.keyring_directory(self._env), self.find()
        if directory is None or keyring is None:
            return None
        try:
            key = open_machine_key(directory)
        except Misconfigured as error:
            self._remark(f"this node has no machine key, so it cannot receive a rotated secret: {error.message}")
            key = None
        return KeyringKeeper(
            directory=directory,
            keyring=keyring,
            key=key,
            apply=self._apply,
            actor=own_actor(),
            from_environment=config.is_secret_given(self._env),
            node_id=self._node_id,
        )

    def _apply(self, keyring: Keyring) -> None:
        update_keyring(keyring)
        if self._keyring is not None and keyring.current != self._keyring.current:
            self._remark("this node uses the cluster's new secret")
        self._keyring = keyring
