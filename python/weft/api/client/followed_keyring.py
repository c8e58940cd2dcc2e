"""The keyring of a program, which follows its machine through rotations of the secret without a thread of its own."""

import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from weft import config
from weft.model.errors import Misconfigured
from weft.model.keyring import Keyring
from weft.runtime.native_core import has_core

_FRESH_S: Final = 0.5
"""How often the file is read at most. `weft secret rotate` waits longer than this after each phase."""


class FollowedKeyring:
    """Follows a secret, also in the data plane. One that is retired already stays as it is, and is refused."""

    def __init__(self, env: Mapping[str, str], secret: bytes) -> None:
        """Raises `Misconfigured`."""
        self._secret, self._directory = secret, config.keyring_directory(env)
        self._keyring = config.read_keyring(self._directory, secret)
        self._read_at_s = time.monotonic()
        if secret not in self._keyring.accepted:
            self._directory, self._keyring = None, Keyring((secret,))
        self._update_data_plane()

    def now(self) -> Keyring:
        """The keyring. While its file is unreadable, that is the previous one."""
        if (now_s := time.monotonic()) - self._read_at_s >= _FRESH_S:
            with suppress(Misconfigured):
                if (keyring := config.read_keyring(self._directory, self._keyring.current)) != self._keyring:
                    self._keyring = keyring
                    self._update_data_plane()
            self._read_at_s = now_s
        return self._keyring

    def _update_data_plane(self) -> None:
        if self._directory is not None and has_core():
            from weft.dataplane.encryption import follow_keyring

            secrets = self._keyring.secrets
            for secret in secrets[secrets.index(self._secret) :] if self._secret in secrets else secrets:
                follow_keyring(secret, config.keyring_path(self._directory, secret))
