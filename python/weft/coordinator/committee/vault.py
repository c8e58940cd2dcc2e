"""Where a coordinator keeps its committee secrets: sealed files that only this user can read, or memory."""

import os
import struct
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple, Protocol

from weft.coordinator.committee.sealed_secrets import NONCE_BYTES, open_secret, seal_secret
from weft.model.errors import Misconfigured
from weft.runtime.files import replace_file
from weft.runtime.interfaces import Random

FOLDER: Final = "committee"
"""The folder in the data directory."""
_SLOT_BYTES_MIN: Final = 4_096
_LENGTH: Final = struct.Struct("<I")
_SERIAL: Final = struct.Struct("<Q")


class Vault(Protocol):
    """Stores a few small secrets. A write has reached the disk when it returns."""

    def read(self, name: str) -> bytes | None:
        """The secret, or None."""

    def write(self, name: str, data: bytes) -> None:
        """Store or replace a secret."""

    def remove(self, name: str) -> None:
        """Delete a secret, if it exists."""


class FileVault:
    """One sealed file per secret, with mode 0600.

    A file has two slots, written alternately, and the newer valid one counts. So a new value is written in place, which
    takes one sync, and a crash in the middle leaves the old value. Votes are stored before each answer, and a new file
    for each would take three times as long.
    """

    def __init__(self, directory: Path, cluster_secret: bytes, random: Random, others: Sequence[bytes] = ()) -> None:
        """`others` are secrets that the cluster has had too, and with which files may be sealed."""
        self._others = others
        self._directory = directory
        self._secret = cluster_secret
        self._random = random

    def read(self, name: str) -> bytes | None:
        """The secret, or None. Raises `Misconfigured` if it does not open."""
        found = self._read_slots(name)
        return None if found is None else found.value

    def write(self, name: str, data: bytes) -> None:
        """Store or replace a secret. It is on the disk when this returns."""
        old = self._read_slots(name)
        serial = 1 if old is None else old.serial + 1
        sealed = seal_secret(self._secret, name, _SERIAL.pack(serial) + data, self._random.draw(NONCE_BYTES))
        record = _LENGTH.pack(len(sealed)) + sealed
        if old is not None and len(record) <= old.slot_bytes:
            descriptor = os.open(self._directory / name, os.O_WRONLY | os.O_CLOEXEC)
            try:
                os.pwrite(descriptor, record, serial % 2 * old.slot_bytes)
                os.fdatasync(descriptor)
            finally:
                os.close(descriptor)
            return
        slot_bytes = _SLOT_BYTES_MIN
        while slot_bytes < len(record):
            slot_bytes *= 2
        slots = [bytes(slot_bytes), record.ljust(slot_bytes, b"\0")]
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        replace_file(self._directory / name, b"".join(slots if serial % 2 else reversed(slots)))

    def remove(self, name: str) -> None:
        """Delete a file, if it exists."""
        (self._directory / name).unlink(missing_ok=True)

    def _open(self, name: str, sealed: bytes) -> bytes:
        for secret in reversed(self._others):
            with suppress(Misconfigured):
                return open_secret(secret, name, sealed)
        return open_secret(self._secret, name, sealed)

    def _read_slots(self, name: str) -> "_Stored | None":
        try:
            content = (self._directory / name).read_bytes()
        except FileNotFoundError:
            return None
        slot_bytes = len(content) // 2
        found: list[_Stored] = []
        error: Misconfigured | None = None
        for slot in (content[:slot_bytes], content[slot_bytes:]):
            sealed = slot[_LENGTH.size :][: _LENGTH.unpack_from(slot)[0]] if len(slot) > _LENGTH.size else b""
            if not sealed:
                continue
            try:
                plaintext = self._open(name, sealed)
            except Misconfigured as refused:
                # After a crash, the file that was being written is unreadable. Both are if the cluster's secret has
                # changed.
                error = refused
                continue
            found.append(_Stored(_SERIAL.unpack_from(plaintext)[0], plaintext[_SERIAL.size :], slot_bytes))
        if not found:
            raise error or Misconfigured(
                f"{self._directory / name} is empty or truncated; restore or remove it", variable=""
            )
        return max(found)


class _Stored(NamedTuple):
    """The content of a slot. The highest serial number is the newest."""

    serial: int
    value: bytes
    slot_bytes: int


class MemoryVault:
    """Keeps secrets as long as the process lives, for a coordinator with its journal in memory."""

    def __init__(self) -> None:
        self.secrets: dict[str, bytes] = {}

    def read(self, name: str) -> bytes | None:
        return self.secrets.get(name)

    def write(self, name: str, data: bytes) -> None:
        self.secrets[name] = data

    def remove(self, name: str) -> None:
        self.secrets.pop(name, None)
