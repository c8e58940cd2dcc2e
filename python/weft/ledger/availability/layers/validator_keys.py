"""Keeps the first key of each validator whose key the settings do not name, as ssh does with `known_hosts`."""

from pathlib import Path
from typing import Final

import msgspec

from weft.config.secret_files import read_file
from weft.model.errors import LayerFailed, Misconfigured
from weft.model.signing_keys import PublicKey, parse_public_key
from weft.runtime.files import replace_file

KEYS_FILE: Final = "validators.json"


class FirstKeys:
    """The keys by URL, in a data directory. Raises `Misconfigured` if their file is damaged."""

    def __init__(self, directory: Path) -> None:
        self._path = directory / KEYS_FILE
        self._keys: dict[str, str] = {}
        if not self._path.exists():
            return
        try:
            content = read_file(self._path, "WEFT_DATA_DIR", is_private=False)
            self._keys = msgspec.json.decode(content, type=dict[str, str])
        except ValueError as error:
            raise self._damaged(str(error)) from error
        if None in map(parse_public_key, self._keys.values()):
            raise self._damaged("a key is invalid")

    def find(self, url: str) -> PublicKey | None:
        """The key that was kept for a validator."""
        return parse_public_key(self._keys.get(url, ""))

    def keep(self, url: str, key: PublicKey) -> None:
        """Store a validator's key durably. Raises `LayerFailed`."""
        keys = self._keys | {url: key.hex()}
        if keys == self._keys:
            return
        try:
            replace_file(self._path, msgspec.json.encode(keys))
        except OSError as error:
            raise LayerFailed(f"cannot store a validator's key in {self._path}: {error.strerror}") from error
        self._keys = keys

    def _damaged(self, cause: str) -> Misconfigured:
        return Misconfigured(
            f"{self._path} is damaged ({cause}); remove it, and append #PUBLIC_KEY to each of QUORUM_VALIDATORS",
            variable="QUORUM_VALIDATORS",
        )
